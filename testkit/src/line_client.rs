//! A blocking client for any line protocol. It returns raw text, so that a test can check exact replies and
//! stop in the middle of a command.

use std::io::{self, ErrorKind, Read, Write};

use memchr::memmem::find;

/// Methods panic on an I/O error unless their names start with `try`. Set a read timeout on the stream.
pub struct LineClient<S> {
    pub stream: S,
    received: Vec<u8>,
}

impl<S: Read + Write> LineClient<S> {
    pub fn new(stream: S) -> Self {
        Self { stream, received: Vec::new() }
    }

    #[track_caller]
    pub fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).expect("cannot send");
    }

    #[track_caller]
    pub fn send_line(&mut self, line: &str) {
        self.send(format!("{line}\r\n").as_bytes());
    }

    /// Sends a line, then calls [`Self::read_until`].
    #[track_caller]
    pub fn request(&mut self, line: &str, wanted: &str) -> String {
        self.send_line(line);
        self.read_until(wanted)
    }

    /// Sends a line, then calls [`Self::read_reply`].
    #[track_caller]
    pub fn command(&mut self, line: &str, start: &str) -> String {
        self.send_line(line);
        self.read_reply(start)
    }

    /// Returns the input up to and including `wanted`, which may be anywhere in a line.
    #[track_caller]
    pub fn read_until(&mut self, wanted: &str) -> String {
        let end = |input: &[u8]| Some(find(input, wanted.as_bytes())? + wanted.len());
        self.read_to(wanted, end).expect("no reply")
    }

    /// Returns the input up to the end of the first line that begins with `start`.
    #[track_caller]
    pub fn read_reply(&mut self, start: &str) -> String {
        self.try_read_reply(start).expect("no reply")
    }

    /// Like [`Self::read_reply`]. If the connection ends first, the error contains the input.
    pub fn try_read_reply(&mut self, start: &str) -> io::Result<String> {
        let after_newline = format!("\n{start}");
        self.read_to(start, |input| {
            let at = if input.starts_with(start.as_bytes()) {
                0
            } else {
                find(input, after_newline.as_bytes())? + 1
            };
            Some(at + find(&input[at..], b"\n")? + 1)
        })
    }

    /// Returns all remaining input, up to the end of the connection.
    #[track_caller]
    pub fn read_rest(&mut self) -> Vec<u8> {
        let mut rest = std::mem::take(&mut self.received);
        if let Err(error) = self.stream.read_to_end(&mut rest) {
            assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{error} after {} octets", rest.len());
        }
        rest
    }

    fn read_to(&mut self, wanted: &str, end: impl Fn(&[u8]) -> Option<usize>) -> io::Result<String> {
        let mut buffer = [0; 65536];
        loop {
            if let Some(end) = end(&self.received) {
                return Ok(String::from_utf8_lossy(self.received.drain(..end).as_slice()).into_owned());
            }
            match self.stream.read(&mut buffer) {
                Ok(count @ 1..) => self.received.extend_from_slice(&buffer[..count]),
                ended => {
                    let input = String::from_utf8_lossy(&self.received);
                    return Err(io::Error::other(format!("{ended:?} before {wanted:?}; received {input}")));
                }
            }
        }
    }
}

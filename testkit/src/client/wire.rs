//! A buffered TCP connection that reads lines or exact byte counts.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use nix::sys::socket::{setsockopt, sockopt};

use super::{Failure, Result, printable_prefix};

/// No test produces a longer line, so a longer response is a server bug.
const LINE_MAX: usize = 64 << 20;

#[derive(Debug)]
pub struct Wire {
    stream: TcpStream,
    tls: Option<Box<rustls::ClientConnection>>,
    buffer: Vec<u8>,
    consumed: usize,
}

impl Wire {
    pub fn connect(address: SocketAddr, timeout: Duration) -> Result<Self> {
        let stream = TcpStream::connect_timeout(&address, timeout).map_err(lost)?;
        stream.set_read_timeout(Some(timeout)).map_err(lost)?;
        stream.set_write_timeout(Some(timeout)).map_err(lost)?;
        stream.set_nodelay(true).map_err(lost)?;
        Ok(Self { stream, tls: None, buffer: Vec::new(), consumed: 0 })
    }

    /// Encrypts the lines and bytes that follow.
    pub fn with_tls(self, tls: rustls::ClientConnection) -> Self {
        Self { tls: Some(Box::new(tls)), ..self }
    }

    pub fn set_read_timeout(&self, timeout: Duration) -> Result<()> {
        self.stream.set_read_timeout(Some(timeout)).map_err(lost)
    }

    /// Enables TCP keepalive, so that an idle connection detects a dead peer within a minute.
    pub fn keep_alive(&self) -> Result<()> {
        let failed = |errno: nix::errno::Errno| lost(errno.into());
        setsockopt(&self.stream, sockopt::KeepAlive, &true).map_err(failed)?;
        setsockopt(&self.stream, sockopt::TcpKeepIdle, &10).map_err(failed)?;
        setsockopt(&self.stream, sockopt::TcpKeepInterval, &5).map_err(failed)?;
        setsockopt(&self.stream, sockopt::TcpKeepCount, &8).map_err(failed)
    }

    /// Waits up to `within` for a complete line, without consuming it. Returns whether one is available.
    pub fn wait_for_line(&mut self, within: Duration) -> Result<bool> {
        let timeout = self.stream.read_timeout().map_err(lost)?;
        let deadline = Instant::now() + within;
        let heard = loop {
            if self.buffer.get(self.consumed..).is_some_and(|unread| unread.contains(&b'\n')) {
                break Ok(true);
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break Ok(false);
            }
            self.stream.set_read_timeout(Some(left)).map_err(lost)?;
            match self.read_once() {
                Ok(0) => break Err(Failure::Lost("the server hung up".to_owned())),
                Ok(_) => {}
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
                Err(error) => break Err(lost(error)),
            }
        };
        self.stream.set_read_timeout(timeout).map_err(lost)?;
        heard
    }

    pub fn send(&mut self, bytes: &[u8]) -> Result<()> {
        match &mut self.tls {
            Some(tls) => rustls::Stream::new(&mut **tls, &mut self.stream).write_all(bytes),
            None => self.stream.write_all(bytes),
        }
        .map_err(lost)
    }

    /// Writes until done or until a write fails, and returns the bytes sent. Use it for invalid input, to
    /// which the server may react by disconnecting.
    pub fn send_until_error(&mut self, bytes: &[u8]) -> usize {
        let mut sent = 0;
        while let Some(rest) = bytes.get(sent..).filter(|rest| !rest.is_empty()) {
            match self.stream.write(rest) {
                Ok(0) | Err(_) => break,
                Ok(count) => sent += count,
            }
        }
        sent
    }

    /// The next line, without its CRLF.
    pub fn line(&mut self) -> Result<Vec<u8>> {
        let mut searched = self.consumed;
        loop {
            let fresh = self.buffer.get(searched..).unwrap_or_default();
            if let Some(at) = fresh.iter().position(|byte| *byte == b'\n') {
                let line = self.buffer.get(self.consumed..searched + at).unwrap_or_default();
                let Some(line) = line.strip_suffix(b"\r") else {
                    return Err(Failure::Broken(format!("bare LF after {}", printable_prefix(line))));
                };
                let line = line.to_vec();
                self.consumed = searched + at + 1;
                return Ok(line);
            }
            searched = self.buffer.len();
            if searched - self.consumed > LINE_MAX {
                return Err(Failure::Broken("the response line is too long".to_owned()));
            }
            searched -= self.fill()?;
        }
    }

    /// Reads exactly `count` bytes.
    pub fn exact(&mut self, count: usize) -> Result<Vec<u8>> {
        while self.buffer.len() - self.consumed < count {
            self.fill()?;
        }
        let bytes = self.buffer.get(self.consumed..self.consumed + count).unwrap_or_default().to_vec();
        self.consumed += count;
        Ok(bytes)
    }

    /// Reads until the connection closes or times out, and returns all unread bytes.
    pub fn rest(&mut self) -> Vec<u8> {
        while self.fill().is_ok() {}
        let rest = self.buffer.get(self.consumed..).unwrap_or_default().to_vec();
        self.consumed = self.buffer.len();
        rest
    }

    /// Discards input, and returns whether the peer closes the connection before a read times out.
    pub fn is_closed(&mut self) -> bool {
        let mut chunk = vec![0; 64 << 10];
        loop {
            match self.stream.read(&mut chunk) {
                Ok(0) => return true,
                Ok(_) => {}
                Err(error) => return error.kind() == std::io::ErrorKind::ConnectionReset,
            }
        }
    }

    /// Shuts down the write half. The connection stays readable.
    pub fn half_close(&self) -> Result<()> {
        self.stream.shutdown(Shutdown::Write).map_err(lost)
    }

    /// Compacts the buffer and reads once. Returns the number of bytes removed from its front.
    fn fill(&mut self) -> Result<usize> {
        let moved = self.consumed;
        self.buffer.drain(..self.consumed);
        self.consumed = 0;
        match self.read_once().map_err(lost)? {
            0 => Err(Failure::Lost("the server hung up".to_owned())),
            _ => Ok(moved),
        }
    }

    fn read_once(&mut self) -> std::io::Result<usize> {
        let mut chunk = [0; 16 << 10];
        let count = match &mut self.tls {
            Some(tls) => rustls::Stream::new(&mut **tls, &mut self.stream).read(&mut chunk)?,
            None => self.stream.read(&mut chunk)?,
        };
        self.buffer.extend_from_slice(chunk.get(..count).unwrap_or_default());
        Ok(count)
    }
}

#[expect(clippy::needless_pass_by_value, reason = "map_err passes the error by value")]
fn lost(error: std::io::Error) -> Failure {
    Failure::Lost(error.to_string())
}

//! Properties that must hold for any input, with one function for each protocol.
//!
//! The fuzz targets call these functions, and the tests run them over the fuzz corpus.
//!
//! # Panics
//! Each function panics if its codec violates an invariant.

use bytes::BytesMut;

use crate::line::{Line, LineReader};
use crate::lmtp::{self, DataReader};
use crate::managesieve::{self, Frame, Framer};
use crate::pop3::{self, DotStuffer, Top};

pub use crate::imap::fuzz::imap;
pub use message::fuzz::message;

/// Checks POP3 command parsing and the encoding of outgoing message text.
pub fn pop3(data: &[u8]) {
    for line in lines(data, pop3::COMMAND_BYTES_MAX) {
        match pop3::Command::parse(&line) {
            Ok(command) => assert_eq!(pop3::Command::parse(&command.encode()), Ok(command)),
            Err(error) => assert_one_line(|out| pop3::Status::err(None, error.to_string()).encode(out)),
        }
        let text = String::from_utf8_lossy(&line).into_owned();
        assert_one_line(|out| pop3::Status::ok(text).encode(out));
    }

    let wire = message::wire::convert(data);
    let whole = stuffed(&wire, wire.len());
    for size in [1, 2, 3, 7] {
        assert_eq!(stuffed(&wire, size), whole);
        for wanted in [0, 1, 5] {
            assert_eq!(top(&wire, wanted, size), top(&wire, wanted, wire.len()));
        }
    }

    // The LMTP reader must be able to undo the dot-stuffing.
    let (text, end) = unstuffed(&whole, whole.len());
    assert_eq!(end, Some(whole.len()));
    assert!(text.starts_with(&wire) && text.len() <= wire.len() + 2);
}

/// Checks the framing and parsing of ManageSieve commands and their literals.
pub fn managesieve(data: &[u8]) {
    let tight = managesieve::Limits { line_bytes_max: 30, command_bytes_max: 50, swallow_bytes_max: 100 };
    for limits in [managesieve::Limits::BEFORE_LOGIN, managesieve::Limits::after_login(1000), tight] {
        let frames = |size: usize| {
            let mut framer = Framer::new(limits);
            let mut found = Vec::new();
            for chunk in data.chunks(size.max(1)) {
                framer.push(chunk);
                found.extend(std::iter::from_fn(|| framer.next_frame()));
                assert!(
                    framer.buffered().len() <= limits.line_bytes_max + 1,
                    "more than one line is buffered"
                );
            }
            found
        };

        let whole = frames(data.len());
        for size in [1, 2, 3, 7] {
            assert_eq!(frames(size), whole, "in chunks of {size}");
        }

        for frame in whole {
            let Frame::Command(command) = frame else { continue };
            assert!(command.len() <= limits.command_bytes_max);
            let Ok(parsed) = managesieve::Command::parse(&command) else { continue };

            let written = parsed.encode();
            let read = managesieve::Command::parse(written.strip_suffix(b"\r\n").unwrap_or(&written));
            assert_eq!(read, Ok(parsed));
        }
    }
}

/// Checks LMTP command parsing and the decoding of incoming message text.
pub fn lmtp(data: &[u8]) {
    for line in lines(data, lmtp::COMMAND_BYTES_MAX) {
        match lmtp::Command::parse(&line) {
            Ok(lmtp::Command::Mail(lmtp::Mail { from: lmtp::Sender::Malformed(text), .. })) => {
                assert!(!text.contains(|c: char| c.is_control() || "<>".contains(c)));
            }
            Ok(command) => assert_eq!(lmtp::Command::parse(command.encode().as_bytes()), Ok(command)),
            Err(error) => assert_one_line(|out| error.reply().encode(out)),
        }
        let text = String::from_utf8_lossy(&line).into_owned();
        assert_one_line(|out| lmtp::Reply::new(550, Some("5.1.1"), text).encode(out));
    }

    let whole = unstuffed(data, data.len());
    for size in [1, 2, 3, 7] {
        assert_eq!(unstuffed(data, size), whole);
    }

    let (text, end) = whole;
    assert!(text.len() <= data.len());
    if let Some(end) = end {
        let read = data.get(..end).unwrap_or_default();
        assert!(read == b".\r\n" || read.ends_with(b"\r\n.\r\n"));
        // The message must end at the first terminator.
        let before = read.get(..end - 1).unwrap_or_default();
        assert_eq!(unstuffed(before, before.len().max(1)).1, None);
    }
}

/// Checks that an MTA's request parses without a panic, and that no user name can add a line to the reply.
pub fn mta_auth(data: &[u8]) {
    for line in data.split(|byte| *byte == b'\n') {
        for minor in 0..4 {
            drop(crate::dovecot_auth::Request::parse(line, minor));
        }
    }
    assert_eq!(crate::dovecot_auth::ok(1, &String::from_utf8_lossy(data)).matches('\n').count(), 1);
}

/// Returns the complete lines of `data`, and asserts that feeding it byte by byte gives the same result.
fn lines(data: &[u8], line_bytes_max: usize) -> Vec<BytesMut> {
    let read = |size: usize| {
        let mut reader = LineReader::new(line_bytes_max);
        let mut found = Vec::new();
        for chunk in data.chunks(size.max(1)) {
            reader.feed(chunk);
            found.extend(std::iter::from_fn(|| reader.next_line()));
        }
        found
    };

    let found = read(data.len());
    assert_eq!(read(1), found);

    found
        .into_iter()
        .filter_map(|line| match line {
            Line::Complete(line) => Some(line),
            Line::TooLong => None,
        })
        .collect()
}

fn assert_one_line(encode: impl FnOnce(&mut BytesMut)) {
    let mut out = BytesMut::new();
    encode(&mut out);
    assert!(out.ends_with(b"\r\n"));
    assert!(out.len() <= 512);
    assert_eq!(memchr::memchr2_iter(b'\r', b'\n', &out).count(), 2);
}

fn stuffed(wire: &[u8], size: usize) -> BytesMut {
    let mut out = BytesMut::new();
    let mut stuffer = DotStuffer::new();
    for chunk in wire.chunks(size.max(1)) {
        stuffer.push(chunk, &mut out);
    }
    stuffer.finish(&mut out);
    out
}

fn top(wire: &[u8], wanted: u64, size: usize) -> Vec<u8> {
    let mut top = Top::new(wanted);
    wire.chunks(size.max(1)).flat_map(|chunk| top.cut(chunk)).copied().collect()
}

/// Returns the unstuffed text and, if the terminator was found, the number of input bytes consumed.
fn unstuffed(data: &[u8], size: usize) -> (BytesMut, Option<usize>) {
    let mut out = BytesMut::new();
    let mut reader = DataReader::new();
    let mut before = 0;
    for chunk in data.chunks(size.max(1)) {
        if let Some(consumed) = reader.push(chunk, &mut out) {
            return (out, Some(before + consumed));
        }
        before += chunk.len();
    }
    (out, None)
}

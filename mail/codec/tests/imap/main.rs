//! Tests the IMAP codec through its public API.

#![expect(
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "a test fails by panicking, and asks for one variant of many"
)]

mod arbitrary;
mod commands;
mod framing;
mod oracle;
mod responses;
mod round_trip;

use codec::imap::{Command, Frame, Framer, Limits};

/// Frames and parses one command, given without its line ending.
fn read(text: &str) -> Result<Command, String> {
    let mut framer = Framer::new(Limits::AFTER_LOGIN);
    framer.push(text.as_bytes());
    framer.push(b"\r\n");
    loop {
        match framer.next_frame() {
            Some(Frame::Command(result)) => return result.map_err(|bad| bad.message),
            Some(Frame::AppendStart(command)) => return Ok(command),
            Some(Frame::NeedContinuation) => {}
            other => return Err(format!("{other:?}")),
        }
    }
}

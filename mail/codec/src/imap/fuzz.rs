//! Properties of the IMAP codec that must hold for any input. Used by the fuzzer and the tests.

use bytes::BytesMut;
use model::utf7::{decode_utf7, encode_utf7};

use super::command::{AppendCommand, AppendMessage, Body, Command, TAG_BYTES_MAX, Tag};
use super::command_encode::encode_command;
use super::encode::Encoder;
use super::framer::{AppendDecision, Frame, Framer, Limits};
use super::mailbox::{NameEncoding, WireMailbox};

const TIGHT: Limits = Limits {
    line_bytes_max: 60,
    literal_bytes_max: 20,
    command_bytes_max: 100,
    literals_max: 2,
    append_bytes_max: 30,
    swallow_bytes_max: 200,
};

/// Limits high enough that any parsed command still fits after it is re-encoded.
const WIDE: Limits = Limits {
    line_bytes_max: usize::MAX / 4,
    literal_bytes_max: usize::MAX / 4,
    command_bytes_max: usize::MAX / 4,
    literals_max: usize::MAX / 4,
    append_bytes_max: u64::MAX / 4,
    swallow_bytes_max: u64::MAX / 4,
};

/// Treats `data` as client input and checks framing, parsing and re-encoding.
///
/// # Panics
/// If the IMAP codec violates an invariant.
pub fn imap(data: &[u8]) {
    for limits in [Limits::AFTER_LOGIN, Limits::BEFORE_LOGIN, TIGHT] {
        for accepted in [usize::MAX, 1, 0] {
            let whole = frames(data, limits, accepted, &[data.len().max(1)]);
            assert_eq!(whole, frames(data, limits, accepted, &[1]), "one byte at a time");
            let sizes = [1 + usize::from(data.first().copied().unwrap_or(0)) % 7, 2, 13];
            assert_eq!(whole, frames(data, limits, accepted, &sizes), "in chunks of {sizes:?}");
            for frame in &whole {
                check(frame);
            }
        }
    }

    if let Ok(text) = decode_utf7(data) {
        assert_eq!(encode_utf7(&text).as_bytes(), data, "a name must have exactly one UTF-7 encoding");
    }
}

/// Returns the frames for `data`, pushed in chunks whose lengths cycle through `sizes`.
///
/// Adjacent message chunks are merged, because only their boundaries may depend on how the input is split.
/// The simulated session accepts the first `accepted` literals and refuses the rest.
fn frames(data: &[u8], limits: Limits, mut accepted: usize, sizes: &[usize]) -> Vec<Frame> {
    let mut framer = Framer::new(limits);
    let mut frames = Vec::new();
    let mut rest = data;
    for size in sizes.iter().cycle() {
        let (chunk, after) = rest.split_at((*size).min(rest.len()));
        rest = after;
        framer.push(chunk);

        while let Some(frame) = framer.next_frame() {
            answer(&mut framer, &frame, &mut accepted);
            match (frames.last_mut(), frame) {
                (Some(Frame::LiteralChunk(before)), Frame::LiteralChunk(more)) => {
                    *before = [before.as_ref(), more.as_ref()].concat().into();
                }
                (_, frame) => frames.push(frame),
            }
        }

        assert!(framer.is_mid_command() || framer.held_bytes() == 0, "an idle framer holds memory");
        assert!(
            framer.buffered_len() <= limits.line_bytes_max + chunk.len() + 2,
            "more than one line is buffered"
        );
        if rest.is_empty() {
            return frames;
        }
    }
    frames
}

/// Responds to a frame as a session would.
fn answer(framer: &mut Framer, frame: &Frame, accepted: &mut usize) {
    let mut accepts = || accepted.checked_sub(1).map(|left| *accepted = left).is_some();
    match frame {
        Frame::AppendStart(_) | Frame::AppendNext(_) if accepts() => framer.decide(AppendDecision::Accept),
        Frame::AppendStart(_) | Frame::AppendNext(_) => framer.decide(AppendDecision::Refuse),
        Frame::NeedContinuation if !accepts() => framer.refuse_literal(),
        Frame::Command(Ok(Command { body: Body::Idle | Body::Authenticate(_), .. })) => framer.expect_line(),
        Frame::Command(_)
        | Frame::NeedContinuation
        | Frame::LiteralChunk(_)
        | Frame::LiteralEnd(_)
        | Frame::Line(_)
        | Frame::Fatal(_) => {}
    }
}

fn check(frame: &Frame) {
    match frame {
        Frame::Command(Ok(command)) | Frame::AppendStart(command) => {
            assert_eq!(read_back(command), Some(command.clone()), "the command does not round-trip");
        }
        Frame::AppendNext(message) if message.part.position == super::command::PartPosition::Next => {}
        Frame::AppendNext(message) => check_message(message),
        Frame::Command(Err(bad)) | Frame::Fatal(bad) | Frame::LiteralEnd(Err(bad)) => {
            let mut out = BytesMut::new();
            Encoder::new(&mut out, NameEncoding::ModifiedUtf7).bad(bad);
            assert!(out.len() < TAG_BYTES_MAX + 200, "the error response grows with the input");
            assert_eq!(
                memchr::memchr(b'\r', &out),
                Some(out.len() - 2),
                "the error response is not a single line"
            );
        }
        Frame::NeedContinuation | Frame::LiteralChunk(_) | Frame::LiteralEnd(Ok(())) | Frame::Line(_) => {}
    }

    if let Frame::Command(Ok(Command { body: Body::Delete(name), .. })) = frame {
        check_name(name);
    }
}

/// Encodes the command and parses the result.
fn read_back(command: &Command) -> Option<Command> {
    let mut out = BytesMut::new();
    encode_command(command, &mut out);

    let mut framer = Framer::new(WIDE);
    framer.push(&out);
    // A command that stops after a CATENATE URL has no line ending yet.
    framer.push(b")\r\n");

    match framer.next_frame()? {
        Frame::Command(result) => result.ok(),
        Frame::AppendStart(command) => Some(command),
        Frame::NeedContinuation
        | Frame::AppendNext(_)
        | Frame::LiteralChunk(_)
        | Frame::LiteralEnd(_)
        | Frame::Line(_)
        | Frame::Fatal(_) => None,
    }
}

/// Checks that a later message of a MULTIAPPEND also round-trips as the first message of an APPEND.
fn check_message(message: &AppendMessage) {
    let command = AppendCommand { mailbox: WireMailbox::new("x"), message: message.clone() };
    let command = Tag::new(b"a").map(|tag| Command { tag, body: Body::Append(command) });
    assert_eq!(command.as_ref().and_then(read_back), command, "the command does not round-trip");
}

fn check_name(wire: &WireMailbox) {
    if let Ok(name) = wire.name(NameEncoding::ModifiedUtf7) {
        let again = WireMailbox::new(encode_utf7(name.as_str())).name(NameEncoding::ModifiedUtf7);
        assert_eq!(again, Ok(name));
    }
}

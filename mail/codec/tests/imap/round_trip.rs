//! Property tests: parsing is the inverse of encoding, however the input is split.

use bytes::BytesMut;
use codec::fuzz;
use codec::imap::command_encode::encode_command;
use codec::imap::{AppendDecision, Command, Frame, Framer, Limits};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::arbitrary::{body, command};

fn written(command: &Command) -> BytesMut {
    let mut out = BytesMut::new();
    encode_command(command, &mut out);
    out
}

/// Parses `bytes`, pushed in chunks whose lengths cycle through `sizes`. APPEND messages are refused.
fn commands(bytes: &[u8], sizes: &[usize]) -> Vec<Command> {
    let mut framer = Framer::new(Limits::AFTER_LOGIN);
    let mut commands = Vec::new();
    let mut rest = bytes;
    for size in sizes.iter().cycle() {
        let (piece, after) = rest.split_at((*size).min(rest.len()));
        rest = after;
        framer.push(piece);
        while let Some(frame) = framer.next_frame() {
            match frame {
                Frame::Command(Ok(command)) => commands.push(command),
                Frame::AppendStart(command) => {
                    commands.push(command);
                    framer.decide(AppendDecision::Refuse);
                }
                other => panic!("{other:?}"),
            }
        }
        if rest.is_empty() {
            break;
        }
    }
    commands
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn every_command_round_trips(command in command(body())) {
        prop_assert_eq!(commands(&written(&command), &[usize::MAX]), [command]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn a_pipeline_of_commands_reads_the_same_in_any_split(
        sent in vec(command(body()), 1..6),
        sizes in vec(1usize..40, 1..8),
    ) {
        let mut bytes = Vec::new();
        for command in &sent {
            bytes.extend_from_slice(&written(command));
            // A client sends a non-synchronising literal and the final CRLF even if the message is refused.
            if let Some(message) = command.body.message().filter(|message| message.literal.non_sync) {
                bytes.extend(std::iter::repeat_n(b'x', message.literal.size as usize));
                bytes.extend_from_slice(b"\r\n");
            }
        }
        prop_assert_eq!(commands(&bytes, &sizes), sent);
    }

    #[test]
    fn invariants_hold_for_arbitrary_bytes(bytes in vec(any::<u8>(), 0..200)) {
        fuzz::imap(&bytes);
    }

    #[test]
    fn invariants_hold_for_almost_valid_commands(
        text in "(a )?(LOGIN|SEARCH|FETCH 1|LIST|APPEND|UID|STORE 1|SELECT)( |\\(|\\)|\"|\\{[0-9]{1,2}\\+?\\}\r\n|BODY\\[|\\]|<1.2>|NOT|OR|[a-z0-9*:,]{1,3}|\r\n){0,20}",
    ) {
        fuzz::imap(text.as_bytes());
    }

    #[test]
    fn invariants_hold_for_almost_valid_multiappends(
        text in "a APPEND x( \\{[0-4]\\+?\\}\r\n[a-z ]{0,4}| \\(\\\\Seen\\)| \" 1-Feb-2020 10:00:00 \\+0100\"|\r?\n){1,12}\r\nb NOOP\r\n",
    ) {
        fuzz::imap(text.as_bytes());
    }
}

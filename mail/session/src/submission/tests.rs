//! Whole sessions against the fuzz target's stand-in for a node.

use proptest::prelude::*;

use super::fuzz::{Transcript, converse, run};

const LOGIN: &str = "EHLO pc.example\r\nAUTH PLAIN AGFkYQBzZWNyZXQ=\r\n";
const ENVELOPE: &str = "MAIL FROM:<ada@x>\r\nRCPT TO:<b@x>\r\nDATA\r\n";

fn after_login(commands: &str) -> Transcript {
    let input = format!("{LOGIN}{commands}");
    converse(input.as_bytes());
    run(input.as_bytes(), 7)
}

fn codes(transcript: &Transcript) -> String {
    let last_lines = transcript.to_client.lines().filter(|line| line.as_bytes()[3] == b' ');
    last_lines.map(|line| &line[..3]).collect::<Vec<_>>().join(" ")
}

fn texts(transcript: &Transcript) -> Vec<&str> {
    transcript.messages.iter().map(|message| std::str::from_utf8(message).unwrap()).collect()
}

#[test]
fn a_message_gets_a_received_field_that_names_only_a_lone_recipient() {
    let second = "MAIL FROM:<(x)@x>\r\nRCPT TO:<b@x>\r\nRCPT TO:<bcc@x>\r\nDATA\r\n.\r\n";
    let transcript = after_login(&format!("{ENVELOPE}Message-ID:\r\n <1@x>\r\n\r\ntext\r\n.\r\n{second}"));

    let hop = "Received: from pc.example ([192.0.2.7])\r\n\tby mx with ESMTPA\r\n\tid";
    let date = "1 Jan 1970 00:00:00 +0000\r\n";
    let text = "Message-ID:\r\n <1@x>\r\n\r\ntext\r\n.\r\n";
    assert_eq!(
        texts(&transcript),
        [
            format!("{hop} s-1\r\n\t(envelope-from <ada@x>)\r\n\tfor <b@x>; {date}{text}"),
            format!("{hop} s-2; {date}.\r\n")
        ]
    );
    assert_eq!(transcript.message_ids, [Some("<1@x>".to_owned()), None]);
}

#[test]
fn the_first_line_neither_ends_the_header_nor_continues_the_added_field() {
    for (first, passed) in [
        ("From ada", "X-Mailbox-Line: From ada"),
        (">From ada", "X-Mailbox-Line: >From ada"),
        ("\ttext", "\r\n\ttext"),
        ("From: ada", "From: ada"),
    ] {
        let transcript = after_login(&format!("{ENVELOPE}{first}\r\n.\r\n"));
        assert!(texts(&transcript)[0].ends_with(&format!("+0000\r\n{passed}\r\n.\r\n")), "{transcript:?}");
    }
}

#[test]
fn a_refusal_ends_only_what_it_concerns() {
    let large = "a line\r\n".repeat(200);
    let transcript = after_login(&format!(
        "MAIL FROM:<nobody@x>\r\nRCPT TO:<b@x>\r\nMAIL FROM:<dies@x>\r\n{ENVELOPE}{large}.\r\n\
         MAIL FROM:<>\r\nRCPT TO:<nobody@x>\r\nRCPT TO:<b@x>\r\nDATA\r\n.\r\nQUIT\r\nNOOP\r\n"
    ));
    assert_eq!(codes(&transcript), "220 250 235 550 503 451 250 250 354 552 250 550 250 354 250 221");
    assert_eq!(transcript.messages.len(), 1);
}

#[test]
fn a_final_dot_after_a_bare_lf_is_refused_instead_of_waited_for() {
    for text in ["a\n.\r\n", "A: b\n\nc\n.\r\nQUIT\r\n", "a\n.\r\nMAIL FROM:<>\r\n.\r\n"] {
        let transcript = after_login(&format!("{ENVELOPE}{text}"));
        assert_eq!(codes(&transcript), "220 250 235 250 250 354 554", "{text:?}");
        assert_eq!(texts(&transcript), [""; 0]);
    }
}

#[test]
fn nothing_reaches_the_mta_without_a_login() {
    let wrong = "AUTH PLAIN AGFkYQB4\r\n".repeat(3);
    let clear_text = format!("EHLO x\r\nSTARTTLS\r\n{LOGIN}{ENVELOPE}");
    for (input, replies) in [
        (format!("{ENVELOPE}AUTH PLAIN\r\n"), "220 530 530 530 503"),
        (format!("EHLO x\r\n{wrong}{LOGIN}{ENVELOPE}"), "220 250 535 535 535 421"),
        (clear_text, "220 250 220"),
    ] {
        let transcript = run(input.as_bytes(), input.len());
        assert_eq!((codes(&transcript).as_str(), transcript.commands.len()), (replies, 0));
    }
}

proptest! {
    #[test]
    fn no_input_smuggles_a_command_or_a_message(
        pieces in proptest::collection::vec(
            prop::sample::select(vec![
                ENVELOPE, "\r\n.\r\n", "\r", "\n", "\r\n", ".", " ", "<", ">", "\"", "\\", "a", "MAIL FROM:", "RCPT TO:",
                " AUTH=<root>", "DATA", "RSET", "EHLO", "XCLIENT", "nobody", "dies", "From ",
            ]),
            0..40,
        )
    ) {
        converse(format!("{LOGIN}{}", pieces.concat()).as_bytes());
    }
}

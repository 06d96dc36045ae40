//! Tests which frames the IMAP framer produces, and when.

use codec::imap::command::{AppendLiteral, AppendMessage, BadCommand, BadKind, Body};
use codec::imap::framer::LineTooLong;
use codec::imap::{AppendDecision, Frame, Framer, Limits};

fn framer(text: &[u8]) -> Framer {
    let mut framer = Framer::new(Limits::AFTER_LOGIN);
    framer.push(text);
    framer
}

/// Returns the body of the next command.
fn body(framer: &mut Framer) -> Body {
    match framer.next_frame() {
        Some(Frame::Command(Ok(command))) => command.body,
        other => panic!("{other:?}"),
    }
}

fn bad(framer: &mut Framer) -> BadCommand {
    match framer.next_frame() {
        Some(Frame::Command(Err(bad))) => bad,
        other => panic!("{other:?}"),
    }
}

fn tag(bad: &BadCommand) -> Option<&str> {
    bad.tag.as_ref().map(|tag| tag.as_str())
}

#[test]
fn a_pipeline_comes_out_command_by_command() {
    let mut framer = framer(b"a NOOP\r\nb CAPABILITY\nc NO");
    assert_eq!(body(&mut framer), Body::Noop);
    assert_eq!(body(&mut framer), Body::Capability);
    assert_eq!(framer.next_frame(), None);
    assert!(framer.is_mid_command());
    framer.push(b"OP\r\n");
    assert_eq!(body(&mut framer), Body::Noop);
    assert!(!framer.is_mid_command());
}

#[test]
fn an_idle_framer_holds_no_memory() {
    let mut framer = framer(b"");
    for _ in 0..3 {
        framer.push(&[b"a LOGIN {5}\r\nadmin \"", [b'x'; 5000].as_slice(), b"\"\r\n"].concat());
        assert_eq!(framer.next_frame(), Some(Frame::NeedContinuation));
        assert!(matches!(framer.next_frame(), Some(Frame::Command(Ok(_)))));
        assert_eq!((framer.next_frame(), framer.held_bytes()), (None, 0));
    }
}

#[test]
fn a_continuation_is_requested_only_for_a_valid_prefix() {
    let mut framer = framer(b"a LOGIN {4}\r\n");
    assert_eq!(framer.next_frame(), Some(Frame::NeedContinuation));
    assert_eq!(framer.next_frame(), None);
    framer.push(b"user {4}\r\n");
    assert_eq!(framer.next_frame(), Some(Frame::NeedContinuation));
    framer.push(b"pass\r\n");
    assert!(matches!(body(&mut framer), Body::Login(_)));
    // An unknown command or a misplaced literal is refused before the client sends the data.
    framer.push(b"b FOO {4}\r\nc NOOP {1}\r\nd FETCH 1 {3}\r\ne NOOP\r\n");
    for expected in ["b", "c", "d"] {
        assert_eq!(tag(&bad(&mut framer)), Some(expected));
    }
    assert_eq!(body(&mut framer), Body::Noop);
}

#[test]
fn the_session_may_refuse_a_literal() {
    let mut framer = framer(b"a LOGIN {4}\r\n");
    assert_eq!(framer.next_frame(), Some(Frame::NeedContinuation));
    framer.refuse_literal();
    framer.push(b"b NOOP\r\n");
    assert_eq!(body(&mut framer), Body::Noop);
}

#[test]
fn a_refused_non_synchronising_literal_is_discarded() {
    // RFC 7888 §4. The literal's data looks like commands, and a second literal follows it.
    let mut framer = framer(b"a FOO {15+}\r\nx LOGOUT\r\nx {9} {8+}\r\nx NOOP\r\n rest\r\nb NOOP\r\n");
    assert_eq!(tag(&bad(&mut framer)), Some("a"));
    assert_eq!(body(&mut framer), Body::Noop);
    assert_eq!(framer.next_frame(), None);
}

#[test]
fn a_literal_beyond_the_limit_is_too_big() {
    let mut framer = framer(b"a LOGIN {70000}\r\nb LOGIN {70000+}\r\n");
    let refused = bad(&mut framer);
    assert_eq!((tag(&refused), refused.kind), (Some("a"), BadKind::TooBig));
    assert_eq!(bad(&mut framer).kind, BadKind::TooBig);
    for _ in 0..70 {
        framer.push(&[b'x'; 1000]);
        assert_eq!((framer.next_frame(), framer.held_bytes()), (None, 0));
    }
    framer.push(b" x\r\nc NOOP\r\n");
    assert_eq!(body(&mut framer), Body::Noop);
}

#[test]
fn a_literal_too_large_to_discard_ends_the_connection() {
    for text in [&b"a LOGIN {999999999999+}\r\nx"[..], b"a LOGIN {99999999999999999999999+}\r\nx"] {
        let mut framer = framer(text);
        let Some(Frame::Fatal(bad)) = framer.next_frame() else { panic!() };
        assert_eq!((tag(&bad), bad.kind), (Some("a"), BadKind::TooBig));
        framer.push(b"b NOOP\r\n");
        assert_eq!((framer.next_frame(), framer.held_bytes()), (None, 0));
    }
    // With a synchronising literal the client sends no data, so the connection survives.
    let mut framer = framer(b"a LOGIN {99999999999999999999999}\r\nb NOOP\r\n");
    assert_eq!(tag(&bad(&mut framer)), Some("a"));
    assert_eq!(body(&mut framer), Body::Noop);
}

#[test]
fn too_many_literals_and_too_long_commands_are_refused() {
    let mut framer = framer(b"a SEARCH");
    for _ in 0..129 {
        framer.push(b" TEXT {1+}\r\nx");
    }
    framer.push(b"\r\nb NOOP\r\n");
    let refused = bad(&mut framer);
    assert_eq!((tag(&refused), refused.message.as_str()), (Some("a"), "Too many literals"));
    assert_eq!(body(&mut framer), Body::Noop);
    framer.push(b"c SEARCH");
    for _ in 0..5 {
        framer.push(b" TEXT {60000+}\r\n");
        framer.push(&[b'x'; 60_000]);
    }
    framer.push(b"\r\nd NOOP\r\n");
    let refused = bad(&mut framer);
    assert_eq!((tag(&refused), refused.kind), (Some("c"), BadKind::TooBig));
    assert_eq!(body(&mut framer), Body::Noop);
}

#[test]
fn a_line_too_long_is_refused_at_the_limit_and_dropped_to_its_end() {
    let line = Limits::AFTER_LOGIN.line_bytes_max;
    for beyond in [0usize, 1, 2, 100] {
        let mut framer = framer(b"a LOGIN x ");
        framer.push(&vec![b'y'; line - 10 + beyond]);
        framer.push(b"\r\nb NOOP\r\n");
        match (beyond, framer.next_frame()) {
            (0, Some(Frame::Command(Ok(_)))) => {}
            (1.., Some(Frame::Command(Err(bad)))) => {
                assert_eq!((tag(&bad), bad.kind), (Some("a"), BadKind::TooBig));
            }
            other => panic!("{other:?}"),
        }
        assert_eq!(body(&mut framer), Body::Noop);
    }
    // Memory stays bounded even if the line never ends.
    let mut framer = framer(b"a ");
    let mut refused = 0;
    for _ in 0..1000 {
        framer.push(&[b'x'; 1000]);
        refused += usize::from(framer.next_frame().is_some());
        assert!(framer.held_bytes() < 4 * line);
    }
    assert_eq!(refused, 1);
    framer.push(b" {3+}\r\nabc\r\nb NOOP\r\n");
    assert_eq!(body(&mut framer), Body::Noop);
}

#[test]
fn an_appended_message_passes_through_in_chunks() {
    let mut framer = framer(b"a APPEND INBOX (\\Seen) {10}\r\n");
    let Some(Frame::AppendStart(command)) = framer.next_frame() else { panic!() };
    assert!(matches!(command.body, Body::Append(_)));
    framer.push(b"01234");
    assert_eq!(framer.next_frame(), None, "nothing comes before the decision");
    framer.decide(AppendDecision::Accept);
    assert_eq!(framer.next_frame(), Some(Frame::LiteralChunk(b"01234"[..].into())));
    assert_eq!((framer.next_frame(), framer.held_bytes()), (None, 0));
    framer.push(b"\r\n789\r");
    assert_eq!(framer.next_frame(), Some(Frame::LiteralChunk(b"\r\n789"[..].into())));
    assert_eq!(framer.next_frame(), None);
    framer.push(b"\nb NOOP\r\n");
    assert_eq!(framer.next_frame(), Some(Frame::LiteralEnd(Ok(()))));
    assert_eq!(body(&mut framer), Body::Noop);
}

#[test]
fn an_empty_append_literal_is_accepted() {
    let mut framer = framer(b"a APPEND {5+}\r\nINBOX {0+}\r\n\r\n");
    assert!(matches!(framer.next_frame(), Some(Frame::AppendStart(_))));
    framer.decide(AppendDecision::Accept);
    assert_eq!(framer.next_frame(), Some(Frame::LiteralEnd(Ok(()))));
}

#[test]
fn a_refused_message_leaves_no_trace() {
    let mut framer = framer(b"a APPEND x {10}\r\nb APPEND x {12+}\r\nc LOGOUT\r\nxx\r\nd NOOP\r\n");
    assert!(matches!(framer.next_frame(), Some(Frame::AppendStart(_))));
    framer.decide(AppendDecision::Refuse);
    assert!(matches!(framer.next_frame(), Some(Frame::AppendStart(_))));
    framer.decide(AppendDecision::Refuse);
    assert_eq!(body(&mut framer), Body::Noop);
}

#[test]
fn an_abandoned_message_is_discarded_without_frames() {
    let mut framer = framer(b"a APPEND x {10+}\r\n01234");
    assert!(matches!(framer.next_frame(), Some(Frame::AppendStart(_))));
    framer.decide(AppendDecision::Accept);
    assert!(matches!(framer.next_frame(), Some(Frame::LiteralChunk(_))));
    framer.abandon_message();
    framer.push(b"56789\r\nb NOOP\r\n");
    assert_eq!(body(&mut framer), Body::Noop);
}

#[test]
fn an_oversized_message_is_refused_by_the_framer() {
    let mut framer = framer(b"a APPEND INBOX {67108865}\r\nb APPEND INBOX {67108865+}\r\n");
    for expected in ["a", "b"] {
        let refused = bad(&mut framer);
        assert_eq!((tag(&refused), refused.kind), (Some(expected), BadKind::MessageTooBig));
    }
    framer.push(&vec![b'x'; 67_108_865]);
    framer.push(b"\r\nc NOOP\r\n");
    assert_eq!(body(&mut framer), Body::Noop);
}

#[test]
fn trailing_text_after_a_message_fails_the_append() {
    for after in ["x {3+}\r\nxyz", " x {3+}\r\nxyz {4+}\r\nwxyz", " (\\Seen {3}", " {3+} ", " x", " {3}x"] {
        let mut framer = framer(format!("a APPEND x {{3+}}\r\nabc{after}\r\nb NOOP\r\n").as_bytes());
        assert!(matches!(framer.next_frame(), Some(Frame::AppendStart(_))));
        framer.decide(AppendDecision::Accept);
        assert!(matches!(framer.next_frame(), Some(Frame::LiteralChunk(_))));
        let end = framer.next_frame();
        assert!(matches!(&end, Some(Frame::LiteralEnd(Err(bad))) if bad.kind == BadKind::Syntax), "{end:?}");
        assert_eq!(body(&mut framer), Body::Noop);
    }
}

/// Accepts the next message of a MULTIAPPEND and returns its arguments.
fn further(framer: &mut Framer) -> AppendMessage {
    let Some(Frame::AppendNext(message)) = framer.next_frame() else { panic!() };
    framer.decide(AppendDecision::Accept);
    message
}

#[test]
fn multiappend_yields_each_message() {
    // RFC 3502.
    let mut framer = framer(b"a APPEND x (\\Seen) {3}\r\n");
    assert!(matches!(framer.next_frame(), Some(Frame::AppendStart(_))));
    framer.decide(AppendDecision::Accept);
    framer.push(b"abc (\\Draft $Work) \" 7-Feb-1994 21:52:25 -0800\" {2}\r\n");
    assert_eq!(framer.next_frame(), Some(Frame::LiteralChunk(b"abc"[..].into())));
    let second = further(&mut framer);
    assert_eq!((second.flags.len(), second.date.is_some()), (2, true));
    assert_eq!(second.literal, AppendLiteral { size: 2, non_sync: false });
    framer.push(b"de {1+}\r\nf\r\nb NOOP\r\n");
    assert_eq!(framer.next_frame(), Some(Frame::LiteralChunk(b"de"[..].into())));
    assert_eq!(further(&mut framer).literal, AppendLiteral { size: 1, non_sync: true });
    assert_eq!(framer.next_frame(), Some(Frame::LiteralChunk(b"f"[..].into())));
    assert_eq!(framer.next_frame(), Some(Frame::LiteralEnd(Ok(()))));
    assert_eq!(body(&mut framer), Body::Noop);
}

#[test]
fn a_refused_further_message_leaves_no_trace() {
    for rest in ["{3}\r\n", "{3+}\r\nxyz\r\n", "{3+}\r\nxyz (\\Seen) {8+}\r\nc LOGOUT {5}\r\n"] {
        let mut framer = framer(format!("a APPEND x {{1+}}\r\na {rest}b NOOP\r\n").as_bytes());
        assert!(matches!(framer.next_frame(), Some(Frame::AppendStart(_))));
        framer.decide(AppendDecision::Accept);
        assert!(matches!(framer.next_frame(), Some(Frame::LiteralChunk(_))));
        assert!(matches!(framer.next_frame(), Some(Frame::AppendNext(_))));
        framer.decide(AppendDecision::Refuse);
        assert_eq!(body(&mut framer), Body::Noop, "{rest}");
    }
}

#[test]
fn an_oversized_later_message_fails_the_append() {
    let limits = Limits { append_bytes_max: 5, swallow_bytes_max: 50, ..Limits::AFTER_LOGIN };
    for (rest, kind) in [
        ("{6}\r\n", BadKind::MessageTooBig),
        ("{6+}\r\n123456\r\n", BadKind::MessageTooBig),
        ("{99999999999999999999999}\r\n", BadKind::TooBig),
    ] {
        let mut framer = Framer::new(limits);
        framer.push(format!("a APPEND x {{1+}}\r\na {rest}b NOOP\r\n").as_bytes());
        assert!(matches!(framer.next_frame(), Some(Frame::AppendStart(_))));
        framer.decide(AppendDecision::Accept);
        assert!(matches!(framer.next_frame(), Some(Frame::LiteralChunk(_))));
        let end = framer.next_frame();
        assert!(matches!(&end, Some(Frame::LiteralEnd(Err(bad))) if bad.kind == kind), "{rest}: {end:?}");
        assert_eq!(body(&mut framer), Body::Noop);
    }
}

#[test]
fn the_total_size_of_multiappend_arguments_is_limited() {
    let limits = Limits { line_bytes_max: 100, command_bytes_max: 200, ..Limits::AFTER_LOGIN };
    let mut framer = Framer::new(limits);
    framer.push(b"a APPEND x {1+}\r\na");
    for _ in 0..9 {
        framer.push(b" (\\Seen \\Answered \\Flagged) {1+}\r\na");
    }
    framer.push(b"\r\nb NOOP\r\n");
    let mut messages = 0;
    let end = loop {
        match framer.next_frame() {
            Some(Frame::AppendStart(_) | Frame::AppendNext(_)) => framer.decide(AppendDecision::Accept),
            Some(Frame::LiteralChunk(_)) => messages += 1,
            end => break end,
        }
    };
    assert!(matches!(&end, Some(Frame::LiteralEnd(Err(bad))) if bad.kind == BadKind::TooBig), "{end:?}");
    assert_eq!(messages, 6);
    assert_eq!(body(&mut framer), Body::Noop);
}

#[test]
fn an_expected_line_is_returned_unparsed() {
    let mut framer = framer(b"a IDLE\r\nDONE\r\nb AUTHENTICATE PLAIN\r\nAGEAYg==\r\n");
    assert_eq!(body(&mut framer), Body::Idle);
    framer.expect_line();
    assert_eq!(framer.next_frame(), Some(Frame::Line(Ok(b"DONE"[..].into()))));
    assert!(matches!(body(&mut framer), Body::Authenticate(_)));
    framer.expect_line();
    assert_eq!(framer.next_frame(), Some(Frame::Line(Ok(b"AGEAYg=="[..].into()))));
    framer.expect_line();
    framer.push(&vec![b'A'; 70_000]);
    assert_eq!(framer.next_frame(), Some(Frame::Line(Err(LineTooLong))));
    framer.push(b" {5+}\r\nc NOOP\r\n");
    assert_eq!(body(&mut framer), Body::Noop);
}

#[test]
fn plaintext_after_starttls_is_discarded() {
    // CVE-2011-0411.
    let mut framer = framer(b"a STARTTLS\r\nb LOGIN eve x\r\nc NO");
    assert_eq!(body(&mut framer), Body::StartTls);
    assert_eq!(framer.discard_buffered(), 19);
    assert_eq!((framer.next_frame(), framer.held_bytes()), (None, 0));
    framer.push(b"d NOOP\r\n");
    assert_eq!(body(&mut framer), Body::Noop);
}

#[test]
fn a_bad_line_has_its_tag_where_one_can_be_read() {
    let mut framer = framer(b"\r\na\r\nb c d\r\n\xff\xfe NOOP\r\n* NOOP\r\ne NOOP\r\n");
    for expected in [None, Some("a"), Some("b"), None, None] {
        assert_eq!(tag(&bad(&mut framer)), expected);
    }
    assert_eq!(body(&mut framer), Body::Noop);
}

#[test]
fn create_with_an_unknown_special_use_gets_useattr() {
    let mut framer = framer(b"a CREATE x (USE (\\Foo))\r\n");
    assert_eq!(bad(&mut framer).kind, BadKind::UseAttr);
}

#[test]
fn an_overlong_command_is_refused_for_any_chunk_size() {
    let limits = Limits { line_bytes_max: 60, command_bytes_max: 50, ..Limits::BEFORE_LOGIN };
    let text =
        [b"a LOGIN {3+}\r\nabc ".as_slice(), &[b'x'; 90], b"\r\n", &[b'y'; 70], b" NOOP\r\nb NOOP\r\n"]
            .concat();
    let frames = |size: usize| {
        let mut framer = Framer::new(limits);
        let mut frames = Vec::new();
        for chunk in text.chunks(size) {
            framer.push(chunk);
            frames.extend(std::iter::from_fn(|| framer.next_frame()));
        }
        frames
    };
    let whole = frames(text.len());
    assert_eq!(whole.len(), 3);
    for size in 1..text.len() {
        assert_eq!(frames(size), whole, "in chunks of {size}");
    }
}

//! The TRANSACTION and UPDATE states: RFC 1939's examples, UIDL, long responses and arbitrary splitting of
//! the input.

use std::sync::Arc;

use proptest::prelude::*;
use session::{CloseReason, Input, OUTPUT_HIGH, Session};

use super::backend::{World, check, message_of, options};
use crate::driver::connection;

/// RFC 1939 §5 and §6.
#[test]
fn the_examples_of_the_rfc_hold() {
    let mut world = World::rfc().logged_in();
    check(
        &mut world,
        "
        C: STAT
        S: +OK 2 320
        C: LIST
        S: +OK 2 messages (320 octets)
        S: 1 120
        S: 2 200
        S: .
        C: LIST 2
        S: +OK 2 200
        C: LIST 3
        S: -ERR No such message
        C: DELE 1
        S: +OK Message 1 deleted
        C: DELE 1
        S: -ERR Message is deleted
        C: RETR 1
        S: -ERR Message is deleted
        C: TOP 1 0
        S: -ERR Message is deleted
        C: UIDL 1
        S: -ERR Message is deleted
        C: LIST 1
        S: -ERR Message is deleted
        C: STAT
        S: +OK 1 200
        C: LIST
        S: +OK 1 messages (200 octets)
        S: 2 200
        S: .
        C: NOOP
        S: +OK
        C: RSET
        S: +OK Maildrop has 2 messages (320 octets)
        C: LIST 1
        S: +OK 1 120
        C: DELE 2
        S: +OK Message 2 deleted
        C: QUIT
        S: +OK Bye, messages deleted
        ",
    );
    assert_eq!(world.closed, Some(CloseReason::LoggedOut));
    assert_eq!(world.backend.removed, [5]);
}

#[test]
fn quit_after_rset_deletes_nothing() {
    let mut world = World::rfc().logged_in();
    world.command("DELE 1");
    world.command("RSET");
    assert_eq!(world.command("QUIT"), "+OK Bye\r\n");
    assert_eq!(world.backend.removed, [0; 0]);
}

#[test]
fn ok_to_quit_waits_until_the_messages_are_gone() {
    let mut world = World::rfc().logged_in();
    world.command("DELE 1");
    world.holds = true;
    assert_eq!(world.command("QUIT"), "");
    assert_eq!((world.backend.removed.len(), world.closed.clone(), world.held.len()), (0, None, 1));
    assert_eq!(world.session.deadline(), None);
    world.reply_to_held();
    assert_eq!(world.take_output(), "+OK Bye, messages deleted\r\n");
    assert_eq!(world.backend.removed, [3]);
}

#[test]
fn retr_sends_messages_dot_stuffed() {
    let mut world = World::new();
    world.backend.messages.insert(1, b"A: b\r\n\r\n.\r\n..x\r\nlast\r\n".to_vec());
    world.backend.messages.insert(2, b"A: b\r\n\r\nno line end".to_vec());
    world.backend.messages.insert(3, Vec::new());
    check(
        &mut world.logged_in(),
        "
        C: RETR 1
        S: +OK 22 octets
        S: A: b
        S:
        S: ..
        S: ...x
        S: last
        S: .
        C: RETR 2
        S: +OK 19 octets
        S: A: b
        S:
        S: no line end
        S: .
        C: RETR 3
        S: +OK 0 octets
        S: .
        C: RETR 0
        S: -ERR Not a message number.
        C: RETR
        S: -ERR Missing or unexpected argument.
        ",
    );
}

#[test]
fn top_sends_the_header_and_the_requested_lines() {
    let mut world = World::new();
    world.backend.messages.insert(1, b"A: b\r\n\r\n1\r\n.2\r\n3\r\n".to_vec());
    check(
        &mut world.logged_in(),
        "
        C: TOP 1 0
        S: +OK
        S: A: b
        S:
        S: .
        C: TOP 1 2
        S: +OK
        S: A: b
        S:
        S: 1
        S: ..2
        S: .
        C: TOP 1 99
        S: +OK
        S: A: b
        S:
        S: 1
        S: ..2
        S: 3
        S: .
        C: TOP 1
        S: -ERR Missing or unexpected argument.
        C: TOP 2 1
        S: -ERR No such message
        ",
    );
}

#[test]
fn unique_ids_are_the_stored_ones_or_made_by_the_format() {
    let mut world = World::rfc();
    world.backend.uidls.insert(5, "old.uidl-7");
    check(
        &mut world.logged_in(),
        "
        C: UIDL
        S: +OK Unique ids follow
        S: 1 000000036b0267ee
        S: 2 old.uidl-7
        S: .
        C: UIDL 1
        S: +OK 1 000000036b0267ee
        C: UIDL 3
        S: -ERR No such message
        C: DELE 1
        S: +OK ...
        C: UIDL
        S: +OK Unique ids follow
        S: 2 old.uidl-7
        S: .
        ",
    );
    let courier = session::pop3::Options { uidl_format: "UID%u-%v".to_owned(), ..options() };
    let mut world = World::with(connection(), courier);
    world.backend.messages.insert(3, message_of(50));
    assert_eq!(world.logged_in().command("UIDL 1"), "+OK 1 UID3-1795319790\r\n");
}

#[test]
fn message_numbers_are_stable_when_the_mailbox_changes() {
    let mut world = World::rfc().logged_in();
    let mut other = World::rfc();
    other.backend.messages.remove(&3);
    other.backend.messages.insert(8, message_of(99));
    world.handle(Input::Changed(other.backend.snapshot()));
    assert_eq!(world.command("LIST"), "+OK 2 messages (320 octets)\r\n1 120\r\n2 200\r\n.\r\n");
    assert_eq!(world.command("LIST 3"), "-ERR No such message\r\n");
}

#[test]
fn an_empty_maildrop_has_nothing_to_list() {
    let mut world = World::new().logged_in();
    assert_eq!(world.command("STAT"), "+OK 0 0\r\n");
    assert_eq!(world.command("LIST"), "+OK 0 messages (0 octets)\r\n.\r\n");
    assert_eq!(world.command("UIDL"), "+OK Unique ids follow\r\n.\r\n");
    assert_eq!(world.command("DELE 1"), "-ERR No such message\r\n");
}

#[test]
fn a_large_message_respects_backpressure() {
    let mut world = World::new();
    let mut mail = b"A: b\r\n\r\n".to_vec();
    while mail.len() < 3_000_000 {
        mail.extend_from_slice(b".\r\n");
    }
    world.backend.messages.insert(1, mail.clone());
    let mut world = world.logged_in();
    world.stalls = true;
    world.feed(b"RETR 1\r\nSTAT\r\n");
    let stalled_at = world.received.len();
    assert!(stalled_at > 0 && stalled_at <= OUTPUT_HIGH);
    assert_eq!((world.session.deadline(), world.session.activity().command), (None, "RETR"));
    let mut rounds = 0;
    while world.session.activity().command == "RETR" {
        world.drains();
        rounds += 1;
        assert!(rounds < 1000);
    }
    world.stalls = false;
    world.drains();
    let expected = String::from_utf8(mail.clone()).unwrap().replace("\r\n.", "\r\n..");
    let expected = format!("+OK {} octets\r\n{expected}.\r\n+OK 1 {}\r\n", mail.len(), mail.len());
    assert!(world.take_output() == expected);
}

#[test]
fn a_long_listing_respects_backpressure() {
    let mut world = World::new();
    world.backend.messages = (1..=50_000).map(|uid| (uid, b"\r\n".to_vec())).collect();
    let mut world = world.logged_in();
    world.stalls = true;
    world.feed(b"UIDL\r\nLIST\r\nSTAT\r\n");
    while world.session.activity().command != "waiting" {
        assert!(world.max_in_flight <= OUTPUT_HIGH);
        world.drains();
    }
    world.stalls = false;
    world.drains();
    let output = world.take_output();
    assert_eq!(output.lines().count(), 2 * 50_002 + 1);
    assert!(output.ends_with("50000 2\r\n.\r\n+OK 50000 100000\r\n"));
}

#[test]
fn pipelined_commands_use_bounded_memory() {
    let mut world = World::rfc().logged_in();
    world.stalls = true;
    let ahead = b"UIDL\r\n".repeat(2000);
    let mut fed = 0;
    while world.session.wants_input() {
        world.feed(&ahead);
        fed += 1;
        assert!(fed < 100, "input buffering is unbounded");
    }
    world.stalls = false;
    world.drains();
    assert_eq!(world.take_output().matches("+OK Unique ids").count(), fed * 2000);
}

#[test]
fn a_deletion_of_many_messages_is_one_request() {
    let mut world = World::new();
    world.backend.messages = (1..=3000).map(|uid| (uid, b"\r\n".to_vec())).collect();
    let mut world = world.logged_in();
    for number in 1..=3000 {
        if number % 3 != 0 {
            assert!(world.command(&format!("DELE {number}")).starts_with("+OK"));
        }
    }
    assert_eq!(world.command("STAT"), "+OK 1000 2000\r\n");
    world.command("QUIT");
    assert_eq!(world.backend.removed, (1..=3000).filter(|uid| uid % 3 != 0).collect::<Vec<_>>());
}

const LINES: [&str; 22] = [
    "USER ada",
    "PASS secret",
    "PASS wrong",
    "CAPA",
    "STAT",
    "LIST",
    "LIST 2",
    "UIDL",
    "RETR 1",
    "RETR 2",
    "RETR 9",
    "TOP 2 1",
    "DELE 1",
    "DELE 2",
    "RSET",
    "NOOP",
    "AUTH SCRAM-SHA-256",
    "Y2xpZW50IGZpcnN0",
    "*",
    "",
    "XYZZY \u{e9}",
    "QUIT",
];

fn outcome(text: &[u8], cuts: &[usize]) -> (String, Option<CloseReason>, Vec<u32>) {
    let mut world = World::rfc();
    let mut from = 0;
    let ends = cuts.iter().map(|cut| cut % (text.len() + 1)).collect::<std::collections::BTreeSet<_>>();
    for to in ends.into_iter().chain([text.len()]) {
        if to > from && world.closed.is_none() {
            world.feed(&text[from..to]);
        }
        from = from.max(to);
    }
    if world.closed.is_none() {
        world.handle(Input::Received(&[]));
    }
    (world.take_output(), world.closed, world.backend.removed)
}

proptest! {
    #[test]
    fn any_input_split_gives_the_same_outcome(
        lines in proptest::collection::vec(0..LINES.len(), 0..25),
        logs_in in any::<bool>(),
        cuts in proptest::collection::vec(any::<usize>(), 0..12),
    ) {
        let login = if logs_in { "USER ada\r\nPASS secret\r\n" } else { "" };
        let lines: Vec<_> = lines.into_iter().map(|line| format!("{}\r\n", LINES[line])).collect();
        let text = format!("{login}{}", lines.concat());
        let whole = outcome(text.as_bytes(), &[]);
        prop_assert!(whole.1.is_some());
        prop_assert_eq!(&outcome(text.as_bytes(), &cuts), &whole);
        let each: Vec<_> = (0..text.len()).collect();
        prop_assert_eq!(&outcome(text.as_bytes(), &each), &whole);
        // Only QUIT removes messages (RFC 1939 §6).
        let quits = text.contains("QUIT");
        prop_assert!(quits || whole.2.is_empty());
    }

    #[test]
    fn arbitrary_input_does_not_panic(text in proptest::collection::vec(any::<u8>(), 0..300), logs_in in any::<bool>()) {
        let mut world = if logs_in { World::rfc().logged_in() } else { World::rfc() };
        world.feed(&text);
        if world.closed.is_none() {
            world.handle(Input::Received(&[]));
        }
    }
}

#[test]
fn the_session_does_not_retain_new_snapshots() {
    let mut world = World::rfc().logged_in();
    let snapshot = world.backend.snapshot();
    world.handle(Input::Changed(Arc::clone(&snapshot)));
    assert_eq!(Arc::strong_count(&snapshot), 1);
}

//! Handover of a login from the node that accepted it to the node that owns the account (L-CN1).

use session::{AuthReply, BackendReply, HandOver, Input, LoginFailed, PendingLogin, Session};

use crate::script::check_in;
use crate::world::{World, connection};

fn unauthenticated() -> World {
    let mut world = World::new();
    world.connect(connection());
    world.clients[0].received.clear();
    world
}

fn handed_over(world: &World) -> (&str, &str, &[u8]) {
    let [(_, HandOver { user, login: PendingLogin::Imap { tag }, unread })] = &world.handed_over[..] else {
        panic!("one session is handed over: {:?}", world.handed_over);
    };
    (user, tag.as_str(), unread)
}

fn fail_handover(world: &mut World, failed: LoginFailed) {
    let (ticket, _) = world.handed_over.remove(0);
    world.input(0, Input::Answered(ticket, BackendReply::Auth(AuthReply::Failed(failed))));
}

#[test]
fn a_login_is_handed_over_unanswered_with_its_pipelined_input() {
    let mut world = unauthenticated();
    world.send(0, b"a LOGIN moved secret\r\nb SELECT INBOX\r\nc FE");
    assert_eq!(handed_over(&world), ("moved@example.org", "a", &b"b SELECT INBOX\r\nc FE"[..]));
    assert!(world.clients[0].received.is_empty(), "the owner answers");
    assert!(!world.clients[0].session.wants_input(), "further input goes to the owner");
    assert_eq!(world.clients[0].session.deadline(), None);
}

#[test]
fn literals_and_an_initial_response_are_handed_over_alike() {
    let mut world = unauthenticated();
    world.send(0, b"a LOGIN {5+}\r\nmoved {6+}\r\nsecret\r\nb NOOP\r\n");
    assert_eq!(handed_over(&world), ("moved@example.org", "a", &b"b NOOP\r\n"[..]));
    let mut world = unauthenticated();
    world.send(0, b"x AUTHENTICATE PLAIN AG1vdmVkAHNlY3JldA==\r\nb NOOP\r\n");
    assert_eq!(handed_over(&world), ("moved@example.org", "x", &b"b NOOP\r\n"[..]));
}

#[test]
fn the_final_sasl_message_is_sent_before_the_handover() {
    let mut world = unauthenticated();
    check_in(
        &mut world,
        "
        C: a AUTHENTICATE SCRAM-SHA-256
        S: + Y2hhbGxlbmdl
        C: c2NyYW0gZWxzZXdoZXJl
        S: + dj1maW5hbA==
        ",
    );
    assert!(world.handed_over.is_empty());
    world.send(0, b"\r\nb NOOP\r\n");
    assert_eq!(handed_over(&world), ("moved@example.org", "a", &b"b NOOP\r\n"[..]));
}

#[test]
fn the_session_continues_after_a_failed_handover() {
    let mut world = unauthenticated();
    world.send(0, b"a LOGIN moved secret\r\nb NOOP\r\n");
    fail_handover(&mut world, LoginFailed::Unavailable("nobody owns the account".into()));
    check_in(
        &mut world,
        "
        S: a NO [UNAVAILABLE] Login is not possible now, try again
        S: b OK ...
        C: c LOGIN ada secret
        S: c OK [CAPABILITY ...] Logged in
        ",
    );
    let mut world = unauthenticated();
    world.send(0, b"a LOGIN moved secret\r\n");
    fail_handover(&mut world, LoginFailed::TooManySessions);
    check_in(&mut world, "S: a NO [LIMIT] ...");
}

#[test]
fn an_account_that_moves_here_during_handover_is_opened_locally() {
    let mut world = unauthenticated();
    world.send(0, b"a LOGIN moved secret\r\nb NOOP\r\n");
    let (ticket, _) = world.handed_over.remove(0);
    let snapshot = world.snapshot();
    let logged_in = session::LoggedIn { user: "moved@example.org".into(), snapshot, final_data: None };
    world.input(0, Input::Answered(ticket, BackendReply::Auth(AuthReply::LoggedIn(logged_in))));
    check_in(
        &mut world,
        "
        S: a OK [CAPABILITY ...] Logged in
        S: b OK ...
        ",
    );
}

#[test]
fn the_owner_answers_the_login_and_continues_the_session() {
    let mut world = World::new();
    let client = world.admit("a7");
    world.send(client, b"b SELECT INBOX\r\n");
    check_in(
        &mut world,
        "
        S: a7 OK [CAPABILITY IMAP4rev1 ... QRESYNC ...] Logged in
        S: * FLAGS ...
        S: ...
        S: ...
        S: ...
        S: ...
        S: ...
        S: ...
        S: ...
        S: b OK [READ-WRITE] ...
        C: c LOGIN ada secret
        S: c BAD [CLIENTBUG] ...
        ",
    );
    assert_eq!(world.clients[client].session.activity().user.as_deref(), Some("ada@example.org"));
}

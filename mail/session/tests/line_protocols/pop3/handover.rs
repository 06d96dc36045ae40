//! Handover of a POP3 login to the node that owns the account (L-CN1, L-CN2).

use session::{AuthReply, AuthRequest, BackendReply, BackendRequest, LockRefused, Session};

use super::backend::{World, check};

#[test]
fn a_login_is_handed_over_unanswered_with_its_pipelined_input() {
    let mut world = World::rfc();
    world.backend.is_remote = true;
    world.command("USER ada");
    world.holds = true;
    world.feed(b"PASS secret\r\nSTAT\r\nLI");
    let (ticket, _) = world.held.remove(0);
    world.handle(session::Input::Answered(
        ticket,
        BackendReply::Auth(AuthReply::Remote(session::RemoteLogin {
            user: "ada@example.org".into(),
            final_data: None,
        })),
    ));
    let [(_, BackendRequest::Auth(AuthRequest::HandOver(hand_over)))] = &world.held[..] else {
        panic!("{:?}", world.held)
    };
    assert_eq!((hand_over.user.as_str(), &hand_over.unread[..]), ("ada@example.org", &b"STAT\r\nLI"[..]));
    assert_eq!(world.take_output(), "", "the owner answers");
    assert!(!world.session.wants_input(), "further input goes to the owner");
}

#[test]
fn a_failed_handover_is_a_temporary_error() {
    let mut world = World::rfc();
    world.backend.is_remote = true;
    check(
        &mut world,
        "
        C: USER ada
        S: +OK Send the password
        C: PASS secret
        S: -ERR [SYS/TEMP] Login is not possible now, try again
        C: AUTH SCRAM-SHA-256
        S: +
        C: Y2xpZW50IGZpcnN0
        S: + c2VydmVyIGZpcnN0
        C: Y2xpZW50IGZpbmFs
        S: + dj15ZXM=
        C:
        S: -ERR [SYS/TEMP] Login is not possible now, try again
        ",
    );
}

#[test]
fn the_owner_opens_the_maildrop_and_answers_the_login() {
    let mut world = World::rfc();
    world.admit();
    assert_eq!(world.take_output(), "+OK Maildrop has 2 messages (320 octets)\r\n");
    check(
        &mut world,
        "
        C: STAT
        S: +OK 2 320
        ",
    );
}

#[test]
fn the_owner_enforces_the_maildrop_lock() {
    let mut world = World::rfc();
    world.backend.lock = Some(LockRefused::InUse);
    world.admit();
    assert_eq!(world.take_output(), "-ERR [IN-USE] Another POP3 session has this maildrop\r\n");
    assert!(world.closed.is_some());
}

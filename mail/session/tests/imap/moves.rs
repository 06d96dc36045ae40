//! Edge cases of moving an IMAP session to another node (L-CN3).
//!
//! Most coverage comes from the second run of the other transcripts, with a move at every opportunity.

use account::api::FlagEdit;
use proptest::prelude::*;
use session::export::SessionExport;
use session::imap::Imap;
use session::{Input, LoggedIn, Session};

use crate::script::{check_in, mail};
use crate::select::select;
use crate::world::{NOW_UNIX_S, World, connection, options};

fn world() -> World {
    let mut world = World::new();
    for subject in ["one", "two", "three"] {
        world.deliver("INBOX", &mail(subject));
    }
    world.login();
    world
}

fn export(world: &mut World) -> Option<SessionExport> {
    world.clients[0].session.handle(world.now, Input::HandoverStarted);
    world.clients[0].session.export(world.now)
}

fn resume(world: &World, export: &SessionExport) -> Result<Imap, session::export::ResumeError> {
    let logged_in = LoggedIn { user: "ada@example.org".into(), snapshot: world.snapshot(), final_data: None };
    Imap::resumed(connection(), options(), world.now, NOW_UNIX_S, logged_in, export)
}

#[test]
fn changes_during_a_move_reach_an_idling_client_exactly_once() {
    let mut world = world();
    select(&mut world, "SELECT INBOX");
    world.send(0, b"a IDLE\r\n");
    world.clients[0].received.clear();
    let exported = export(&mut world).unwrap();
    world.deliver("INBOX", &mail("four"));
    world.expunge("INBOX", 2);
    world.edit_flags("INBOX", 1, FlagEdit::Add, &["\\Flagged"]);
    world.clients[0].session = resume(&world, &exported).unwrap();
    world.input(0, Input::Drained);
    check_in(
        &mut world,
        "
        S: * 2 EXPUNGE
        S: * 3 EXISTS
        S: * 3 RECENT
        S: * 1 FETCH (FLAGS (\\Flagged \\Recent))
        ",
    );
    world.send(0, b"DONE\r\n");
    check_in(&mut world, "S: a OK Idle completed");
}

#[test]
fn changes_during_a_move_are_reported_by_a_later_command() {
    let mut world = world();
    select(&mut world, "SELECT INBOX");
    world.expunge("INBOX", 1);
    world.publish();
    let exported = export(&mut world).unwrap();
    world.deliver("INBOX", &mail("four"));
    world.clients[0].session = resume(&world, &exported).unwrap();
    check_in(
        &mut world,
        "
        C: a FETCH 1 (UID RFC822.SIZE)
        S: * 1 FETCH (UID 1 RFC822.SIZE ...)
        S: a OK ...
        C: b NOOP
        S: * 1 EXPUNGE
        S: * 3 EXISTS
        S: * 3 RECENT
        S: b OK ...
        ",
    );
}

#[test]
fn pipelined_commands_run_on_the_new_owner() {
    let mut world = world();
    select(&mut world, "SELECT INBOX");
    world.clients[0].session.handle(world.now, Input::HandoverStarted);
    world.send(0, b"a NOOP\r\nb UID SEARCH ALL\r\nc NO");
    assert!(world.clients[0].received.is_empty(), "no command is begun");
    let export = world.clients[0].session.export(world.now).unwrap();
    world.clients[0].session = resume(&world, &export).unwrap();
    world.send(0, b"OP\r\n");
    check_in(
        &mut world,
        "
        S: a OK ...
        S: * SEARCH 1 2 3
        S: b OK ...
        S: c OK ...
        ",
    );
}

#[test]
fn buffered_commands_run_when_a_move_is_cancelled() {
    let mut world = world();
    world.clients[0].session.handle(world.now, Input::HandoverStarted);
    assert!(!world.clients[0].session.wants_input());
    world.send(0, b"a NOOP\r\n");
    world.input(0, Input::HandoverCancelled);
    check_in(&mut world, "S: a OK ...");
    assert!(world.clients[0].session.wants_input());
}

#[test]
fn a_session_is_not_exported_mid_command() {
    let mut world = world();
    world.send(0, b"a APPEND INBOX {20}\r\n");
    assert!(export(&mut world).is_none(), "a message is on its way");
    assert!(world.clients[0].session.wants_input(), "its end is waited for");
    world.clients[0].received.clear();
    world.send(0, b"From: x\r\n\r\nabcdefgh\r\n");
    assert!(export(&mut world).is_some());
    let mut world = self::world();
    world.send(0, b"a STATUS {5}\r\n");
    assert!(export(&mut world).is_none(), "the client was asked for a literal");
}

#[test]
fn a_mailbox_deleted_during_a_move_ends_the_session() {
    let mut world = world();
    world.create("Other");
    world.publish();
    select(&mut world, "SELECT Other");
    let exported = export(&mut world).unwrap();
    check_in(&mut world, "delete Other");
    world.clients[0].session = resume(&world, &exported).unwrap();
    world.clients[0].received.clear();
    world.input(0, Input::Drained);
    check_in(&mut world, "S: * BYE [UNAVAILABLE] The selected mailbox was deleted or renumbered");
}

#[test]
fn an_expunge_during_a_move_prevents_resuming_outside_idle() {
    let mut world = world();
    select(&mut world, "SELECT INBOX");
    let exported = export(&mut world).unwrap();
    world.expunge("INBOX", 2);
    assert!(resume(&world, &exported).is_err());
}

#[test]
fn an_export_cannot_be_resumed_as_another_user() {
    let mut world = world();
    let exported = export(&mut world).unwrap();
    let logged_in = LoggedIn { user: "eve@example.org".into(), snapshot: world.snapshot(), final_data: None };
    assert!(Imap::resumed(connection(), options(), world.now, NOW_UNIX_S, logged_in, &exported).is_err());
}

#[test]
fn a_large_mailbox_has_a_small_export() {
    let mut world = World::new();
    for _ in 0..5000 {
        world.deliver("INBOX", b"a: b\r\n\r\nx\r\n");
    }
    world.login();
    select(&mut world, "SELECT INBOX");
    assert!(export(&mut world).unwrap().bytes().len() < 200);
}

proptest! {
    #[test]
    fn garbage_is_refused_or_harmless(
        changes in proptest::collection::vec((any::<proptest::sample::Index>(), any::<u8>()), 1..6),
        cut in any::<proptest::sample::Index>(),
        cuts in any::<bool>(),
    ) {
        let mut world = world();
        world.edit_flags("INBOX", 2, FlagEdit::Add, &["$Key", "\\Seen"]);
        world.publish();
        select(&mut world, "SELECT INBOX");
        world.expunge("INBOX", 3);
        world.publish();
        world.send(0, b"x NO");
        let mut bytes = export(&mut world).unwrap().bytes().to_vec();
        for (at, byte) in changes {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        if cuts {
            bytes.truncate(cut.index(bytes.len()));
        }
        if let Ok(session) = SessionExport::read(bytes.into()).and_then(|exported| resume(&world, &exported)) {
            world.clients[0].session = session;
            world.send(0, b"OP\r\ny NOOP\r\nz FETCH 1:* (FLAGS)\r\n");
        }
    }
}

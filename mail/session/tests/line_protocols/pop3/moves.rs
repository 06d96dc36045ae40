//! Moving a POP3 session to another node (L-CN3).

use session::export::SessionExport;
use session::pop3::Pop3;
use session::{Input, LoggedIn, Session};

use super::backend::{World, check, message_of, options};
use crate::driver::connection;

fn export(world: &mut World) -> Option<SessionExport> {
    let snapshot = world.backend.snapshot();
    world.handle(Input::HandoverStarted);
    world.handle(Input::Changed(snapshot));
    world.session.export(world.now)
}

fn can_resume(world: &World, export: &SessionExport) -> bool {
    let logged_in =
        LoggedIn { user: "ada@example.org".to_owned(), snapshot: world.backend.snapshot(), final_data: None };
    Pop3::resumed(world.now, connection(), options(), logged_in, export).is_ok()
}

#[test]
fn deletion_marks_survive_a_move() {
    let mut world = World::rfc().logged_in();
    check(
        &mut world,
        "
        C: DELE 1
        S: +OK Message 1 deleted
        ",
    );
    assert!(world.relocate());
    check(
        &mut world,
        "
        C: STAT
        S: +OK 1 200
        C: RETR 1
        S: -ERR Message is deleted
        C: LIST 2
        S: +OK 2 200
        ",
    );
    assert!(world.relocate());
    world.command("QUIT");
    assert_eq!(world.backend.removed, [3]);
}

#[test]
fn a_move_does_not_add_new_mail_to_the_maildrop() {
    let mut world = World::rfc().logged_in();
    world.backend.messages.insert(9, message_of(80));
    assert!(world.relocate());
    check(
        &mut world,
        "
        C: STAT
        S: +OK 2 320
        ",
    );
}

#[test]
fn a_message_expunged_before_a_move_keeps_its_number_and_size() {
    let mut world = World::rfc().logged_in();
    world.backend.messages.remove(&3);
    assert!(world.relocate());
    check(
        &mut world,
        "
        C: STAT
        S: +OK 2 320
        C: LIST 1
        S: +OK 1 120
        ",
    );
}

#[test]
fn pipelined_commands_run_on_the_new_owner() {
    let mut world = World::rfc().logged_in();
    world.handle(Input::HandoverStarted);
    world.handle(Input::Received(b"STAT\r\nNO"));
    assert_eq!(world.take_output(), "", "no command is begun");
    assert!(world.relocate());
    world.feed(b"OP\r\n");
    assert_eq!(world.take_output(), "+OK 2 320\r\n+OK\r\n");
}

#[test]
fn a_session_is_not_exported_before_login_or_mid_response() {
    let mut world = World::rfc();
    assert!(export(&mut world).is_none());
    let mut world = World::rfc().logged_in();
    world.holds = true;
    world.feed(b"RETR 1\r\n");
    assert!(export(&mut world).is_none());
}

#[test]
fn a_truncated_export_or_a_changed_maildrop_is_refused() {
    let mut world = World::rfc().logged_in();
    let exported = export(&mut world).unwrap();
    assert!(can_resume(&world, &exported));
    for at in 0..exported.bytes().len() {
        let mut bytes = exported.bytes().to_vec();
        bytes.truncate(at);
        assert!(!SessionExport::read(bytes.into()).is_ok_and(|exported| can_resume(&world, &exported)));
        for byte in 0..=255 {
            let mut bytes = exported.bytes().to_vec();
            bytes[at] = byte;
            // A corrupt export may be accepted or refused, but must not cause a panic.
            let _ = SessionExport::read(bytes.into()).map(|exported| can_resume(&world, &exported));
        }
    }
    world.backend.messages.remove(&5);
    assert!(!can_resume(&world, &exported));
}

/// The intermediate owner may have given the maildrop lock to another session.
#[test]
fn a_session_cannot_resume_after_an_intermediate_owner() {
    let mut world = World::rfc().logged_in();
    let exported = export(&mut world).unwrap();
    world.backend.grants += 1;
    assert!(can_resume(&world, &exported));
    world.backend.grants += 1;
    assert!(!can_resume(&world, &exported));
}

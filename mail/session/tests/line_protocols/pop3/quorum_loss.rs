//! Without quorum, POP3 keeps serving the maildrop, marks responses where the syntax allows, and refuses
//! DELE.

use session::pop3::FROZEN;
use session::{Input, Session};

use super::backend::{World, check};

#[test]
fn the_maildrop_is_read_only_without_quorum() {
    let mut world = World::rfc().logged_in();
    world.handle(Input::Frozen);
    assert_eq!(world.command("NOOP"), format!("+OK {FROZEN}\r\n"));
    assert!(world.command("RETR 1").starts_with("+OK ") && !world.command("STAT").contains(FROZEN));
    assert!(world.command("TOP 1 0").starts_with(&format!("+OK {FROZEN}\r\n")));
    assert!(world.command("DELE 1").starts_with("-ERR [SYS/TEMP] "));
    world.handle(Input::Thawed);
    check(&mut world, "C: DELE 1\nS: +OK Message 1 deleted");
}

#[test]
fn quorum_loss_with_queued_output_disconnects_the_client() {
    let mut world = World::rfc().logged_in();
    let now = world.now;
    world.session.handle(now, Input::Received(b"NOOP\r\n"));
    world.handle(Input::Frozen);
    assert_eq!(world.take_output(), "");
    assert!(world.closed.is_some());
}

//! When the site loses quorum, the client gets an alert before any response that may be stale.

use session::imap::{FROZEN, THAWED};
use session::{CloseReason, Input};

use crate::script::{check_in, mail};
use crate::select::select;
use crate::world::World;

fn world() -> World {
    let mut world = World::new();
    world.deliver("INBOX", &mail("one"));
    world.login();
    world
}

fn take_output(world: &mut World) -> String {
    String::from_utf8(std::mem::take(&mut world.clients[0].received)).unwrap()
}

#[test]
fn loss_and_return_of_quorum_are_reported_immediately() {
    let mut world = world();
    select(&mut world, "SELECT INBOX");
    world.clients[0].received.clear();
    world.input(0, Input::Frozen);
    assert_eq!(take_output(&mut world), format!("* OK [ALERT] {FROZEN}\r\n"));
    check_in(
        &mut world,
        "
        C: a FETCH 1 (UID)
        S: * 1 FETCH (UID 1)
        S: a OK ...
        ",
    );
    world.input(0, Input::Thawed);
    assert_eq!(take_output(&mut world), format!("* OK {THAWED}\r\n"));
}

#[test]
fn an_idling_client_gets_the_alert_and_keeps_idling() {
    let mut world = world();
    select(&mut world, "SELECT INBOX");
    world.send(0, b"a IDLE\r\n");
    world.clients[0].received.clear();
    world.input(0, Input::Frozen);
    world.send(0, b"DONE\r\n");
    let received = take_output(&mut world);
    assert!(received.starts_with(&format!("* OK [ALERT] {FROZEN}\r\na OK ")), "{received}");
}

#[test]
fn the_alert_precedes_queued_responses() {
    let mut world = world();
    world.clients[0].received.clear();
    let now = world.now;
    let session = &mut world.clients[0].session;
    session::Session::handle(session, now, Input::Received(b"a NOOP\r\n"));
    world.input(0, Input::Frozen);
    let received = take_output(&mut world);
    assert!(received.starts_with(&format!("* OK [ALERT] {FROZEN}\r\na OK ")), "{received}");
}

#[test]
fn quorum_loss_mid_response_disconnects_the_client() {
    let mut world = World::new();
    let mut long = mail("long");
    long.resize(2_000_000, b'x');
    world.deliver("INBOX", &long);
    world.login();
    select(&mut world, "SELECT INBOX");
    world.clients[0].received.clear();
    world.slow = true;
    world.send(0, b"a FETCH 1 (BODY.PEEK[])\r\n");
    let before = world.clients[0].received.len();
    assert!(before > 0 && before < 2_000_000);
    world.input(0, Input::Frozen);
    assert_eq!(world.clients[0].received.len(), before, "nothing more comes");
    assert!(matches!(world.clients[0].closed, Some(CloseReason::Kicked(_))), "{:?}", world.clients[0].closed);
}

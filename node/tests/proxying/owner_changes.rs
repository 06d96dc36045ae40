//! Proxied sessions whose owner dies, stops or changes, and unauthenticated connections to the peer listener.

use std::sync::{Arc, mpsc};

use model::ownership::OwnerNode;

use crate::world::{ADA, BOB, EVE, TIMEOUT, eventually, message, world};

#[test]
fn clients_of_a_dead_owner_get_bye_or_are_disconnected() {
    let world = world();
    let mut idle = world.edge.imap(ADA);
    idle.command("a SELECT INBOX", "a OK ");
    idle.command("b IDLE", "+ ");
    let mut pop3 = world.edge.pop3(ADA);
    pop3.read_reply("+OK Maildrop");
    let mut unharmed = world.edge.imap(BOB);
    drop(world.two);
    idle.read_reply("* BYE [UNAVAILABLE]");
    assert!(idle.read_rest().is_empty());
    assert!(pop3.read_rest().is_empty());
    unharmed.command("a NOOP", "a OK ");
}

#[test]
fn no_bye_is_appended_to_a_truncated_response() {
    let world = world();
    let mut client = world.edge.imap(ADA);
    let text = message("long", 5_000_000);
    client.send(format!("a APPEND INBOX {{{}+}}\r\n{text}\r\n", text.len()).as_bytes());
    client.read_reply("a OK ");
    client.command("b SELECT INBOX", "b OK ");
    client.send_line("c FETCH 1 BODY.PEEK[]");
    client.read_reply("* 1 FETCH (");

    let sessions = Arc::clone(&world.two.running().services.sessions);
    drop(world.two);
    eventually("the end of the session at its owner", || sessions.list().is_empty());

    let rest = client.read_rest();
    let tail = String::from_utf8_lossy(&rest[rest.len().saturating_sub(200)..]).into_owned();
    assert!(rest.len() < text.len(), "the message was cut off");
    assert!(!tail.contains("BYE"), "{tail}");
}

#[test]
fn sessions_resume_at_the_next_owner_or_end_if_there_is_none() {
    let world = world();
    let mut proxied = world.edge.imap(ADA);
    let mut local = world.edge.imap(EVE);
    let mut unharmed = world.edge.imap(BOB);
    world.edge.owners.set(ADA, OwnerNode::Unowned);
    proxied.read_reply("* BYE [UNAVAILABLE] Account has moved");
    assert!(proxied.read_rest().is_empty());
    world.edge.owners.set(EVE, OwnerNode::Node(2));
    eventually("a session that goes on at the next owner", || {
        world.two.live().iter().any(|who| who.user.as_deref() == Some(EVE))
    });
    local.command("a NOOP", "a OK ");
    unharmed.command("a NOOP", "a OK ");
    // The owner can learn of the change before the edge node does.
    world.three.owners.set(BOB, OwnerNode::Unowned);
    unharmed.read_reply("* BYE [UNAVAILABLE] Account has moved");
}

#[test]
fn a_session_gets_bye_if_its_account_moves_during_proxy_setup() {
    let world = world();
    let mut bystander = world.edge.imap(BOB);
    bystander.command("a NOOP", "a OK ");

    let edge = Arc::clone(&world.edge.owners);
    world.two.owners.on_next_lookup(ADA, move || {
        // The edge node must scan its sessions before this one is registered as Ada's. The scan looks Bob up.
        let (scanning, scanned) = mpsc::channel();
        edge.on_next_lookup(BOB, move || scanning.send(()).unwrap());
        edge.set(ADA, OwnerNode::Unowned);
        scanned.recv_timeout(TIMEOUT).unwrap();
    });
    world.edge.imap(ADA).read_reply("* BYE [UNAVAILABLE] Account has moved");
}

#[test]
fn logins_wait_until_a_dead_owner_is_replaced() {
    let world = world();
    drop(world.two);

    let mut client = std::thread::scope(|scope| {
        let login = scope.spawn(|| world.edge.imap(ADA));
        world.edge.wait_for_unreachable_owner();

        world.edge.owners.set(ADA, OwnerNode::Unowned);
        eventually("a login that waits for an owner", || world.edge.owners.was_requested(ADA));

        world.edge.owners.set(ADA, OwnerNode::Local);
        login.join().unwrap()
    });
    client.command("a SELECT INBOX", "a OK ");
    assert_eq!(world.edge.live()[0].via, None);
}

#[test]
fn a_stopping_node_sends_bye_to_proxied_sessions() {
    let mut world = world();
    let mut of_two = world.edge.imap(ADA);
    let mut of_three = world.edge.imap(BOB);
    world.two.stop();
    of_two.read_reply("* BYE [UNAVAILABLE] Server is going down");
    of_three.command("a NOOP", "a OK ");
    world.edge.stop();
    of_three.read_reply("* BYE [UNAVAILABLE] Server is going down");
    eventually("an empty house", || world.three.live().is_empty());
}

#[test]
fn unauthenticated_peer_connections_are_refused_and_counted() {
    let world = world();
    let mut stranger = crate::world::connect(world.two.address("peer"));
    stranger.send(b"EHLO garbage\r\n\0\xff\xfe");
    let _ = stranger.read_rest();
    eventually("a refusal", || world.two.has_metric("roost_peers_refused_total 1"));
    let mut client = world.edge.imap(ADA);
    client.command("a NOOP", "a OK ");
}

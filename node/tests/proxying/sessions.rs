//! Sessions that an edge node proxies to the account's owner. They behave like direct connections (L-CN1,
//! L-CN2).

use std::io::ErrorKind;
use std::net::TcpListener;

use model::ownership::OwnerNode;
use roost::cluster::sessions::ProxyLink;

use crate::world::{ADA, BOB, EVE, InProcessNode, SharedFixtures, eventually, message, world};

#[test]
fn proxied_imap_handles_large_messages_and_idle() {
    let world = world();
    let mut client = world.edge.imap(ADA);
    let text = message("long", 5_000_000);
    client.send_line(&format!("a APPEND INBOX {{{}}}", text.len()));
    client.read_reply("+ ");
    client.send(text.as_bytes());
    client.send_line("");
    client.read_reply("a OK [APPENDUID ");
    client.command("b SELECT INBOX", "b OK ");
    let fetched = client.command("c FETCH 1 BODY.PEEK[]", "c OK ");
    assert!(fetched.contains(&text), "{} octets came", fetched.len());
    // The message is stored in the owner's mail tree.
    assert!(world.two.imap(ADA).command("b STATUS INBOX (MESSAGES)", "b OK ").contains("MESSAGES 1"));
    client.command("d IDLE", "+ ");
    let mut other = world.edge.imap(ADA);
    let short = message("short", 100);
    other.send(format!("a APPEND INBOX {{{}+}}\r\n{short}\r\n", short.len()).as_bytes());
    other.read_reply("a OK ");
    client.read_reply("* 2 EXISTS");
    client.command("DONE", "d OK ");
    client.command("e LOGOUT", "e OK ");
    assert!(client.read_rest().is_empty());
}

#[test]
fn a_pipeline_behind_a_login_reaches_the_owner() {
    let world = world();
    let mut client = world.edge.client("imap");
    client.send(format!("a LOGIN {ADA} secret\r\nb SELECT INBOX\r\nc NOOP\r\nd LOGOUT\r\n").as_bytes());
    client.read_reply("a OK [CAPABILITY");
    client.read_reply("b OK [READ-WRITE]");
    client.read_reply("c OK");
    client.read_reply("* BYE");
    client.read_reply("d OK");
    let mut client = world.edge.client("imap");
    client.send_line("a AUTHENTICATE PLAIN AGFkYUBleGFtcGxlLm9yZwBzZWNyZXQ=");
    client.read_reply("a OK [CAPABILITY");
    let mut client = world.edge.client("pop3");
    client.send(format!("USER {ADA}\r\nPASS secret\r\nSTAT\r\nQUIT\r\n").as_bytes());
    assert!(String::from_utf8(client.read_rest()).unwrap().contains("+OK 0 0\r\n+OK Bye\r\n"));
}

#[test]
fn the_pop3_lock_applies_to_clients_on_every_node() {
    let world = world();
    let mut first = world.edge.pop3(ADA);
    first.read_reply("+OK Maildrop has 0 messages");
    world.two.pop3(ADA).read_reply("-ERR [IN-USE]");
    let mut second = world.edge.pop3(ADA);
    second.read_reply("-ERR [IN-USE]");
    assert!(second.read_rest().is_empty());
    first.command("QUIT", "+OK");
    eventually("the lock's end", || {
        let mut again = world.edge.pop3(ADA);
        again.send_line("QUIT");
        String::from_utf8(again.read_rest()).unwrap().contains("+OK Maildrop")
    });
}

#[test]
fn a_pop3_client_that_hangs_up_can_log_in_again_at_once() {
    let world = world();
    for _ in 0..20 {
        let mut first = world.edge.pop3(ADA);
        first.read_reply("+OK Maildrop");
        // The new login reaches the owner before the end of the proxied connection does.
        let mut second = world.two.pop3(ADA);
        drop(first);
        second.read_reply("+OK Maildrop");
    }
}

#[test]
fn both_nodes_list_a_proxied_session_once_and_either_can_kick_it() {
    let world = world();
    let mut client = world.edge.imap(ADA);
    client.command("a SELECT INBOX", "a OK ");
    let at_edge = world.edge.live();
    let [edge] = &at_edge[..] else { panic!("{at_edge:?}") };
    assert_eq!((edge.user.as_deref(), &edge.via), (Some(ADA), &Some(ProxyLink::To { node: 2 })));
    let at_owner = world.two.live();
    let [owner] = &at_owner[..] else { panic!("{at_owner:?}") };
    assert_eq!(owner.mailbox.as_deref(), Some("INBOX"));
    assert_eq!(owner.via, Some(ProxyLink::From { node: 1, session: edge.session.clone() }));
    assert!(world.edge.has_metric("roost_forwarded_sessions{protocol=\"imap\",direction=\"to\"} 1"));
    assert!(world.two.has_metric("roost_forwarded_sessions{protocol=\"imap\",direction=\"from\"} 1"));
    world.edge.node.as_ref().unwrap().running.services.sessions.kick(ADA, "ended by a test");
    client.read_reply("* BYE [UNAVAILABLE]");
    assert!(client.read_rest().is_empty());
    eventually("an empty house", || world.edge.live().is_empty() && world.two.live().is_empty());
    let mut client = world.edge.imap(ADA);
    world.two.node.as_ref().unwrap().running.services.sessions.kick(ADA, "ended by a test");
    client.read_reply("* BYE [UNAVAILABLE] ended by a test");
    assert!(client.read_rest().is_empty());
    eventually("nothing carried", || {
        world.edge.has_metric("roost_forwarded_sessions{protocol=\"imap\",direction=\"to\"} 0")
    });
}

#[test]
fn a_locally_owned_account_is_not_proxied() {
    let world = world();
    let mut client = world.edge.imap(EVE);
    client.command("a SELECT INBOX", "a OK ");
    assert_eq!(world.edge.live()[0].via, None);
    assert!(!world.edge.has_metric("roost_forwarded_sessions{"));
}

#[test]
fn a_wrong_password_never_leaves_the_edge() {
    // The test takes the owner's place, so it sees a call of any kind.
    let owner = TcpListener::bind("127.0.0.1:0").unwrap();
    owner.set_nonblocking(true).unwrap();
    let site = SharedFixtures::new();
    let edge = InProcessNode::start(&site, 1, &[(2, owner.local_addr().unwrap())]);
    edge.owners.set(ADA, OwnerNode::Node(2));

    let mut client = edge.client("imap");
    client.command(&format!("a LOGIN {ADA} wrong"), "a NO [AUTHENTICATIONFAILED]");
    assert_eq!(owner.accept().unwrap_err().kind(), ErrorKind::WouldBlock);

    client.send_line(&format!("b LOGIN {ADA} secret"));
    eventually("the call for the right password", || owner.accept().is_ok());
}

#[test]
fn a_login_is_proxied_after_a_wrong_password() {
    let world = world();
    let mut client = world.edge.client("imap");
    client.command(&format!("a LOGIN {ADA} wrong"), "a NO [AUTHENTICATIONFAILED]");
    client.command(&format!("b LOGIN {ADA} secret"), "b OK ");
}

#[test]
fn the_owner_hides_the_capabilities_that_the_front_end_hides() {
    let site = SharedFixtures::new();
    let owner = InProcessNode::start(&site, 2, &[]);
    let front = InProcessNode::start_with(&site, 1, &[(2, owner.address("peer"))], |config| {
        config.quirks.hidden_capabilities = vec!["QRESYNC".to_owned()];
    });
    front.owners.set(ADA, OwnerNode::Node(2));

    let commands = "a CAPABILITY\r\nb ENABLE QRESYNC";
    assert!(!front.imap(ADA).command(commands, "b OK").contains("QRESYNC"));
    assert!(owner.imap(ADA).command(commands, "b OK").contains("QRESYNC"));
}

#[test]
#[ignore = "qualify: proxies 40 MB"]
fn a_stalled_reader_blocks_no_other_client_and_loses_no_data() {
    let world = world();
    let mut slow = world.edge.imap(ADA);
    let text = message("long", 5_000_000);
    slow.send(format!("a APPEND INBOX {{{}+}}\r\n{text}\r\n", text.len()).as_bytes());
    slow.read_reply("a OK ");
    slow.command("b SELECT INBOX", "b OK ");
    for number in 0..8 {
        slow.send_line(&format!("f{number} FETCH 1 BODY.PEEK[]"));
    }

    // The reader has stalled when its input no longer grows, while a whole message reaches another client.
    let mut other = world.edge.imap(ADA);
    other.command("a SELECT INBOX", "a OK ");
    let mut unread = vec![0; 8 * text.len()];
    eventually("a stalled reader", || {
        let before = slow.stream.peek(&mut unread).unwrap();
        other.command("b FETCH 1 BODY.PEEK[]", "b OK ");
        slow.stream.peek(&mut unread).unwrap() == before
    });

    for _ in 0..20 {
        world.edge.imap(ADA).command("a LOGOUT", "a OK ");
        world.edge.imap(BOB).command("a LOGOUT", "a OK ");
    }
    let mut octets = 0;
    for number in 0..8 {
        octets += slow.read_reply(&format!("f{number} OK ")).len();
    }
    assert!(octets > 8 * text.len());
}

#[test]
fn the_edge_retries_elsewhere_after_a_not_owner_reply() {
    let world = world();
    // Node 2 has the newer ownership version. Node 1 learns it only after contacting node 2.
    world.two.owners.set_at(ADA, OwnerNode::Node(3), 100);
    let owners = std::sync::Arc::clone(&world.edge.owners);
    world.two.owners.on_next_lookup(ADA, move || owners.set_at(ADA, OwnerNode::Node(3), 100));
    let mut client = world.edge.imap(ADA);
    client.command("a SELECT INBOX", "a OK ");
    assert_eq!(world.three.live().len(), 1);
    assert!(world.edge.has_metric("roost_router_retries_total{kind=\"not_owner\"} 1"));
}

#[test]
fn a_login_fails_temporarily_if_nodes_keep_disagreeing_on_the_owner() {
    let world = world();
    world.two.owners.set_at(ADA, OwnerNode::Node(3), 1);
    let mut client = world.edge.client("imap");
    client.send_line(&format!("a LOGIN {ADA} secret"));
    client.read_reply("a NO [UNAVAILABLE] ");
    client.send_line(&format!("b LOGIN {EVE} secret"));
    client.read_reply("b OK ");
    let mut client = world.edge.pop3(ADA);
    client.read_reply("-ERR [SYS/TEMP]");
}

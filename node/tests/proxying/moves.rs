//! Moving an account to another node while it is in use. The move is invisible to clients (L-CN3).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use crate::site::{Site, send, site};
use crate::world::{ADA, Client, eventually, message};

/// Counts the rounds of requests that the client of each node has completed.
#[derive(Default)]
struct Rounds([AtomicUsize; 3]);

impl Rounds {
    fn at(&self, node: u8) -> &AtomicUsize {
        &self.0[usize::from(node) - 1]
    }

    /// Waits until the clients of these nodes have each begun and completed another round.
    fn wait_for_next(&self, nodes: &[u8]) {
        for node in nodes {
            let completed = || self.at(*node).load(Ordering::Relaxed);
            let in_progress = completed() + 1;
            eventually("a round at the new owner", || completed() > in_progress);
        }
    }
}

fn idle(mut client: Client) -> Client {
    client.command("a SELECT INBOX", "a OK ");
    client.command("b IDLE", "+ ");
    client
}

fn deliver_and_expect_exists(site: &Site, client: &mut Client, at: u8, count: usize) {
    let reply = site.deliver(at, ADA, &message(&format!("number {count}"), 100));
    assert!(reply.starts_with("250 "), "{reply}");
    let output = client.read_reply(&format!("* {count} EXISTS"));
    assert_eq!(output.matches("EXISTS").count(), 1, "told once, and of nothing else: {output}");
}

#[test]
fn idle_clients_survive_a_move_whichever_node_they_are_connected_to() {
    let site = site();
    site.assign(ADA, 2);
    let mut at_edge = idle(site.node(1).imap(ADA));
    let mut at_old = idle(site.node(2).imap(ADA));
    let mut at_new = idle(site.node(3).imap(ADA));
    site.relocate(ADA, 3);
    site.wait_for_sessions(ADA, 3, 3);
    for client in [&mut at_edge, &mut at_old, &mut at_new] {
        client.stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    }
    let reply = site.deliver(1, ADA, &message("after", 100));
    assert!(reply.starts_with("250 "), "{reply}");
    for client in [&mut at_edge, &mut at_old, &mut at_new] {
        client.read_reply("* 1 EXISTS");
        client.command("DONE", "b OK ");
        assert!(client.command("c FETCH 1 (BODY.PEEK[])", "c OK ").contains("Subject: after"));
        client.command("d STORE 1 +FLAGS (\\Flagged)", "d OK ");
        client.command("e LOGOUT", "e OK ");
    }
}

#[test]
fn a_session_follows_its_account_through_repeated_moves() {
    let site = site();
    site.assign(ADA, 1);
    let mut client = idle(site.node(2).imap(ADA));
    let mut count = 0;
    for to in [2, 3, 1, 2, 1, 3] {
        site.relocate(ADA, to);
        site.wait_for_sessions(ADA, to, 1);
        for at in [1, 3] {
            count += 1;
            deliver_and_expect_exists(&site, &mut client, at, count);
        }
    }
    client.command("DONE", "b OK ");
    client.command("c LOGOUT", "c OK ");
    assert!(client.read_rest().is_empty());
}

#[test]
fn a_managesieve_session_follows_its_account() {
    let site = site();
    site.assign(ADA, 1);
    let mut client = site.node(2).client("managesieve");
    client.read_reply("OK ");
    client.command("AUTHENTICATE \"PLAIN\" \"AGFkYUBleGFtcGxlLm9yZwBzZWNyZXQ=\"", "OK \"Logged in\"");
    for to in [3, 2, 1] {
        client.command(&format!("PUTSCRIPT \"to-{to}\" {{5+}}\r\nkeep;"), "OK \"Script stored\"");
        site.relocate(ADA, to);
        site.wait_for_sessions(ADA, to, 1);
    }
    let listed = client.command("LISTSCRIPTS", "OK ");
    assert!(listed.starts_with("\"to-1\"\r\n\"to-2\"\r\n\"to-3\"\r\nOK "), "{listed}");
}

#[test]
fn commands_that_are_sent_during_moves_are_answered_once_and_in_order() {
    let site = Arc::new(site());
    site.assign(ADA, 1);
    for _ in 0..3 {
        site.deliver(1, ADA, &message("x", 100));
    }
    let stop = Arc::new(AtomicBool::new(false));
    let rounds = Arc::new(Rounds::default());
    let clients = [1, 2].map(|at| {
        let rounds = Arc::clone(&rounds);
        let (stop, mut client) = (Arc::clone(&stop), site.node(at).imap(ADA));
        std::thread::spawn(move || {
            client.command("a SELECT INBOX", "a OK ");
            let mut number = 0;
            while !stop.load(Ordering::Relaxed) {
                let first = number;
                let mut text = String::new();
                for _ in 0..5 {
                    let sign = if number % 2 == 0 { '+' } else { '-' };
                    text +=
                        &format!("t{number} UID STORE {} {sign}FLAGS.SILENT ($K{at})\r\n", number % 3 + 1);
                    number += 1;
                }
                client.send(text.as_bytes());
                for tag in first..number {
                    let output = client.read_reply(&format!("t{tag} OK "));
                    assert_eq!(output.lines().filter(|line| line.starts_with('t')).count(), 1, "{output}");
                }
                rounds.at(at).fetch_add(1, Ordering::Relaxed);
            }
            client.command("z LOGOUT", "z OK ");
            number
        })
    });
    for to in [2, 3, 1, 3, 2, 1, 2, 3] {
        site.relocate(ADA, to);
        rounds.wait_for_next(&[1, 2]);
    }
    // These moves start while the sessions are still resuming from the one before.
    for to in [1, 2].repeat(5) {
        site.relocate(ADA, to);
    }
    stop.store(true, Ordering::Relaxed);
    for client in clients {
        assert!(client.join().unwrap() > 0);
    }
}

#[test]
fn deliveries_during_moves_are_all_stored_and_none_twice() {
    let site = Arc::new(site());
    site.assign(ADA, 1);
    let stop = Arc::new(AtomicBool::new(false));
    let rounds = Arc::new(Rounds::default());
    let mtas = [1u8, 2, 3].map(|at| {
        let rounds = Arc::clone(&rounds);
        let (stop, mut mta) = (Arc::clone(&stop), site.node(at).client("lmtp"));
        std::thread::spawn(move || {
            mta.read_reply("220 ");
            mta.command("LHLO mta", "250 ");
            let mut sent = Vec::new();
            while !stop.load(Ordering::Relaxed) || sent.len() < 3 {
                let token = format!("token-{at}-{}", sent.len());
                let reply = send(&mut mta, ADA, &message(&token, 200));
                assert!(reply.starts_with("250 "), "{token}: {reply}");
                sent.push(token);
                rounds.at(at).fetch_add(1, Ordering::Relaxed);
            }
            sent
        })
    });
    for to in [2, 3, 1, 3, 2, 1] {
        site.relocate(ADA, to);
        rounds.wait_for_next(&[1, 2, 3]);
    }
    stop.store(true, Ordering::Relaxed);
    let sent: Vec<String> = mtas.into_iter().flat_map(|mta| mta.join().unwrap()).collect();
    let mut client = site.node(2).imap(ADA);
    client.command("a SELECT INBOX", "a OK ");
    let found = client.command("b FETCH 1:* BODY.PEEK[HEADER.FIELDS (SUBJECT)]", "b OK ");
    for token in &sent {
        assert_eq!(found.matches(&format!("Subject: {token}\r\n")).count(), 1, "{token}");
    }
    assert_eq!(found.matches("Subject: ").count(), sent.len());
    assert!(sent.len() > 6, "{} deliveries", sent.len());
}

#[test]
fn a_pop3_session_keeps_its_deletion_marks_and_lock_across_a_move() {
    let site = site();
    site.assign(ADA, 1);
    for subject in ["one", "two"] {
        site.deliver(1, ADA, &message(subject, 100));
    }
    let mut client = site.node(2).pop3(ADA);
    client.read_reply("+OK Maildrop has 2 messages");
    client.command("DELE 1", "+OK");
    site.relocate(ADA, 3);
    site.wait_for_sessions(ADA, 3, 1);
    site.node(1).pop3(ADA).read_reply("-ERR [IN-USE]");
    client.command("STAT", "+OK 1 ");
    client.command("RETR 1", "-ERR");
    client.command("QUIT", "+OK");
    let mut after = site.node(1).imap(ADA);
    after.command("a SELECT INBOX", "a OK ");
    let found = after.command("b FETCH 1:* BODY.PEEK[HEADER.FIELDS (SUBJECT)]", "b OK ");
    assert!(found.contains("two") && !found.contains("one"), "{found}");
}

#[test]
fn a_move_disconnects_a_client_in_mid_append_and_stores_none_of_its_messages() {
    let site = site();
    site.assign(ADA, 1);
    let mut half = site.node(2).imap(ADA);
    // A MULTIAPPEND of two messages, of which only the first is complete.
    half.send(b"a APPEND INBOX {9+}\r\nFrom: w\r\n {100}\r\n");
    half.read_reply("+ ");
    half.send(b"From: x\r\n");
    let mut whole = idle(site.node(2).imap(ADA));
    site.relocate(ADA, 3);
    let rest = String::from_utf8(half.read_rest()).unwrap();
    assert!(rest.starts_with("* BYE [UNAVAILABLE]") && !rest.contains("a OK"), "{rest}");
    deliver_and_expect_exists(&site, &mut whole, 1, 1);
}

#[test]
#[ignore = "qualify: moves megabytes while it waits for a timeout"]
fn a_slow_client_cancels_a_move_and_all_sessions_continue() {
    // The owner keeps an account that it cannot release within 2 s.
    let site = site();
    site.assign(ADA, 1);
    let mut quick = idle(site.node(2).imap(ADA));
    let mut slow = site.node(1).imap(ADA);
    let text = message("long", 5_000_000);
    slow.send(format!("a APPEND INBOX {{{}+}}\r\n{text}\r\n", text.len()).as_bytes());
    slow.read_reply("a OK ");
    slow.command("b SELECT INBOX", "b OK ");
    quick.read_reply("* 1 EXISTS");
    for number in 0..8 {
        slow.send_line(&format!("f{number} FETCH 1 BODY.PEEK[]"));
    }
    site.drain(ADA, 3);
    site.wait_for_cancelled_move(ADA, 1);
    for number in 0..8 {
        assert!(slow.read_reply(&format!("f{number} OK ")).len() > text.len());
    }
    deliver_and_expect_exists(&site, &mut quick, 3, 2);
    // The next attempt to move the account succeeds.
    site.relocate(ADA, 3);
    deliver_and_expect_exists(&site, &mut quick, 2, 3);
    assert!(slow.command("g NOOP", "g OK ").contains("* 3 EXISTS"));
}

#[test]
fn the_median_planned_move_takes_less_than_2500_ms() {
    // The time limit is rule J7.
    let site = site();
    site.assign(ADA, 1);
    let mut client = idle(site.node(2).imap(ADA));
    let mut took: Vec<Duration> = Vec::new();
    for round in 0..20u8 {
        took.push(site.relocate(ADA, round % 3 + 1));
    }
    took.sort();
    println!("moves: median {:?}, slowest {:?}", took[took.len() / 2], took[took.len() - 1]);
    testkit::time_limit("planned move, median", took[took.len() / 2], Duration::from_millis(2500));
    deliver_and_expect_exists(&site, &mut client, 3, 1);
}

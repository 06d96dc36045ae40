//! Graceful shutdown and rolling restarts of a site's nodes while mail arrives.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::site::{site, site_with};
use crate::world::{ADA, BOB, EVE, account, eventually, message};

#[test]
fn a_stopping_node_hands_its_accounts_over_and_clients_on_other_nodes_continue() {
    let mut site = site();
    site.assign(ADA, 2);
    let mut at_one = site.node(1).imap(ADA);
    at_one.command("a SELECT INBOX", "a OK ");
    at_one.command("b IDLE", "+ ");
    let mut at_two = site.node(2).imap(ADA);
    let took = site.stop(2);
    testkit::time_limit("stopping a node that owns accounts", took, Duration::from_secs(14));
    at_two.read_reply("* BYE [UNAVAILABLE] Server is going down");
    let reply = site.deliver(3, ADA, &message("after", 100));
    assert!(reply.starts_with("250 "), "{reply}");
    at_one.read_reply("* 1 EXISTS");
    at_one.command("DONE", "b OK ");
}

#[test]
fn the_last_node_stops_promptly_without_a_majority() {
    let mut site = site();
    site.assign(ADA, 1);
    let reply = site.deliver(1, ADA, &message("before", 100));
    assert!(reply.starts_with("250 "), "{reply}");
    site.kill(2);
    site.kill(3);
    let took = site.stop(1);
    testkit::time_limit("stopping the last node", took, Duration::from_secs(8));
}

/// This happens when all nodes of a site are stopped together.
#[test]
fn a_node_that_loses_the_majority_during_its_handovers_does_not_wait_for_each_one() {
    let users: Vec<_> = (0..16).map(|number| format!("user{number}@example.org")).collect();
    let mut site = site_with(|config| {
        config.limits.drain_timeout = Duration::from_secs(600);
        let lines: Vec<_> = users.iter().map(|user| format!("{user}:{{PLAIN}}secret\n")).collect();
        std::fs::write(config.node.state_dir.with_file_name("users"), lines.concat()).unwrap();
    });
    let mut clients = Vec::new();
    for user in &users {
        site.assign(user, 1);
        let (idle, mut busy) = (site.node(2).imap(user), site.node(2).imap(user));
        // An unfinished command delays the handover, so that the other nodes are gone before it commits.
        busy.command("a APPEND INBOX {100}", "+ ");
        clients.push((idle, busy));
    }
    let services = Arc::clone(&site.node(1).running().services);
    let stopping = site.begin_stop(1);
    eventually("the handovers", || {
        stopping.is_finished()
            || users.iter().all(|user| services.router.departures.is_leaving(account(user).bucket()))
    });
    site.kill(3);
    site.kill(2);
    eventually("the end of the stop", || stopping.is_finished());
    stopping.join().unwrap();
}

/// The outcome of one delivery attempt.
enum LmtpAttempt {
    Stored,
    /// The node replied 421 or the connection failed. An MTA would retry.
    NotNow,
    Refused(String),
}

fn read_line(stream: &mut TcpStream) -> Option<String> {
    let (mut line, mut byte) = (Vec::new(), [0]);
    while !line.ends_with(b"\r\n") {
        if stream.read(&mut byte).ok()? == 0 {
            return None;
        }
        line.push(byte[0]);
    }
    Some(String::from_utf8_lossy(&line).into_owned())
}

fn send(address: SocketAddr, user: &str, text: &str) -> LmtpAttempt {
    let Ok(mut stream) = TcpStream::connect(address) else { return LmtpAttempt::NotNow };
    stream.set_read_timeout(Some(Duration::from_secs(40))).unwrap();
    let said = [
        String::new(),
        "LHLO mta\r\n".into(),
        "MAIL FROM:<x@example.org>\r\n".into(),
        format!("RCPT TO:<{user}>\r\n"),
        "DATA\r\n".into(),
        format!("{text}.\r\n"),
    ];
    for (step, words) in said.iter().enumerate() {
        if stream.write_all(words.as_bytes()).is_err() {
            return LmtpAttempt::NotNow;
        }
        loop {
            let Some(reply) = read_line(&mut stream) else { return LmtpAttempt::NotNow };
            match &reply[..1] {
                _ if reply.starts_with("421") => return LmtpAttempt::NotNow,
                "4" | "5" => return LmtpAttempt::Refused(format!("step {step}: {reply}")),
                _ if reply[3..].starts_with('-') => {}
                _ => break,
            }
        }
    }
    LmtpAttempt::Stored
}

#[test]
fn a_rolling_restart_under_load_neither_fails_nor_duplicates_a_delivery() {
    let mut site = site();
    let users = [ADA, BOB, EVE];
    for (user, id) in users.into_iter().zip(1..) {
        site.assign(user, id);
    }
    let addresses = [1u8, 2, 3].map(|id| site.node(id).address("lmtp"));
    let up = Arc::new(Mutex::new(BTreeSet::from([0usize, 1, 2])));
    let stop = Arc::new(AtomicBool::new(false));
    let mtas = users.map(|user| {
        let (up, stop) = (Arc::clone(&up), Arc::clone(&stop));
        std::thread::spawn(move || {
            let (mut sent, mut turn) = (Vec::new(), 0);
            while !stop.load(Ordering::Relaxed) || sent.len() < 4 {
                let token = format!("{user}-{}", sent.len());
                let text = format!(
                    "Received: from a by b id {token}; Mon, 1 Jan 2024 00:00:00 +0000\r\n{}",
                    message(&token, 200)
                );
                loop {
                    turn += 1;
                    let nodes: Vec<usize> = up.lock().iter().copied().collect();
                    match send(addresses[nodes[turn % nodes.len()]], user, &text) {
                        LmtpAttempt::Stored => break,
                        LmtpAttempt::NotNow => std::thread::sleep(Duration::from_millis(20)),
                        LmtpAttempt::Refused(why) => panic!("{token}: {why}"),
                    }
                }
                sent.push(token);
            }
            sent
        })
    });
    let mut idle = site.node(1).imap(BOB);
    idle.command("a SELECT INBOX", "a OK ");
    idle.command("b IDLE", "+ ");
    for id in [2u8, 3, 1] {
        if id == 1 {
            // The clients of a node that stops are its own; those of others stay.
            idle.command("DONE", "b OK ");
            idle.command("c LOGOUT", "c OK ");
        }
        up.lock().remove(&usize::from(id - 1));
        let took = site.stop(id);
        testkit::time_limit("stopping a node under load", took, Duration::from_secs(20));
        site.start(id);
        up.lock().insert(usize::from(id - 1));
        eventually("a node that takes part again", || site.node(id).running().ready().is_ok());
    }
    stop.store(true, Ordering::Relaxed);
    for (user, mta) in users.into_iter().zip(mtas) {
        let sent: Vec<String> = mta.join().unwrap();
        let mut client = site.node(2).imap(user);
        client.command("a SELECT INBOX", "a OK ");
        let found = client.command("b FETCH 1:* BODY.PEEK[HEADER.FIELDS (SUBJECT)]", "b OK ");
        for token in &sent {
            assert_eq!(found.matches(&format!("Subject: {token}\r\n")).count(), 1, "{token}");
        }
        assert!(sent.len() > 3, "{} deliveries to {user}", sent.len());
    }
}

//! A site that has lost its Raft majority. Existing sessions get an alert and can still read, but cannot make
//! changes.

use std::time::{Duration, Instant};

use locking::QuorumStatus;

use crate::site::{Site, send, site_with};
use crate::world::{ADA, BOB, Client, EVE, account, eventually, message};

const READ_ONLY_ALERT: &str = "* OK [ALERT] Read-only for now";
const WRITABLE_NOTICE: &str = "* OK Read-only no more";
/// Deliveries and logins wait for an owner before they are refused.
const REFUSED_WITHIN: Duration = Duration::from_secs(40);

fn site_with_read_limit(longest: Duration) -> Site {
    let site = site_with(|config| config.cluster.frozen_read_max = longest);
    for user in [ADA, EVE] {
        site.assign(user, 1);
        for subject in ["one", "two"] {
            let reply = site.deliver(1, user, &message(subject, 100));
            assert!(reply.starts_with("250 "), "{reply}");
        }
    }
    site
}

fn selected(site: &Site) -> Client {
    let mut client = site.node(1).imap(ADA);
    client.command("a SELECT INBOX", "a OK ");
    client
}

fn idle(site: &Site) -> Client {
    let mut client = selected(site);
    client.command("b IDLE", "+ ");
    client
}

fn pop3(site: &Site) -> Client {
    let mut client = site.node(1).pop3(EVE);
    client.read_reply("+OK Maildrop has 2 messages");
    client
}

/// Stops nodes 2 and 3 cleanly, so that they can be restarted.
///
/// Node 3 stops only after node 1 has renewed its lease without node 2. During a leader change a lease can
/// expire although a majority exists, and that would end the sessions.
fn lose_the_majority(site: &mut Site) {
    site.stop(2);
    let left = || site.node(1).running().locking.status().lease_remaining;
    let mut least = left();
    eventually("a lease that is renewed again", || {
        let now = left();
        least = least.min(now);
        now > least
    });
    let took = site.stop(3);
    testkit::time_limit("stopping a node of the last majority", took, Duration::from_secs(8));
}

/// Checks that reads succeed and that every change is refused.
fn assert_read_only(client: &mut Client) {
    let message = client.command("r1 FETCH 1 (FLAGS BODY[])", "r1 OK ");
    assert!(message.contains("Subject: one"), "{message}");
    client.command("r2 SELECT INBOX", "r2 OK ");
    client.command("r3 STATUS INBOX (MESSAGES UNSEEN)", "r3 OK ");
    assert!(client.command("r4 UID SEARCH SUBJECT two", "r4 OK ").contains("SEARCH 2"));
    client.command("r5 NOOP", "r5 OK ");
    for change in
        ["STORE 1 +FLAGS (\\Flagged)", "COPY 1 INBOX", "EXPUNGE", "CREATE Elsewhere", "SUBSCRIBE INBOX"]
    {
        client.command(&format!("r6 {change}"), "r6 NO [UNAVAILABLE] Read-only for now");
    }
    client.send(b"r7 APPEND INBOX {5+}\r\nA: b\n {5+}\r\nC: d\n\r\n");
    client.read_reply("r7 NO [UNAVAILABLE] Read-only for now");
    assert!(!client.command("r8 FETCH 1 (FLAGS)", "r8 OK ").contains("\\Seen"), "nothing was changed");
}

#[test]
fn without_a_majority_sessions_are_read_only_until_the_time_limit() {
    let mut site = site_with_read_limit(Duration::from_secs(10));
    let (mut reader, mut idler, mut popper) = (selected(&site), idle(&site), pop3(&site));
    popper.command("DELE 2", "+OK");
    site.kill(2);
    site.kill(3);
    let since = Instant::now();
    let lost = idler.read_reply(READ_ONLY_ALERT);
    assert_eq!(lost.lines().count(), 1, "nothing comes before it: {lost}");
    let node = site.node(1);
    assert!(node.running().ready().is_err() && node.has_metric("roost_frozen_read_only 1"));
    let (mut newcomer, mut mta) = (node.client("imap"), node.client("lmtp"));
    for client in [&mut newcomer, &mut mta] {
        client.stream.set_read_timeout(Some(REFUSED_WITHIN)).unwrap();
    }
    let newcomer = std::thread::spawn(move || newcomer.command(&format!("n LOGIN {ADA} secret"), "n "));
    let mta = std::thread::spawn(move || {
        mta.read_reply("220 ");
        mta.command("LHLO mta", "250 ");
        send(&mut mta, BOB, &message("late", 100))
    });
    reader.read_reply(READ_ONLY_ALERT);
    assert_read_only(&mut reader);
    idler.command("DONE", "b OK ");
    assert!(popper.command("RETR 1", "+OK ").contains("read-only for now"));
    popper.read_reply("Subject: one");
    popper.read_reply(".\r\n");
    popper.command("DELE 1", "-ERR [SYS/TEMP] Read-only for now");
    popper.command("QUIT", "-ERR [SYS/TEMP] Read-only for now, nothing was removed");
    for client in [&mut reader, &mut idler] {
        client.read_reply("* BYE [UNAVAILABLE] This node has lost touch with its site");
        assert!(client.read_rest().is_empty());
    }
    assert!(since.elapsed() >= Duration::from_secs(10), "{:?}", since.elapsed());
    let output = newcomer.join().unwrap();
    assert!(output.contains("n NO [UNAVAILABLE]"), "logins are refused: {output}");
    let output = mta.join().unwrap();
    assert!(output.starts_with("451 "), "{output}");
}

/// A change started without a majority has an unknown outcome, which forces a disconnect. The node therefore
/// refuses to start it.
#[test]
fn a_change_without_a_reachable_majority_is_refused_and_the_session_survives() {
    let mut site = site_with_read_limit(Duration::from_secs(60));
    let (mut client, bucket) = (selected(&site), account(ADA).bucket());
    site.kill(2);
    site.kill(3);
    let locking = &site.node(1).running().locking;
    eventually("it is noticed", || locking.quorum_status(bucket) != QuorumStatus::Good);
    assert!(locking.may_read(), "long before the lease is over");
    client.command("s STORE 1 +FLAGS (\\Flagged)", "s NO [UNAVAILABLE] Read-only for now, nothing was done");
    let flags = client.command("f FETCH 1 (FLAGS)", "f OK ");
    assert!(!flags.contains("\\Flagged"), "{flags}");
}

#[test]
fn sessions_become_writable_again_when_the_majority_returns() {
    let mut site = site_with_read_limit(Duration::from_secs(60));
    let (mut reader, mut idler, mut popper) = (selected(&site), idle(&site), pop3(&site));
    lose_the_majority(&mut site);
    idler.read_reply(READ_ONLY_ALERT);
    reader.read_reply(READ_ONLY_ALERT);
    assert_read_only(&mut reader);
    popper.command("NOOP", "+OK read-only for now");
    site.start(3);
    for client in [&mut reader, &mut idler] {
        client.read_reply(WRITABLE_NOTICE);
    }
    eventually("a node that takes part again", || site.node(1).running().ready().is_ok());
    assert!(site.node(1).has_metric("roost_frozen_read_only 0"));
    reader.command("w STORE 1 +FLAGS (\\Flagged)", "w OK ");
    let received = idler.read_reply("* 1 FETCH (");
    assert!(received.contains("\\Flagged"), "{received}");
    let reply = site.deliver(3, ADA, &message("after", 100));
    assert!(reply.starts_with("250 "), "{reply}");
    idler.read_reply("* 3 EXISTS");
    idler.command("DONE", "b OK ");
    popper.command("DELE 1", "+OK");
    popper.command("QUIT", "+OK");
    let mut after = site.node(3).pop3(EVE);
    after.read_reply("+OK Maildrop has 1 message");
}

#[test]
fn a_session_in_mid_command_when_the_majority_returns_is_closed_without_stale_data() {
    let mut site = site_with_read_limit(Duration::from_secs(60));
    let mut half = selected(&site);
    lose_the_majority(&mut site);
    half.read_reply(READ_ONLY_ALERT);
    // The APPEND is not refused until its whole literal has arrived.
    half.send_line("h APPEND INBOX {100}");
    half.read_reply("+ ");
    half.send(b"From: x\r\n");
    site.start(3);
    let rest = String::from_utf8(half.read_rest()).unwrap();
    assert!(rest.starts_with("* BYE [UNAVAILABLE]") && rest.lines().count() == 1, "{rest}");
}

#[test]
fn sessions_end_with_the_lease_if_frozen_reads_are_disabled() {
    let mut site = site_with_read_limit(Duration::ZERO);
    let mut idler = idle(&site);
    site.kill(2);
    site.kill(3);
    idler.read_reply("* BYE [UNAVAILABLE] This node has lost touch with its site");
    assert!(idler.read_rest().is_empty());
}

//! Replication between two sites. Site a has three nodes on one mail tree, and site b has one node
//! with its own tree.

use std::os::unix::net::UnixStream;
use std::time::Instant;

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::fixtures::node::{ADA, GRACE, converse, eventually};
use crate::fixtures::two_sites::TwoSites;

#[derive(Clone, Copy)]
enum At {
    /// The node of site a with this ID.
    SiteA(usize),
    SiteB,
}

const A1: At = At::SiteA(1);
const A2: At = At::SiteA(2);
const B1: At = At::SiteB;

/// Starts both sites, and delivers this many messages for the user at site a.
fn start(user: &str, messages: usize) -> TwoSites {
    let sites = TwoSites::prepare().started();
    for number in 0..messages {
        sites.deliver(A1, user, &format!("Sample {number}"));
    }
    sites
}

impl TwoSites {
    fn deliver(&self, at: At, user: &str, subject: &str) {
        self.try_delivery(at, user, subject).unwrap();
    }

    /// Fails with the conversation unless the message itself is acknowledged.
    fn try_delivery(&self, at: At, user: &str, subject: &str) -> Result<(), String> {
        let lines = [
            "LHLO x",
            "MAIL FROM:<>",
            &format!("RCPT TO:<{user}>"),
            "DATA",
            &format!("Subject: {subject}\r\n\r\nhello\r\n."),
            "QUIT",
        ];
        let output = converse(self.connect_at(at, "lmtp"), &lines);
        let after_data = output.lines().skip_while(|line| !line.starts_with("354")).nth(1);
        if after_data.is_some_and(|reply| reply.starts_with("250 2.")) { Ok(()) } else { Err(output) }
    }

    fn connect_at(&self, at: At, protocol: &str) -> UnixStream {
        match at {
            At::SiteA(id) => self.a.connect(id, protocol).unwrap().stream,
            At::SiteB => self.b.connect(protocol).stream,
        }
    }

    /// Returns the UID, flags and subject of each message in the user's INBOX at that node.
    fn inbox(&self, at: At, user: &str) -> Vec<(u64, String, String)> {
        let fetched = self.roost(at, &["fetch", "--json", user, "uid flags hdr.subject", "mailbox", "INBOX"]);
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let each = fetched.as_array().unwrap().iter().map(|message| {
            let uid = text(&message["uid"]).parse().unwrap();
            (uid, text(&message["flags"]), text(&message["hdr.subject"]))
        });
        each.collect()
    }

    fn roost(&self, at: At, words: &[&str]) -> Value {
        match at {
            At::SiteA(id) => self.a.roost_once(id, words).json(),
            At::SiteB => self.b.roost(words).json(),
        }
    }

    /// Waits until the account's owner, and no other node, says that site b lacks something.
    fn await_lag_at_owner_only(&self, user: &str) {
        eventually("only the owner says that site b lacks something", || {
            let status = self.roost(A1, &["replication", "status", "--json", user]);
            let nodes = status.as_array().unwrap().iter();
            let behind = nodes.filter(|node| node["sites"][0]["behind"][0]["user"] == user);
            let shown = self.roost(A1, &["lock", "show", "--json", user]);
            behind.map(|node| &node["node"]).eq([&shown[0]["owner_id"]]).then_some(())
        });
    }

    /// Pauses replication at site b, and waits until all nodes of site a have noticed.
    fn cut_link(&self) {
        self.roost(B1, &["replication", "pause", "--json", "a"]);
        eventually("site a notices", || {
            let status = self.roost(A1, &["replication", "status", "--json"]);
            let nodes = status.as_array().unwrap();
            (nodes.len() == 3 && nodes.iter().all(|node| node["sites"][0]["up"] == false)).then_some(())
        });
    }

    /// Waits until both sites show the same INBOX with the given number of messages, and returns it.
    fn converge(&self, user: &str, messages: usize) -> Vec<(u64, String, String)> {
        eventually("both sites show the same", || {
            let (a, b) = (self.inbox(A1, user), self.inbox(B1, user));
            (a == b && a.len() == messages).then_some(a)
        })
    }
}

fn subjects(inbox: &[(u64, String, String)]) -> Vec<&str> {
    let mut subjects: Vec<_> = inbox.iter().map(|(_, _, subject)| subject.as_str()).collect();
    subjects.sort_unstable();
    subjects
}

#[test]
fn mail_flags_and_expunges_replicate_both_ways_with_the_same_uids() {
    let sites = start(GRACE, 3);
    let before = sites.converge(GRACE, 3).len();
    sites.deliver(B1, GRACE, "from b");
    sites.deliver(A2, GRACE, "from a");
    let both = sites.converge(GRACE, before + 2);
    let uids: Vec<_> = both.iter().map(|(uid, ..)| *uid).collect();
    assert_eq!(uids, [1, 2, 3, 4, 5], "no message was renumbered");
    sites.roost(B1, &["flags", "add", "--json", GRACE, "\\Flagged", "uid", "1"]);
    sites.roost(A1, &["expunge", "--json", GRACE, "uid", "2"]);
    eventually("what was done at either site is seen at both", || {
        let [a, b] = [A1, B1].map(|at| sites.inbox(at, GRACE));
        (a == b && a.len() == before + 1 && a[0].1.contains("Flagged")).then_some(())
    });
}

#[test]
fn an_idle_client_is_notified_of_mail_delivered_at_the_peer_site() {
    use std::io::{BufRead, BufReader, Write};
    let sites = start(ADA, 1);
    sites.converge(ADA, 1);
    let mut stream = sites.connect_at(B1, "imap");
    write!(stream, "a LOGIN {ADA} secret\r\nb SELECT INBOX\r\nc IDLE\r\n").unwrap();
    let mut lines = BufReader::new(stream.try_clone().unwrap()).lines().map(Result::unwrap);
    lines.find(|line| line.starts_with("+ ")).unwrap();
    let sent = Instant::now();
    sites.deliver(A1, ADA, "across");
    let output = lines.find(|line| line.contains("EXISTS")).unwrap();
    assert_eq!(output, "* 2 EXISTS");
    println!("seen at the other site after {:?}, delivery included", sent.elapsed());
}

#[test]
fn partitioned_sites_both_accept_mail_and_converge_afterwards() {
    let sites = start(ADA, 1);
    sites.a.move_account(ADA, 3);
    sites.converge(ADA, 1);
    sites.cut_link();
    for number in 0..3 {
        sites.deliver(A1, ADA, &format!("a{number}"));
        sites.deliver(B1, ADA, &format!("b{number}"));
    }
    // Select INBOX at both sites, which forces each to assign UIDs to its new mail.
    for at in [A1, B1] {
        let status = [&format!("a LOGIN {ADA} secret"), "b SELECT INBOX", "c LOGOUT"];
        eventually("each site shows what came to it", || {
            converse(sites.connect_at(at, "imap"), &status).contains("* 4 EXISTS").then_some(())
        });
    }
    // Different flags set on one message at the two sites must both survive.
    for (at, flag) in [(A1, "\\Flagged"), (B1, "\\Seen")] {
        sites.roost(at, &["flags", "add", "--json", ADA, flag, "uid", "1"]);
    }
    sites.await_lag_at_owner_only(ADA);
    let renumbered = || {
        let stats = sites.roost(B1, &["stats", "--json"]);
        stats["metrics"]["roost_replication_renumbered_total"][""].as_f64().unwrap()
    };
    assert_eq!(renumbered(), 0.0);
    let at_a = sites.inbox(A1, ADA);
    sites.roost(B1, &["replication", "resume", "--json", "a"]);
    let healed = Instant::now();
    let both = sites.converge(ADA, 7);
    println!("the same again after {:?}", healed.elapsed());
    let uids: std::collections::BTreeSet<_> = both.iter().map(|(uid, ..)| uid).collect();
    assert_eq!(uids.len(), both.len(), "no UID names two messages");
    assert!(["Flagged", "Seen"].iter().all(|flag| both[0].1.contains(flag)), "{both:?}");
    assert_eq!(subjects(&both)[1..], ["a0", "a1", "a2", "b0", "b1", "b2"]);
    // Site a's new messages are renumbered, because site b had already shown higher UIDs (R-U5).
    assert_eq!(at_a.iter().filter(|(uid, ..)| !uids.contains(uid)).count(), 3, "{at_a:?}, then {both:?}");
    eventually("they are counted where they came late", || (renumbered() >= 3.0).then_some(()));
}

#[test]
fn an_account_that_moves_during_an_outage_is_counted_once_and_sent_afterwards() {
    let sites = start(ADA, 1);
    sites.converge(ADA, 1);
    sites.cut_link();
    sites.deliver(A1, ADA, "stranded");

    sites.a.move_account(ADA, 1);
    sites.await_lag_at_owner_only(ADA);
    sites.a.move_account(ADA, 2);
    sites.await_lag_at_owner_only(ADA);

    sites.roost(B1, &["replication", "resume", "--json", "a"]);
    sites.converge(ADA, 2);
}

#[test]
fn a_dead_owners_unsent_changes_are_sent_by_its_successor() {
    let sites = start(ADA, 1);
    sites.converge(ADA, 1);
    sites.roost(B1, &["replication", "pause", "--json", "a"]);
    sites.deliver(A1, ADA, "stranded");
    sites.a.signal(sites.a.owner(1, ADA), Signal::SIGKILL);
    sites.roost(B1, &["replication", "resume", "--json", "a"]);
    eventually("it is at site b", || {
        sites.inbox(B1, ADA).iter().any(|(.., subject)| subject == "stranded").then_some(())
    });
}

/// Regression test (seed 1107, mdbox): the stale owner kept retrying, parked the account, and reported the
/// peer as behind forever.
#[test]
fn an_owner_fenced_while_paused_leaves_replication_to_its_successor() {
    let sites = start(ADA, 1);
    sites.converge(ADA, 1);
    sites.roost(B1, &["replication", "pause", "--json", "a"]);
    sites.deliver(A1, ADA, "stranded");
    let owner = sites.a.owner(1, ADA);
    sites.a.signal(owner, Signal::SIGSTOP);
    // A delivery that was already forwarded to the paused node is deferred, and an MTA sends it again.
    eventually("another node has taken over", || {
        sites.try_delivery(At::SiteA(owner % 3 + 1), ADA, "meanwhile").ok()
    });
    sites.a.signal(owner, Signal::SIGCONT);
    sites.roost(B1, &["replication", "resume", "--json", "a"]);
    sites.converge(ADA, 3);
    eventually("no node says that site b lacks something", || {
        let status = sites.roost(A1, &["replication", "status", "--json", ADA]);
        let nodes = status.as_array().unwrap();
        let is_level =
            |node: &Value| node["sites"][0]["up"] == true && node["sites"][0]["behind"][0].is_null();
        (nodes.len() == 3 && nodes.iter().all(is_level)).then_some(())
    });
}

/// The home site, which assigns the mailbox's UIDs, is up but cannot open this one account.
#[test]
fn new_mail_becomes_visible_although_the_home_site_cannot_open_the_account() {
    let sites = start(GRACE, 3);
    let before = sites.converge(GRACE, 3).len();
    sites.a.signal(sites.a.owner(1, GRACE), Signal::SIGKILL);
    let journal = sites.a.path("mail/example.org/grace/.roost/j");
    std::fs::rename(&journal, journal.with_extension("away")).unwrap();
    std::fs::write(&journal, "no directory").unwrap();
    sites.deliver(B1, GRACE, "wanted");
    let look = [&format!("a LOGIN {GRACE} secret"), "b SELECT INBOX", "c LOGOUT"];
    let all = format!("* {} EXISTS", before + 1);
    eventually("site b shows what came to it", || {
        converse(sites.connect_at(B1, "imap"), &look).contains(&all).then_some(())
    });
    let status = sites.roost(B1, &["replication", "status", "--json"]);
    assert_eq!(status[0]["sites"][0]["up"], true, "the site as such is well: {status}");
}

/// The operations that site b lacks are no longer in any journal, but most of the account is the same at both
/// sites.
#[test]
#[ignore = "qualify: makes thousands of changes"]
fn a_peer_behind_the_retained_journal_is_sent_only_the_differences() {
    let sites = start(GRACE, 3);
    let before = sites.converge(GRACE, 3).len();
    for number in 0..20 {
        sites.deliver(A1, GRACE, &format!("old {number}"));
    }
    sites.converge(GRACE, before + 20);
    sites.roost(B1, &["replication", "pause", "--json", "a"]);
    sites.deliver(A1, GRACE, "missed");
    sites.roost(A1, &["expunge", "--json", GRACE, "uid", "5"]);
    sites.deliver(B1, GRACE, "missed by a");
    sites.roost(B1, &["expunge", "--json", GRACE, "uid", "6"]);
    // After a checkpoint, a new owner starts its own journal segment. The test can then delete the earlier
    // ones.
    sites.roost(A1, &["index", "rebuild", "--json", GRACE]);
    let shown = sites.roost(A1, &["lock", "show", "--json", GRACE]);
    let next = shown[0]["owner_id"].as_u64().unwrap() % 3 + 1;
    sites.roost(A1, &["cluster", "move", "--json", GRACE, &next.to_string()]);
    sites.deliver(A1, GRACE, "after the move");
    let mut segments: Vec<_> = std::fs::read_dir(sites.a.path("mail/example.org/grace/.roost/j"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    segments.sort();
    segments.pop();
    assert!(!segments.is_empty(), "the new owner has no segment of its own");
    segments.iter().for_each(|segment| std::fs::remove_file(segment).unwrap());
    sites.roost(B1, &["replication", "resume", "--json", "a"]);
    let both = sites.converge(GRACE, before + 21);
    let new = ["after the move", "missed", "missed by a"];
    assert!(new.iter().all(|subject| subjects(&both).contains(subject)), "{both:?}");
    let logs = (1..=3).map(|node| sites.a.log(node));
    assert!(logs.into_iter().any(|log| log.contains("what differs of an account is sent")));
}

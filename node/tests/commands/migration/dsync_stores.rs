//! `roost dsync` from local paths: Dovecot stores and another Roost's mail tree.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_json::Value;
use testkit::proxy::Proxy;

use super::dsync::{DATE, counts, fill, letter};
use super::legacy_stores::with_sample;
use crate::fixtures::node::{ADA, CliOutput, GRACE, Node, eventually};
use crate::fixtures::old_server::Session;

impl Node {
    /// Runs `roost dsync` with a local path as the source.
    fn dsync_path(&self, what: &str, path: &Path, user: &str, more: &[&str]) -> CliOutput {
        let words = ["dsync", what, "--remember-as", "old", "--json", "--with", path.to_str().unwrap(), user];
        self.roost(&[&words[..], more].concat())
    }
}

/// Returns each message's save date, by mailbox and UID.
fn saved(store: &Value) -> BTreeMap<(String, u64), i64> {
    let mailboxes = store["mailboxes"].as_array().unwrap().iter();
    let messages = mailboxes.flat_map(|mailbox| {
        let name = mailbox["name"].as_str().unwrap().to_owned();
        let messages = mailbox["msgs"].as_array().into_iter().flatten();
        messages.map(move |message| {
            ((name.clone(), message["uid"].as_u64().unwrap()), message["date_saved"].as_i64().unwrap())
        })
    });
    messages.collect()
}

/// The save date matters because it determines when mail in the trash expires.
#[test]
fn save_dates_are_imported_from_both_stores_and_servers() {
    let (old, expected) = with_sample("mdbox");
    let node = Node::start_with_access(&old.path("mail"));
    let expected = saved(&expected);
    assert!(expected.len() > 50, "{expected:?}");
    node.dsync_path("sync", &old.path("mail/example.org/ada/mdbox"), GRACE, &[]).ok();
    assert_eq!(saved(&node.roost(&["dump", GRACE]).json()), expected, "the store's index has it");
    node.dsync("sync", &Proxy::to(old.imap()), &[]).ok();
    assert_eq!(saved(&node.roost(&["dump", ADA]).json()), expected, "SAVEDATE (RFC 8514) tells it");
}

/// Returns the ctimes of all files below a directory, in UNIX seconds.
fn ctimes(directory: &Path) -> BTreeSet<i64> {
    let entries = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    entries
        .flat_map(
            |path| if path.is_dir() { ctimes(&path) } else { [path.metadata().unwrap().ctime()].into() },
        )
        .collect()
}

#[test]
fn maildir_save_dates_come_from_ctime_as_in_dovecot() {
    let (old, _) = with_sample("maildir");
    let node = Node::start_with_access(&old.path("mail"));
    let maildir = old.path("mail/example.org/ada/Maildir");
    let changed = ctimes(&maildir);
    eventually("time has passed", || {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        (now > changed.last().unwrap().cast_unsigned() + 1).then_some(())
    });
    node.dsync_path("sync", &maildir, ADA, &[]).ok();
    let saved = saved(&node.roost(&["dump", ADA]).json());
    assert!(!saved.is_empty() && saved.values().all(|date| changed.contains(date)), "{saved:?}: {changed:?}");
}

#[test]
fn an_account_is_imported_from_the_tree_of_a_crashed_or_running_roost() {
    for format in ["mdbox", "maildir"] {
        let mut old = Node::prepare().with_mail(&format!("format = \"{format}\"")).started();
        fill(&old.imap(), "", '/');
        let home = old.path("mail/example.org/ada");
        let node = Node::start_with_access(&home);
        let there = old.account();
        // UIDs and flags must be read from the journal. The store files lack them, or have not been updated
        // yet.
        old.kill();
        assert_eq!(counts(&node.dsync_path("sync", &home, ADA, &[]).json()), [4, 0, 0], "{format}");
        assert_eq!(node.account(), there, "{format}");
        assert_eq!(counts(&node.dsync_path("sync", &home, ADA, &[]).json()), [0, 0, 0], "{format}");

        old.start_again();
        let mut session = Session::login(&old.imap());
        session.append("INBOX", "", DATE, &letter(5));
        session.request("SELECT INBOX");
        session.request("UID STORE 1 +FLAGS.SILENT (\\Flagged later)");
        session.request("UID STORE 3 +FLAGS.SILENT (\\Deleted)");
        session.request("EXPUNGE");
        session.request(&format!("SUBSCRIBE shared/{GRACE}/Plans"));
        let report = node.dsync_path("sync", &home, ADA, &[]).json();
        assert_eq!(counts(&report), [1, 1, 1], "{format}");
        assert_eq!(report["subscribed"].as_array().map(Vec::len), Some(0), "what is not his: {report}");
        assert_eq!(node.account(), old.account(), "{format}");
        if format == "mdbox" {
            let store = home.join("mdbox");
            assert_eq!(
                counts(&node.dsync_path("plan", &store, ADA, &[]).json()),
                [0, 0, 0],
                "the same by its store's name"
            );
        }
    }
}

#[test]
fn throttle_limits_the_read_rate_from_servers_and_stores() {
    let old = Node::start();
    let mut session = Session::login(&old.imap());
    let text = "All work and no play.\r\n".repeat(900);
    for number in 0..30 {
        session.append("INBOX", "", DATE, &format!("{}{text}", letter(number)));
    }
    let node = Node::start_with_access(&old.path("mail"));
    let gate = Proxy::to(old.imap());
    let timed = |run: &dyn Fn() -> CliOutput| {
        let started = Instant::now();
        let ran = run();
        assert_eq!(ran.code, 0, "{ran:?}");
        (started.elapsed(), ran.stderr)
    };
    // 600 KiB at 80 KiB/s take over seven seconds, but there is no wait after the last bytes.
    let (took, output) = timed(&|| node.dsync("sync", &gate, &["--throttle", "80"]));
    assert!(took > Duration::from_millis(6500), "{} octets in {took:?}", gate.server_bytes());
    assert!(output.contains("INBOX: 30 of 30 messages\n"), "a long run reports its progress: {output}");
    // At 200 KiB/s they take three seconds.
    let home = old.path("mail/example.org/ada");
    let (took, _) = timed(&|| node.dsync_path("sync", &home, GRACE, &["--throttle", "200"]));
    assert!(took > Duration::from_millis(2500), "{took:?}");
}

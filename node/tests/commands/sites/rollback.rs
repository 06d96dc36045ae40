//! A site that is restored from a full backup of its mail and state directories. Only its peers know which
//! UIDs it assigned after the backup.

use std::path::Path;
use std::process::Command;

use nix::sys::signal::Signal;

use crate::fixtures::node::{ADA, Node, eventually};
use crate::fixtures::pair::{Pair, pair, three_sites};

const DIRECTORIES: [&str; 2] = ["mail", "state"];

/// Copies a tree, preserving ownership, links and sparse files.
fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("--archive").args([from, to]).status().unwrap();
    assert!(copied.success());
}

fn back_up(node: &Node) {
    DIRECTORIES.iter().for_each(|name| copy(&node.path(name), &node.path(&format!("{name}.backup"))));
}

/// The site cannot tell that from a restart, as if its machine had gone back to a snapshot.
fn restore(node: &Node) {
    for name in DIRECTORIES {
        std::fs::remove_dir_all(node.path(name)).unwrap();
        std::fs::rename(node.path(&format!("{name}.backup")), node.path(name)).unwrap();
    }
    for seal in ["mail/.roost/seal", "state/raft/seal"] {
        std::fs::remove_file(node.path(seal)).unwrap();
    }
}

/// Returns the UID and subject of each message in Ada's INBOX.
pub(crate) fn inbox(node: &Node) -> Vec<(u64, String)> {
    let all = node.roost(&["fetch", "--json", ADA, "uid hdr.subject", "mailbox", "INBOX"]).json();
    let each = all.as_array().unwrap().iter().map(|one| {
        let uid = one["uid"].as_u64().or_else(|| one["uid"].as_str()?.parse().ok());
        (uid.unwrap(), one["hdr.subject"].as_str().unwrap().to_owned())
    });
    each.collect()
}

/// Returns a pair whose site a is stopped and restored to a backup with one message. Site b has two more.
fn restored_pair(settings: &str) -> Pair {
    let mut pair = pair_ahead_of_backup(settings);
    pair.a.kill();
    restore(&pair.a);
    pair
}

/// Backs up site a with one message, and then replicates two more. `settings` is added to its
/// `[replication]`.
fn pair_ahead_of_backup(settings: &str) -> Pair {
    let Pair { mut a, b, _pki } = pair([(settings, ""), ("", "")]);
    assert!(a.deliver_to(ADA, "one").starts_with("250 "));
    eventually("both have it", || (inbox(&b).len() == 1).then_some(()));
    a.stop();
    back_up(&a);
    a.start_again();
    a.wait_for_peers(true);
    for queue_id in ["two", "three"] {
        assert!(a.deliver_to(ADA, queue_id).starts_with("250 "));
    }
    eventually("both have all", || (inbox(&b).len() == 3).then_some(()));
    Pair { a, b, _pki }
}

fn wait_for_all(a: &Node, b: &Node, wanted: &[&str]) -> Vec<(u64, String)> {
    eventually("both sites have all", || {
        let (at_a, at_b) = (inbox(a), inbox(b));
        let mut subjects: Vec<_> = at_a.iter().map(|(_, subject)| subject.as_str()).collect();
        subjects.sort_unstable();
        (at_a == at_b && subjects == wanted).then_some(at_a.clone())
    })
}

#[test]
fn a_restored_site_reuses_no_uid_that_its_peer_knows() {
    let Pair { mut a, b, _pki } = restored_pair("");
    a.start_again();
    a.wait_for_peers(true);
    assert!(a.deliver_to(ADA, "four").starts_with("250 "));
    let all = wait_for_all(&a, &b, &["four", "one", "three", "two"]);
    let kept = [(1, "one"), (2, "two"), (3, "three")].map(|(uid, subject)| (uid, subject.to_owned()));
    assert_eq!(all[..3], kept, "no client reads anything again");
}

/// Regression test: site b kept trusting acknowledgements from a stream that no longer existed.
#[test]
fn a_site_restored_before_its_peer_notices_the_outage_gets_the_lost_mail_back() {
    let Pair { mut a, b, _pki } = pair_ahead_of_backup("");
    eventually("site b has nothing to send", || {
        let status = b.roost(&["replication", "status", "--json", ADA]).json();
        status[0]["sites"][0]["behind"][0].is_null().then_some(())
    });
    b.signal(Signal::SIGSTOP);
    a.kill();
    restore(&a);
    a.start_again();
    b.signal(Signal::SIGCONT);
    wait_for_all(&a, &b, &["one", "three", "two"]);
}

#[test]
fn mail_accepted_by_a_restored_site_before_it_reconnects_gets_unused_uids() {
    let Pair { mut a, b, _pki } = restored_pair("");
    b.roost(&["replication", "pause", "a"]).ok();
    a.start_again();
    a.wait_for_peers(false);
    for queue_id in ["four", "five"] {
        assert!(a.deliver_to(ADA, queue_id).starts_with("250 "));
    }
    let (apart, before) = (inbox(&a), inbox(&b));
    let is_known = |(uid, _): &&(u64, String)| before.iter().any(|(known, _)| known == uid);
    assert_eq!(apart.len(), 3);
    assert_eq!(apart.iter().filter(is_known).collect::<Vec<_>>(), [&before[0]], "{apart:?} (I3)");
    b.roost(&["replication", "resume", "a"]).ok();
    let all = wait_for_all(&a, &b, &["five", "four", "one", "three", "two"]);
    assert!(apart.iter().all(|known| all.contains(known)), "{apart:?} became {all:?}");
}

#[test]
fn strict_uids_hides_new_mail_until_the_peer_has_reported_its_state() {
    let Pair { mut a, b, _pki } = restored_pair("strict_uids = true\n");
    b.roost(&["replication", "pause", "a"]).ok();
    a.start_again();
    a.wait_for_peers(false);
    assert!(a.deliver_to(ADA, "four").starts_with("250 "));
    assert_eq!(inbox(&a), [(1, "one".to_owned())]);
    assert!(a.wait_for_alarm("new mail is not shown until the peer sites have reported", 1).contains(ADA));
    b.roost(&["replication", "resume", "a"]).ok();
    // Site a must assign the UID although no client is reading there.
    eventually("site b shows it", || (inbox(&b).len() == 4).then_some(()));
    let all = wait_for_all(&a, &b, &["four", "one", "three", "two"]);
    assert_eq!(
        all[..3],
        [(1, "one"), (2, "two"), (3, "three")].map(|(uid, subject)| (uid, subject.to_owned()))
    );
    assert_eq!(all[3].1, "four");
}

#[test]
fn a_restored_site_does_not_rely_on_a_lagging_peer_while_a_third_site_is_down() {
    let ([mut a, mut b, mut c], _pki) = three_sites();
    let have = |sites: &[&Node], count| {
        eventually("they have it", || sites.iter().all(|site| inbox(site).len() == count).then_some(()));
    };
    assert!(a.deliver_to(ADA, "one").starts_with("250 "));
    have(&[&b, &c], 1);
    a.stop();
    back_up(&a);
    a.start_again();
    // Both peers confirm that they have nothing newer, so site a continues its UID sequence.
    a.wait_for_peers(true);
    a.roost(&["dsync", "sync", ADA, "--with", "b"]).ok();
    a.roost(&["dsync", "sync", ADA, "--with", "c"]).ok();
    eventually("both have told site a what they have seen", || {
        let status = a.roost(&["replication", "status", "--json", ADA]).json();
        status[0]["sites"].as_array()?.iter().all(|site| site["seen"]["there"].is_array()).then_some(())
    });
    b.stop();
    assert!(a.deliver_to(ADA, "two").starts_with("250 "));
    have(&[&c], 2);
    let known = inbox(&c);
    assert_eq!(known[1].0, 2);
    c.stop();
    a.kill();
    restore(&a);
    b.start_again();
    a.start_again();
    eventually("site b answers", || (a.peer_status()["up"] == true).then_some(()));
    a.roost(&["dsync", "sync", ADA, "--with", "b"]).ok();
    assert!(a.deliver_to(ADA, "three").starts_with("250 "));
    let new = inbox(&a).remove(1);
    assert!(new.0 > 2, "{new:?} (I3)");
    c.start_again();
    assert!(wait_for_all(&a, &c, &["one", "three", "two"]).contains(&new));
}

#[test]
fn account_restored_prevents_reuse_of_uids_that_no_peer_has_seen() {
    let Pair { mut a, b, _pki } = pair_ahead_of_backup("");
    b.roost(&["replication", "pause", "a"]).ok();
    assert!(a.deliver_to(ADA, "only here").starts_with("250 "));
    let shown = inbox(&a).remove(3);
    a.kill();
    restore(&a);
    a.start_again();
    a.roost(&["account", "restored", "--all"]).ok();
    b.roost(&["replication", "resume", "a"]).ok();
    wait_for_all(&a, &b, &["one", "three", "two"]);
    assert!(a.deliver_to(ADA, "four").starts_with("250 "));
    let all = wait_for_all(&a, &b, &["four", "one", "three", "two"]);
    assert!(all.iter().all(|(uid, _)| *uid != shown.0), "{shown:?} was shown, and now {all:?} (I3)");
}

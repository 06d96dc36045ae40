//! A site that is put back to a backup of everything: its mail and all that it knew of it (`replication.md` §11). Only the other
//! site can tell what was given out since.

use std::path::Path;
use std::process::Command;

use nix::sys::signal::Signal;

use super::node::{ADA, Node, eventually};
use super::pair::{Pair, pair};

const ALL: [&str; 2] = ["mail", "state"];

/// With owners, links and holes.
fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("--archive").args([from, to]).status().unwrap();
    assert!(copied.success());
}

fn back_up(node: &Node) {
    ALL.iter().for_each(|name| copy(&node.path(name), &node.path(&format!("{name}.backup"))));
}

fn put_back(node: &Node) {
    for name in ALL {
        std::fs::remove_dir_all(node.path(name)).unwrap();
        std::fs::rename(node.path(&format!("{name}.backup")), node.path(name)).unwrap();
    }
}

/// UID and subject of each.
pub(crate) fn inbox(node: &Node) -> Vec<(u64, String)> {
    let all = node.roost(&["fetch", "--json", ADA, "uid hdr.subject", "mailbox", "INBOX"]).json();
    let each = all.as_array().unwrap().iter().map(|one| {
        let uid = one["uid"].as_u64().or_else(|| one["uid"].as_str()?.parse().ok());
        (uid.unwrap(), one["hdr.subject"].as_str().unwrap().to_owned())
    });
    each.collect()
}

/// Site a has one message when it is backed up, and two more when it is lost.
fn with_a_backup() -> Pair {
    let mut pair = with_more_than_its_backup();
    pair.a.kill();
    put_back(&pair.a);
    pair
}

fn with_more_than_its_backup() -> Pair {
    let Pair { mut a, b, _pki } = pair([("", ""), ("", "")]);
    a.wait_for_other(true);
    assert!(a.deliver_to(ADA, "one").starts_with("250 "));
    eventually("both have it", || (inbox(&b).len() == 1).then_some(()));
    a.stop();
    back_up(&a);
    a.start_again();
    a.wait_for_other(true);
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
fn a_site_that_was_put_back_to_a_backup_gives_no_number_again_that_the_other_site_knows() {
    let Pair { mut a, b, _pki } = with_a_backup();
    a.start_again();
    a.wait_for_other(true);
    assert!(a.deliver_to(ADA, "four").starts_with("250 "));
    let all = wait_for_all(&a, &b, &["four", "one", "three", "two"]);
    let kept = [(1, "one"), (2, "two"), (3, "three")].map(|(uid, subject)| (uid, subject.to_owned()));
    assert_eq!(all[..3], kept, "no client reads anything again");
}

/// Site b went on believing what it had been told on a line that was no more.
#[test]
fn a_site_that_is_back_from_its_backup_before_the_other_has_missed_it_is_given_what_it_forgot() {
    let Pair { mut a, b, _pki } = with_more_than_its_backup();
    eventually("site b has nothing to send", || {
        let status = b.roost(&["replication", "status", "--json", ADA]).json();
        status[0]["sites"][0]["behind"][0].is_null().then_some(())
    });
    b.signal(Signal::SIGSTOP);
    a.kill();
    put_back(&a);
    a.start_again();
    b.signal(Signal::SIGCONT);
    wait_for_all(&a, &b, &["one", "three", "two"]);
}

#[test]
fn mail_that_a_site_took_after_it_was_put_back_and_before_it_met_the_other_is_at_both_under_numbers_of_its_own()
 {
    let Pair { mut a, b, _pki } = with_a_backup();
    b.roost(&["replication", "pause", "a"]).ok();
    a.start_again();
    a.wait_for_other(false);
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

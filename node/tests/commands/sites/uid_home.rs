//! `roost replication home`: choosing the site that assigns UIDs.

use crate::fixtures::node::{ADA, Node, eventually};
use crate::fixtures::pair::{Pair, pair};

fn uids(site: &Node) -> Vec<u64> {
    let found = site.roost(&["fetch", "--json", ADA, "uid", "mailbox", "INBOX"]).json();
    found.as_array().unwrap().iter().map(|message| message["uid"].as_u64().unwrap()).collect()
}

#[test]
fn the_home_site_assigns_uids_without_its_peer() {
    let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
    assert!(a.deliver_to(ADA, "one").starts_with("250 "));
    let home = |words: &[&str]| a.roost(&[&["replication", "home"], words].concat());
    let moved = eventually("all sites know who is home", || {
        let output = home(&["--json", ADA, "b"]).json();
        (output["moved"] != 0).then_some(output)
    });
    assert_eq!(moved["staying"], 0, "{moved}");
    assert!(home(&[ADA, "b"]).ok().contains("0 mailboxes are numbered at site b from now on"));
    assert!(home(&[ADA, "c"]).fails(64).contains("site c is not among [[replication.site]] here"));
    assert!(a.deliver_to(ADA, "two").starts_with("250 "));
    eventually("site b has assigned its UID", || (uids(&a) == [1, 2] && uids(&b) == [1, 2]).then_some(()));
    b.roost(&["replication", "pause", "a"]).ok();
    a.wait_for_peers(false);
    assert!(b.deliver_to(ADA, "three").starts_with("250 "));
    assert_eq!(uids(&b), [1, 2, 3], "at once, and without a gap");
    b.roost(&["replication", "resume", "a"]).ok();
    eventually("site a has it under the same UID", || (uids(&a) == [1, 2, 3]).then_some(()));
}

//! Restores beside a peer site, and into a cluster.

use super::*;
use crate::fixtures::nodes::{Nodes, user};
use crate::fixtures::pair::{Pair, prepared_pair, start_sites};

/// Both sites have Ada's mail, and can read the backup that site a has made of it.
fn saved_pair(role_of_b: &str) -> Pair {
    let mut sites = prepared_pair([("", TO_DIRECTORY), (role_of_b, "")]);
    sites.b.add_sections(&format!("[backup]\nto = {:?}", sites.a.path("backup")));
    start_sites([&mut sites.a, &mut sites.b]);
    as_ada(&sites.a, &[]);
    fill(&sites.a);
    back_up(&sites.a);
    sites
}

#[track_caller]
fn wait_for_inbox(sites: [&Node; 2], subjects: &[&str]) {
    let listing = |node: &Node| node.roost(&["fetch", ADA, "uid hdr.subject", "mailbox", "INBOX"]).stdout;
    eventually("both sites have the same INBOX", || {
        let [one, other] = sites.map(listing);
        let has_all = subjects.iter().all(|subject| one.contains(subject));
        (one == other && has_all && one.matches("uid: ").count() == subjects.len()).then_some(())
    });
}

#[test]
fn restored_mail_reaches_the_peer_and_survives_its_removals() {
    let Pair { mut a, mut b, _pki } = saved_pair("");
    command(&a, "expunge ADA mailbox INBOX subject two").ok();
    save(&a, ADA, "later");
    wait_for_inbox([&a, &b], &["three", "later"]);

    b.stop();
    lose_site(&mut a);
    a.wait_for_peers(false);
    assert_eq!(restore(&a, "-A")["whole"], true);
    assert_eq!(view(&a)["INBOX"].messages.keys().collect::<Vec<_>>(), [&2, &3]);
    b.start_again();
    wait_for_inbox([&a, &b], &["two", "three", "later"]);

    command(&b, "expunge ADA mailbox INBOX subject three").ok();
    lose_site(&mut a);
    a.wait_for_peers(true);
    assert_eq!(restore(&a, "-A")["added"]["INBOX"], 1);
    assert_eq!(restore(&b, "ADA")["messages"], 0);
    wait_for_inbox([&a, &b], &["two", "three", "later"]);
}

#[test]
fn a_standby_restores_both_sites_from_the_backup_of_the_other() {
    let Pair { mut a, mut b, _pki } = saved_pair("standby = true\n");
    let before = view(&a);
    a.kill();
    lose_site(&mut b);
    lose_site(&mut a);
    b.wait_for_peers(true);

    assert_eq!(restore(&b, "-A")["whole"], true);
    wait_for_inbox([&a, &b], &["two", "three"]);
    assert_eq!(view(&a), before);
    assert!(save(&a, ADA, "new") > 65_536);
    wait_for_inbox([&a, &b], &["two", "three", "new"]);
}

#[test]
fn a_cluster_restores_the_backup_of_a_single_node_on_all_its_nodes() {
    const USERS: usize = 6;
    let mut nodes = Nodes::prepare(3, 3, USERS);
    let mut single = start("", TO_DIRECTORY);
    single.restart_with("path = \"users\"", &format!("path = {:?}", nodes.path("users")));
    for number in 0..USERS {
        save(&single, &user(number), &user(number));
    }
    back_up(&single);

    for id in 1..=3 {
        nodes.configure(id, 3, &format!("[backup]\nto = {:?}\n", single.path("backup")));
    }
    nodes.start_all();
    for id in [2, 3] {
        nodes.roost(id, &["restore", "-A"]).ok();
    }
    for user in (0..USERS).map(user) {
        let found = nodes.roost(1, &["fetch", &user, "uid hdr.subject", "all"]).ok();
        assert_eq!(found.trim(), format!("uid: 1\nhdr.subject: {user}"));
    }
}

//! Two sites start on the stores of the two servers of a pair.

use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::pair::{Pair, pair};
use crate::user_databases::deliver;

/// Both sites get the same Maildirs, with `count` copies of `message` for each user.
fn start(adopt: &str, count: usize, message: &str) -> Pair {
    let mut sites = pair([("", ""); 2]);
    for node in [&mut sites.a, &mut sites.b] {
        node.stop();
        node.edit_config("[mail]", &format!("[mail]\nadopt = {adopt:?}"));
    }

    for node in [&mut sites.a, &mut sites.b] {
        // The sites start afresh, because they may have opened the accounts already.
        for lost in ["mail/.roost", "mail/example.org", "state"].map(|name| node.path(name)) {
            if lost.exists() {
                std::fs::remove_dir_all(lost).unwrap();
            }
        }
        for maildir in ["ada", "grace"].map(|user| format!("mail/example.org/{user}/Maildir")) {
            let mut list = "3 V1700000000 N1000\n".to_owned();
            for uid in 1..=count {
                node.write(&format!("{maildir}/cur/{uid}.old:2,S"), message);
                list += &format!("{uid} :{uid}.old\n");
            }
            node.write(&format!("{maildir}/dovecot-uidlist"), &list);
        }
        node.take_ownership("mail");
        node.start_again();
    }
    sites.a.wait_for_peers(true);
    sites
}

fn adopt(node: &Node) {
    node.roost(&["adopt", node.path("mail/example.org/ada/Maildir").to_str().unwrap(), "--user", ADA]).ok();
}

fn sent_bytes(node: &Node) -> usize {
    let stats = node.roost(&["stats", "--json"]).json();
    let classes = stats["metrics"]["roost_replication_sent_bytes_total"].as_object().unwrap();
    classes.values().map(|bytes| bytes.as_f64().unwrap() as usize).sum()
}

#[test]
fn mail_that_both_have_does_not_cross_the_link() {
    const COUNT: usize = 40;
    let message = format!("Subject: old\n\n{}", "some text\n".repeat(5000));
    let sites = start("automatic", COUNT, &message);

    // Each site sends its changes in order, so its adoption has arrived when its delivery has.
    for (node, subject) in [(&sites.a, "here"), (&sites.b, "there")] {
        assert_eq!(deliver(node, ADA, subject), 250);
    }
    for node in [&sites.a, &sites.b] {
        eventually("both deliveries", || (node.count_in("INBOX") == COUNT + 2).then_some(()));
    }

    let sent = sent_bytes(&sites.a) + sent_bytes(&sites.b);
    assert!((1..COUNT * message.len() / 20).contains(&sent), "{sent}");
}

#[test]
fn neither_site_touches_a_store_before_its_manual_adoption() {
    let sites = start("manual", 1, "Subject: old\n\n");
    let is_served = |node: &Node, user: &str| node.path(&format!("mail/example.org/{user}/.roost")).exists();

    adopt(&sites.a);
    assert_eq!([ADA, GRACE].map(|user| deliver(&sites.a, user, "new")), [250, 451]);
    eventually("site b refuses the account", || {
        sites.a.peer_status().to_string().contains("roost adopt").then_some(())
    });
    assert_eq!(deliver(&sites.b, ADA, "early"), 451);
    assert!(!is_served(&sites.b, "ada"));

    adopt(&sites.b);
    eventually("site b has the new mail", || (sites.b.inbox_subjects(ADA) == ["old", "new"]).then_some(()));
    assert!(!is_served(&sites.a, "grace") && !is_served(&sites.b, "grace"));
}

//! Two sites start on the stores of the two servers of a pair.

use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::pair::{Pair, pair};
use crate::user_databases::deliver;

/// Both sites get the same Maildirs, with one message for each user.
fn start() -> Pair {
    let mut sites = pair([("", ""); 2]);
    for node in [&mut sites.a, &mut sites.b] {
        node.stop();
        node.edit_config("[mail]", "[mail]\nadopt = \"manual\"");
    }

    for node in [&mut sites.a, &mut sites.b] {
        // The sites start afresh, because they may have opened the accounts already.
        for lost in ["mail/.roost", "mail/example.org", "state"].map(|name| node.path(name)) {
            if lost.exists() {
                std::fs::remove_dir_all(lost).unwrap();
            }
        }
        for maildir in ["ada", "grace"].map(|user| format!("mail/example.org/{user}/Maildir")) {
            node.write(&format!("{maildir}/cur/1.old:2,S"), "Subject: old\n\n");
            node.write(&format!("{maildir}/dovecot-uidlist"), "3 V1700000000 N8\n7 :1.old\n");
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

#[test]
fn neither_site_touches_a_store_before_its_manual_adoption() {
    let sites = start();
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

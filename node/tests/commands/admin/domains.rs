//! `roost domain rename` and `roost domain delete`.

use crate::backup::fixture::shell;
use crate::fixtures::node::{ADA, GRACE, Node, eventually};

const OTHER: &str = "alan@example.net";

fn start(sections: &str) -> Node {
    let node = Node::prepare().with_sections(sections).started();
    set_users(&node, &[ADA, GRACE, OTHER]);
    for user in [ADA, GRACE, OTHER] {
        assert!(node.deliver_to(user, user).starts_with("250"));
    }
    node
}

fn set_users(node: &Node, users: &[&str]) {
    node.set_users(users.iter().map(|user| format!("{user}:{{PLAIN}}x\n")).collect::<Vec<_>>().concat());
}

#[test]
fn a_domain_is_renamed_with_the_accounts_of_its_former_users() {
    let node = start("");
    set_users(&node, &[ADA, OTHER]);

    let planned =
        node.roost(&["domain", "rename", "example.org", "example.com", "--dry-run", "--json"]).json();
    assert_eq!(planned["accounts"][1]["new_name"], "grace@example.com");
    assert_eq!(node.inbox_subjects(ADA), [ADA]);

    let renamed = node.roost(&["domain", "rename", "Example.ORG", "example.com", "--json"]).json();
    assert_eq!(renamed["accounts"], planned["accounts"]);
    set_users(&node, &["ada@example.com", OTHER]);
    node.roost(&["account", "relocate", "-A"]).ok();

    shell(&node, "rm -r mail/example.org");
    for (user, subject) in [("ada@example.com", ADA), ("grace@example.com", GRACE), (OTHER, OTHER)] {
        assert_eq!(node.inbox_subjects(user), [subject]);
    }
    eventually("all is well", || (node.roost(&["check"]).code == 0).then_some(()));
}

#[test]
fn a_domain_is_deleted_except_for_its_held_accounts() {
    let node = start("");
    node.roost(&["hold", "set", GRACE, "--reason=x"]).ok();
    node.roost(&["domain", "delete", "example.org"]).fails(64);
    node.roost(&["domain", "delete", "*.org", "--yes"]).fails(64);
    node.roost(&["domain", "delete", "example.com", "--yes"]).fails(67);

    for (option, left) in [("--dry-run", 1), ("--yes", 0)] {
        assert!(node.roost(&["domain", "delete", "example.org", option]).fails(77).contains(GRACE));
        assert_eq!([ADA, GRACE, OTHER].map(|user| node.inbox_count(user)), [left, 1, 1]);
    }
}

#[test]
fn a_retention_rule_covers_both_spellings_of_its_domain() {
    let node = start("[[retention]]\nusers = [\"*@büro.example\"]\nkeep = \"7y\"\n");
    let user = "ada@xn--bro-hoa.example";
    set_users(&node, &[user]);
    assert!(node.deliver_to(user, "kept").starts_with("250"));

    node.roost(&["account", "delete", user, "--yes"]).fails(77);
    node.roost(&["domain", "delete", "büro.example", "--yes"]).fails(77);
    assert_eq!(node.inbox_subjects(user), ["kept"]);
}

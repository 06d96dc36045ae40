//! What a backup saves, and what it can skip.

use std::time::Duration;

use testkit::storage::{P256, encryption_keys};

use super::fixture::{TO_DIRECTORY, back_up, lose_site, shell, start};
use crate::fixtures::clock::FakeWallClock;
use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::nodes::{Nodes, user};
use crate::fixtures::pair::pair;

const HOME: &str = "mail/example.org/ada";

pub(super) fn save(node: &Node, user: &str, subject: &str) {
    node.save(user, "INBOX", &format!("Subject: {subject}\r\n\r\nhello\r\n"));
}

/// Loses the site, and returns the subjects that a restore gives Ada.
pub(super) fn restored_subjects(node: &mut Node) -> Vec<String> {
    lose_site(node);
    node.roost(&["restore", "-A"]).ok();
    node.inbox_subjects(ADA)
}

/// The number of messages in each of a user's backups.
pub(super) fn backups_of(node: &Node, user: &str) -> Vec<u64> {
    let listed = node.roost(&["backup", "list", user, "--json"]).json();
    listed["backups"].as_array().unwrap().iter().map(|backup| backup["messages"].as_u64().unwrap()).collect()
}

#[test]
fn only_changes_are_saved_and_none_is_missed() {
    let mut node = start("", TO_DIRECTORY);
    save(&node, ADA, "one");
    save(&node, GRACE, "other");
    node.stop();
    node.start_again();
    assert_eq!(back_up(&node)["saved"], 2);
    assert_eq!(back_up(&node)["opened"], 0);

    node.stop();
    node.start_again();
    assert_eq!(back_up(&node)["opened"], 0);

    // The same body again, and a kill before the account can be closed.
    save(&node, ADA, "one");
    node.kill();
    node.start_again();
    let run = back_up(&node);
    assert_eq!([&run["saved"], &run["opened"], &run["written_bodies"]], [1, 1, 0]);

    shell(&node, &format!("printf 'Subject: outside\\n\\nx\\n' > {HOME}/Maildir/new/1700000000.1.mx"));
    assert_eq!(back_up(&node)["written_bodies"], 1);
    assert_eq!(restored_subjects(&mut node), ["one", "one", "outside"]);
}

#[test]
fn an_mbox_that_was_never_opened_is_saved() {
    let mut node = start("location = \"mbox:~/mail:INBOX=~/spool\"", TO_DIRECTORY);
    let append = |subject: &str| {
        let message =
            format!("From a@example.org Thu Jan  1 00:00:00 2015\\nSubject: {subject}\\n\\nx\\n\\n");
        shell(
            &node,
            &format!("mkdir -p {HOME}; printf '{message}' >> {HOME}/spool; touch -d -1min {HOME}/spool"),
        );
    };

    append("one");
    node.take_ownership("mail/example.org");
    assert_eq!(back_up(&node)["saved"], 1);
    append("two");
    assert_eq!(back_up(&node)["saved"], 1);

    assert_eq!(shell(&node, "ls mail/example.org"), "ada\n", "no other account is created");
    assert_eq!(restored_subjects(&mut node), ["one", "two"]);
}

#[test]
fn encrypted_mail_on_the_alternative_volume_is_saved_for_its_key_alone() {
    let mut node = start("format = \"mdbox\"\nalternative = \"run/old\"", TO_DIRECTORY);
    let keys = encryption_keys(&node.path("key"), P256);
    node.restart_with("[mail]\n", &format!("[mail]\n{keys}"));
    shell(&node, "mkdir -m 777 run/old");
    save(&node, ADA, "confidential");
    node.roost(&["altmove", ADA, "--before", "2090-01-01"]).ok();

    back_up(&node);
    assert_eq!(shell(&node, "grep -rlE 'confidential|ada@' backup || true"), "");
    shell(&node, "rm -r run/old/*");

    node.edit_config(&keys, "");
    lose_site(&mut node);
    let refused = node.roost(&["restore", "-A"]);
    assert!(refused.code != 0 && refused.stderr.contains("private_keys"), "{}", refused.stderr);

    node.edit_config("[mail]\n", &format!("[mail]\n{keys}"));
    assert_eq!(restored_subjects(&mut node), ["confidential"]);
}

#[test]
fn a_prune_follows_keep_and_legal_holds() {
    let mut node = start("", &format!("{TO_DIRECTORY}keep = {{ daily = 2, weekly = 0, monthly = 0 }}\n"));
    let Some(clock) = FakeWallClock::attach(&mut node) else { return };
    for subject in ["one", "two"] {
        save(&node, ADA, subject);
        save(&node, GRACE, subject);
        back_up(&node);
    }
    node.roost(&["hold", "set", GRACE, "--reason=x"]).ok();

    clock.set_ahead(Duration::from_secs(5 * 86_400));
    node.roost(&["backup", "prune"]).ok();
    assert_eq!(backups_of(&node, ADA), [1, 2], "a jump of the clock expires nothing");

    node.roost(&["purge", "-A", "--trust-clock"]).ok();
    node.roost(&["backup", "prune"]).ok();
    assert_eq!(backups_of(&node, ADA), [2]);
    assert_eq!(backups_of(&node, GRACE), [1, 2]);
    node.roost(&["backup", "check"]).ok();
}

#[test]
fn a_standby_follows_its_schedule() {
    let sites = pair([("", ""), ("standby = true\n", &format!("{TO_DIRECTORY}every = \"1s\"\n"))]);
    for count in 1..=2 {
        save(&sites.a, ADA, "replicated");
        eventually("the standby saves the message", || {
            let is_listed = sites.b.roost(&["backup", "list", ADA]).code == 0;
            (is_listed && backups_of(&sites.b, ADA).contains(&count)).then_some(())
        });
    }
}

#[test]
fn a_cluster_saves_every_account_also_after_losing_a_node() {
    const USERS: usize = 6;
    let mut nodes = Nodes::prepare(3, 3, USERS);
    for id in 1..=3 {
        nodes.configure(id, 3, "[backup]\nto = \"../backup\"\n");
    }
    nodes.start_all();
    for number in 0..USERS {
        nodes.save(number % 3 + 1, &user(number), "Subject: one\r\n\r\nx\r\n");
    }
    let saved_messages = |nodes: &Nodes, id| -> u64 {
        nodes.roost(id, &["backup", "create", "-A"]).ok();
        let listed = nodes.roost(id, &["backup", "list", "--json"]).json();
        listed["backups"].as_array().unwrap().iter().map(|backup| backup["messages"].as_u64().unwrap()).sum()
    };
    assert_eq!(saved_messages(&nodes, 1), 6);

    nodes.save(1, &user(0), "Subject: two\r\n\r\nx\r\n");
    let owner = nodes.owner(1, &user(0));
    let survivor = owner % 3 + 1;
    nodes.kill(owner);
    assert_eq!(saved_messages(&nodes, survivor), 7);
    nodes.roost(survivor, &["backup", "prune"]).ok();
    nodes.roost(survivor, &["backup", "check"]).ok();
}

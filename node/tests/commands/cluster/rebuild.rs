//! `roost cluster rebuild`: recovering from the mail tree after every node has lost its `state_dir`.

use std::path::{Path, PathBuf};

use crate::fixtures::node::{eventually, run};
use crate::fixtures::nodes::{Nodes, user};

const USERS: usize = 4;

fn rebuild(nodes: &Nodes, id: usize) -> crate::fixtures::node::CliOutput {
    let config = nodes.path(&format!("a{id}/roost.toml"));
    run(&["cluster", "rebuild", "--config", config.to_str().unwrap()], b"")
}

fn mail_of(nodes: &Nodes, id: usize, number: usize) -> String {
    nodes.roost(id, &["fetch", &user(number), "uid text", "all"]).ok()
}

/// The newest segment of an account's journal.
fn newest_segment(home: &Path) -> PathBuf {
    let names = std::fs::read_dir(home.join(".roost/j")).unwrap().map(|entry| entry.unwrap().path());
    names.max().unwrap()
}

#[test]
#[ignore = "qualify: founds and rebuilds a site, which takes a minute"]
fn a_site_that_lost_every_state_dir_is_rebuilt_and_all_mail_is_there_under_its_uids() {
    lose_and_rebuild(1, 1);
}

#[test]
#[ignore = "qualify: founds and rebuilds several Raft groups, which takes a minute"]
fn a_site_can_be_rebuilt_with_a_different_number_of_raft_groups() {
    lose_and_rebuild(4, 3);
}

fn lose_and_rebuild(groups: u16, groups_then: u16) {
    let mut nodes = Nodes::start_with_groups(USERS, groups);
    for number in 0..USERS {
        for token in ["one", "two", "three"] {
            nodes.save(number % 3 + 1, &user(number), &format!("Subject: {token}\r\n\r\n{token}\r\n"));
        }
    }
    nodes.roost(1, &["expunge", &user(0), "uid", "2"]).ok();
    let before: Vec<String> = (0..USERS).map(|number| mail_of(&nodes, 1, number)).collect();
    assert!(before[0].contains("one") && !before[0].contains("two"), "{}", before[0]);

    let refused = rebuild(&nodes, 1).fails(70);
    assert!(refused.contains("stop this node first"), "{refused}");
    (1..=3).for_each(|id| nodes.stop(id));
    let refused = rebuild(&nodes, 1).fails(70);
    assert!(
        refused.contains("still has its coordination state") && refused.contains("start it"),
        "{refused}"
    );

    for id in 1..=3 {
        std::fs::remove_dir_all(nodes.path(&format!("a{id}/state"))).unwrap();
        nodes.edit(id, &format!("groups = {groups}"), &format!("groups = {groups_then}"));
    }
    // A node that starts without its state logs what to do. While it runs, a rebuild is refused.
    nodes.launch(2);
    eventually("node 2 says what to do", || nodes.log(2).contains("roost cluster rebuild").then_some(()));
    let refused = rebuild(&nodes, 1).fails(70);
    assert!(refused.contains("node 2 is running"), "{refused}");
    nodes.stop(2);

    // Corrupt acknowledged records in one account's journal.
    let home = nodes.path(&format!("mail/example.org/user{}", USERS - 1));
    let segment = newest_segment(&home);
    let mut bytes = std::fs::read(&segment).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle..middle + 8].copy_from_slice(&[0xaa; 8]);
    std::fs::write(&segment, bytes).unwrap();

    let told = rebuild(&nodes, 1);
    assert!(told.stdout.contains(&format!("rebuilt from {USERS} accounts")), "{told:?}");
    let skipped = told.fails(65);
    assert!(skipped.contains("skipped") && skipped.contains("mail/example.org/user3"), "{skipped}");
    assert!(skipped.contains("incarnation 2"), "{skipped}");

    (1..=3).for_each(|id| nodes.launch(id));
    (1..=3).for_each(|id| nodes.wait_ready(id));
    for id in 1..=3 {
        for (number, before) in before.iter().enumerate().take(USERS - 1) {
            assert_eq!(mail_of(&nodes, id, number), *before, "user {number} at node {id}");
        }
        let status = nodes.status(id);
        let beside = if groups_then > 1 { usize::from(groups_then) } else { 0 };
        assert_eq!((&status["incarnation"], status["groups"].as_array().unwrap().len()), (&2.into(), beside));
    }
    let lost = nodes.roost(1, &["fetch", &user(USERS - 1), "uid", "all"]);
    assert_ne!(lost.code, 0, "it is not served as if nothing had been: {lost:?}");
    nodes.save(2, &user(0), "Subject: four\r\n\r\nfour\r\n");
    let after = mail_of(&nodes, 3, 0);
    assert!(after.starts_with(before[0].trim_end_matches('\u{c}')) && after.contains("uid: 4"), "{after}");
}

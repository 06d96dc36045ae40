//! Machines go back to snapshots of their `state_dir`, while the mail volume stays (L-RS2).

use std::path::Path;
use std::process::Command;

use nix::sys::signal::Signal;
use serde_json::Value;

use super::one_tree::refusal;
use crate::fixtures::node::{ADA, CliOutput, Node, eventually, run};
use crate::fixtures::nodes::{Nodes, user};
use crate::joining::machine::Machine;

const REBUILD: &str = "roost cluster rebuild";
const SNAPSHOT: &str = "cp -a state snapshot";
const REVERT: &str = "rm -r state && mv snapshot state";
/// What the refusal asks for on each node.
const DISCARD: &str = "mv state/raft discarded";

#[track_caller]
fn shell(directory: &Path, script: &str) {
    CliOutput::from(Command::new("sh").args(["-c", script]).current_dir(directory).output().unwrap()).ok();
}

fn rebuild(config: &Path) {
    run(&["cluster", "rebuild", "--config", config.to_str().unwrap()], b"").ok();
}

fn save(nodes: &Nodes, number: usize, subject: &str) {
    nodes.save(1, &user(number), &format!("Subject: {subject}\r\n\r\n"));
}

/// The UIDVALIDITY, UIDs, flags and subjects of both users.
fn mail(nodes: &Nodes) -> [(Value, String); 2] {
    [user(0), user(1)].map(|user| {
        let dump = nodes.roost(2, &["dump", &user]).json();
        let uid_validity = dump["mailboxes"][0]["uidvalidity"].clone();
        assert!(uid_validity.is_number(), "{dump}");
        (uid_validity, nodes.roost(2, &["fetch", &user, "uid flags hdr.subject", "all"]).ok())
    })
}

/// Three nodes that have changed one account and begun another since their snapshots.
fn changed_since_snapshots(format: &str) -> Nodes {
    let mut nodes = Nodes::prepare(3, 3, 2);
    for id in nodes.ids() {
        nodes.edit(id, "[mail]\n", &format!("[mail]\nformat = \"{format}\"\n"));
    }
    nodes.start_unsettled();
    save(&nodes, 0, "one");
    save(&nodes, 0, "two");

    for id in nodes.ids() {
        nodes.signal(id, Signal::SIGSTOP);
    }
    shell(&nodes.path(""), &format!("for node in a1 a2 a3; do (cd $node && {SNAPSHOT}) || exit; done"));
    for id in nodes.ids() {
        nodes.signal(id, Signal::SIGCONT);
    }

    for subject in ["three", "four", "five"] {
        save(&nodes, 0, subject);
    }
    nodes.roost(1, &["expunge", &user(0), "uid", "1"]).ok();
    nodes.roost(1, &["flags", "add", &user(0), "\\Flagged", "uid", "2"]).ok();
    save(&nodes, 1, "new");
    nodes
}

fn assert_rebuild_brings_back(nodes: &mut Nodes, before: &[(Value, String); 2]) {
    for id in nodes.ids() {
        shell(&nodes.path(&format!("a{id}")), DISCARD);
    }
    rebuild(&nodes.path("a1/roost.toml"));
    nodes.start_unsettled();
    assert_eq!(&mail(nodes), before);

    save(nodes, 0, "six");
    let added = nodes.roost(3, &["fetch", &user(0), "uid", "subject", "six"]).ok();
    assert!(added.contains("uid: 6"), "{added}");
}

#[test]
fn nodes_that_went_back_do_not_start_until_the_site_is_rebuilt() {
    let mut nodes = changed_since_snapshots("mdbox");
    let before = mail(&nodes);
    for id in nodes.ids() {
        nodes.stop(id);
    }

    // Node 3 stays current, and cannot outvote the others.
    for id in 1..=2 {
        shell(&nodes.path(&format!("a{id}")), REVERT);
        for _ in 0..2 {
            assert!(refusal(&nodes.path(&format!("a{id}/roost.toml"))).contains(REBUILD));
        }
    }
    assert_rebuild_brings_back(&mut nodes, &before);
}

#[test]
fn accounts_are_refused_if_the_nodes_died_before_they_left_a_mark() {
    let mut nodes = changed_since_snapshots("maildir");
    let before = mail(&nodes);
    for id in nodes.ids() {
        nodes.kill(id);
    }
    for id in nodes.ids() {
        shell(&nodes.path(&format!("a{id}")), REVERT);
    }
    // On a slow machine, a node had the time.
    shell(&nodes.path(""), "rm -rf mail/.roost/marks");

    nodes.start_unsettled();
    for user in [user(0), user(1)] {
        eventually("the refusal", || {
            let saved = nodes.roost_with(1, &["save", &user], b"Subject: refused\r\n\r\n");
            assert_ne!(saved.code, 0);
            saved.stderr.contains(REBUILD).then_some(())
        });
    }
    eventually("the verdict", || {
        nodes.roost_once(2, &["fetch", &user(0), "uid", "all"]).fails(75);
        nodes.roost_once(2, &["check"]).stdout.contains(REBUILD).then_some(())
    });

    for id in nodes.ids() {
        nodes.kill(id);
    }
    assert_rebuild_brings_back(&mut nodes, &before);
}

#[test]
fn the_only_delivery_since_a_copy_of_the_state_keeps_its_message_and_its_uid_unused() {
    for format in ["maildir", "mdbox"] {
        let mut machine = Machine::initialized(None);
        machine.edit_config("[mail]\n", &format!("[mail]\nformat = \"{format}\"\n"));
        machine.start();
        machine.deliver("one");
        machine.signal(Signal::SIGSTOP);
        shell(&machine.path(""), SNAPSHOT);
        machine.signal(Signal::SIGCONT);

        machine.deliver("two");
        machine.kill();
        // On a slow machine, the node had the time for a mark.
        shell(&machine.path(""), &format!("{REVERT} && rm -r mail/.roost/marks"));
        machine.start();

        machine.deliver("three");
        let mut subjects = machine.subjects();
        subjects.sort();
        assert_eq!(subjects, ["one", "three", "two"], "{format}");
        assert!(!machine.roost(&format!("fetch {ADA} hdr.subject uid 2")).ok().contains("three"));
    }
}

#[test]
fn a_running_node_leaves_a_mark_after_a_change() {
    let mut machine = Machine::first();
    machine.deliver("one");
    machine.signal(Signal::SIGSTOP);
    shell(&machine.path(""), SNAPSHOT);
    let copied = std::fs::read(machine.path("mail/.roost/marks/1")).unwrap();
    machine.signal(Signal::SIGCONT);

    machine.deliver("two");
    eventually("a new mark", || {
        (std::fs::read(machine.path("mail/.roost/marks/1")).unwrap() != copied).then_some(())
    });
    machine.kill();
    shell(&machine.path(""), REVERT);
    assert!(refusal(&machine.config()).contains(REBUILD));

    shell(&machine.path(""), DISCARD);
    rebuild(&machine.config());
    machine.start();
    assert_eq!(machine.subjects(), ["one", "two"]);
}

#[test]
fn a_node_that_was_down_does_not_serve_with_an_arbiter_that_went_back() {
    let mut first = Machine::first();
    let mut second = first.invite("node");
    let mut arbiter = first.invite("arbiter");
    first.verdict(0, "3 of 3 nodes ready");
    second.kill();
    for machine in [&mut first, &mut arbiter] {
        machine.kill();
        shell(&machine.path(""), SNAPSHOT);
    }

    arbiter.launch();
    first.start();
    eventually("mail is accepted", || first.accepts(ADA, "later").then_some(()));
    let subjects = first.subjects();
    for machine in [&mut first, &mut arbiter] {
        machine.kill();
        shell(&machine.path(""), REVERT);
    }

    arbiter.launch();
    for machine in [&mut first, &mut second] {
        machine.launch();
        assert_eq!(machine.exit_code(), Some(78));
        assert!(machine.log().contains(REBUILD));
    }

    arbiter.kill();
    for machine in [&first, &second, &arbiter] {
        shell(&machine.path(""), DISCARD);
    }
    rebuild(&second.config());
    for machine in [&mut first, &mut second, &mut arbiter] {
        machine.launch();
    }
    first.verdict(0, "3 of 3 nodes ready");
    assert!(subjects.contains(&"later".to_owned()) && first.subjects() == subjects, "{subjects:?}");
}

#[test]
fn a_lone_node_starts_with_a_copy_of_its_state_only_on_the_same_copy_of_its_mail() {
    let mut node = Node::start();
    node.save(ADA, "INBOX", "Subject: one\r\n\r\n");
    node.stop();
    shell(&node.path(""), "mkdir backup && cp -a mail state backup && cp -a state snapshot");
    node.start_again();
    node.save(ADA, "INBOX", "Subject: two\r\n\r\n");
    node.kill();

    shell(&node.path(""), REVERT);
    assert!(refusal(&node.path("roost.toml")).contains(REBUILD));
    shell(&node.path(""), DISCARD);
    rebuild(&node.path("roost.toml"));
    node.start_again();
    assert_eq!(node.inbox_subjects(ADA), ["one", "two"]);

    node.stop();
    shell(&node.path(""), "rm -r mail state && mv backup/* .");
    node.start_again();
    assert_eq!(node.inbox_subjects(ADA), ["one"]);
}

#[test]
fn a_node_that_resumes_with_its_memory_exits_and_stays_refused() {
    let mut node = Node::start();
    // This is what the node would have written after the snapshot.
    let mut record: Value = serde_json::from_str(&node.read("mail/.roost/marks/1")).unwrap();
    record["generated"]["number"] = 9.into();
    node.write("mail/.roost/marks/1", &record.to_string());

    eventually("the alarm", || node.log().contains(REBUILD).then_some(()));
    assert_eq!(node.stop().code(), Some(78));
    assert!(refusal(&node.path("roost.toml")).contains(REBUILD));
}

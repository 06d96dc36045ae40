//! A node that defers its users, is slow or keeps crashing leaves the accounts to the others.

use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::fixtures::node::{TIMEOUT, converse, eventually};
use crate::fixtures::nodes::{Nodes, user};

const USERS: usize = 6;

fn member(nodes: &Nodes, id: usize) -> Value {
    nodes.status(1)["nodes"][id - 1].clone()
}

fn wait_until_aside(nodes: &Nodes, id: usize, cause: &str, mut meanwhile: impl FnMut()) {
    eventually("the node stands aside", || {
        meanwhile();
        let member = member(nodes, id);
        let verdict = nodes.roost_once(1, &["check"]).stdout;
        let is_named = verdict.contains("has handed its accounts to the others") && verdict.contains(cause);
        (member["weight"] == 0 && member["buckets"] == 0 && is_named).then_some(())
    });
}

fn logs_in(nodes: &Nodes, id: usize, number: usize) -> bool {
    let login = format!("a LOGIN {} secret", user(number));
    converse(nodes.connect(id, "imap").unwrap().stream, &[&login, "b LOGOUT"]).contains("a OK ")
}

#[test]
fn a_node_steps_aside_if_it_defers_the_users_whom_the_others_serve() {
    let mut nodes = Nodes::prepare(3, 3, USERS);
    let program = |nodes: &Nodes, id| nodes.path(&format!("after-login-{id}"));
    for id in nodes.ids() {
        let program = program(&nodes, id);
        std::fs::write(&program, "#!/bin/sh\nexec \"$@\"\n").unwrap();
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
        nodes.configure(id, 3, &format!("[[auth.post_login]]\ncommand = [{program:?}]\n"));
    }
    nodes.start_all();
    assert!(logs_in(&nodes, 3, 0));

    std::fs::write(program(&nodes, 3), "#!/bin/missing\n").unwrap();
    wait_until_aside(&nodes, 3, "most logins fail there", || {
        for number in 0..USERS {
            assert!(!logs_in(&nodes, 3, number));
            logs_in(&nodes, 1, number);
        }
    });

    assert!(nodes.http_get(3, "/readyz?for=traffic").contains("503"));
    assert!((0..USERS).all(|number| logs_in(&nodes, 1, number)));
    assert!([1, 2].iter().all(|id| member(&nodes, *id)["weight"] != 0));
}

#[test]
fn a_node_in_a_crash_loop_takes_no_accounts() {
    let mut nodes = Nodes::start(1);
    let restart = |nodes: &mut Nodes, end: fn(&mut Nodes, usize)| {
        end(nodes, 3);
        nodes.launch(3);
        nodes.wait_ready(3);
        nodes.status(3)["unfit"].clone()
    };

    for end in [Nodes::kill, Nodes::kill, Nodes::stop, Nodes::kill, Nodes::kill] {
        assert_eq!(restart(&mut nodes, end), Value::Null);
    }
    assert_ne!(restart(&mut nodes, Nodes::kill), Value::Null);
    wait_until_aside(&nodes, 3, "keeps crashing", || {});
    assert!(logs_in(&nodes, 3, 0));
}

#[test]
fn a_slow_node_hands_over_its_open_accounts_with_their_sessions() {
    let nodes = Nodes::start(1);
    nodes.move_account(&user(0), 3);
    let mut session = nodes.connect(1, "imap").unwrap();
    session.request(&format!("a LOGIN {} secret", user(0)), "a OK ");
    session.request("b SELECT INBOX", "b OK ");

    let starve = || {
        nodes.signal(3, Signal::SIGSTOP);
        std::thread::sleep(Duration::from_millis(600));
        nodes.signal(3, Signal::SIGCONT);
        nodes.log(3).contains("for a processor").then_some(())
    };
    testkit::wait::until_every(Duration::from_millis(50), TIMEOUT, starve).expect("the node steps aside");

    eventually("the node has no buckets", || (member(&nodes, 3)["buckets"] == 0).then_some(()));
    let log = nodes.log(3);
    assert!(
        log.split_once("for a processor").unwrap().1.contains("accounts have moved to another node"),
        "{log}"
    );
    session.request("c NOOP", "c OK ");
}

#[test]
fn a_node_that_loses_its_lease_twice_within_a_minute_waits() {
    let mut nodes = Nodes::start(1);
    for _ in 0..2 {
        eventually("the node has buckets", || (member(&nodes, 3)["buckets"] != 0).then_some(()));
        nodes.signal(3, Signal::SIGSTOP);
        eventually("its lease has ended", || (member(&nodes, 3)["buckets"] == 0).then_some(()));
        nodes.signal(3, Signal::SIGCONT);
        nodes.wait_ready(3);
    }
    wait_until_aside(&nodes, 3, "keeps losing touch", || {});
}

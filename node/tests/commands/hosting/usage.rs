//! The sums for billing equal what the accounts have.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{ALAN, Panel};
use crate::fixtures::node::{ADA, GRACE, TIMEOUT, eventually};
use crate::joining::machine::Machine;

/// The accounts, messages and bytes of each domain.
type Sums = BTreeMap<String, [u64; 3]>;

fn sums(machine: &Machine, by: &str) -> Sums {
    let answer =
        || Some(machine.roost(&format!("quota get -A --by {by} --json"))).filter(|output| output.code == 0);
    let rows = eventually("the sums", answer).json();
    let figures = |row: &Value| ["accounts", "messages", "storage"].map(|name| row[name].as_u64().unwrap());
    rows.as_array()
        .unwrap()
        .iter()
        .map(|row| (row["name"].as_str().unwrap().to_owned(), figures(row)))
        .collect()
}

/// Takes the sums first, because asking an account corrects its entry.
#[track_caller]
fn assert_sums(machine: &Machine, users: &[&str]) {
    let [of_domains, of_groups] = ["domain", "group"].map(|by| sums(machine, by));

    let mut expected = Sums::new();
    for user in users {
        let quota = machine.roost(&format!("quota get {user} --json")).json();
        let [accounts, messages, bytes] =
            expected.entry(user.split_once('@').unwrap().1.to_owned()).or_default();
        *accounts += 1;
        *messages += quota["messages"]["used"].as_u64().unwrap();
        *bytes += quota["storage"]["used"].as_u64().unwrap();
    }
    assert_eq!([&of_domains, &of_groups], [&expected; 2]);
}

fn deliver_to_all(machine: &Machine, users: &[&str], subject: &str) {
    for user in users {
        eventually("the delivery", || machine.accepts(user, subject).then_some(()));
    }
}

fn accounts_opened(machine: &Machine) -> String {
    let metrics = testkit::http::get(machine.http, "/metrics", None, TIMEOUT).unwrap();
    let line = metrics.lines().find_map(|line| line.strip_prefix("roost_accounts_opened_total "));
    line.unwrap_or("0").to_owned()
}

#[test]
fn the_sums_follow_a_restart_a_crash_a_rename_a_deletion_and_a_restore() {
    let Some(panel) = Panel::start() else { return };
    let mut machine = panel.first_node().started();
    let users = [ADA, GRACE, ALAN];
    deliver_to_all(&machine, &users, "one");
    assert_sums(&machine, &users);

    deliver_to_all(&machine, &users, "two");
    machine.stop(testkit::process::ServerProcess::close_input).unwrap();
    machine.start();
    assert_eq!(sums(&machine, "group")["example.org"][1], 4);
    assert_eq!(accounts_opened(&machine), "0");
    assert_sums(&machine, &users);

    deliver_to_all(&machine, &users[1..], "three");
    machine.kill();
    machine.start();
    assert_sums(&machine, &users);

    panel.rename(&machine, GRACE, "grace@example.com");
    let users = [ADA, "grace@example.com", ALAN];
    assert_sums(&machine, &users);

    machine.roost("backup create -A").ok();
    machine.roost(&format!("account delete {ALAN} --yes")).ok();
    assert_sums(&machine, &users[..2]);
    machine.roost(&format!("account undelete {ALAN}")).ok();
    assert_sums(&machine, &users);

    machine.roost(&format!("expunge {ADA} mailbox INBOX all")).ok();
    assert_sums(&machine, &users);
    machine.roost(&format!("restore {ADA}")).ok();
    assert_sums(&machine, &users);
    assert_eq!(
        [&sums(&machine, "group")["example.org"][1], &sums(&machine, "group")["example.com"][1]],
        [&2, &6]
    );
}

#[test]
fn every_node_and_the_second_site_have_the_sums_also_after_a_failover() {
    let Some(panel) = Panel::start() else { return };
    let first = panel.first_node();
    first.set("cluster.lease = '6s'");
    let first = first.started();
    let [second, mut third] = ["node"; 2].map(|role| first.invite(role));
    first.verdict(0, "3 of 3 nodes ready");
    let peer = first.invite("site b");

    let users = [ADA, GRACE, ALAN];
    for (user, node) in users.into_iter().zip([3, 2, 3]) {
        eventually("the move", || {
            (first.roost(&format!("cluster move {user} {node}")).code == 0).then_some(())
        });
    }
    deliver_to_all(&first, &users, "one");
    for machine in [&first, &second, &third] {
        assert_sums(machine, &users);
    }

    deliver_to_all(&second, &users, "two");
    third.kill();
    assert_sums(&first, &users);
    deliver_to_all(&second, &users, "three");
    assert_sums(&second, &users);

    let expected = sums(&first, "group");
    eventually("site b has the same sums", || (sums(&peer, "group") == expected).then_some(()));
    let limits = first.roost("quota get -A --by domain --json").json();
    assert_eq!([&limits[0]["storage_limit"], &limits[1]["storage_limit"]], [&Value::Null, &json!(1 << 20)]);
}

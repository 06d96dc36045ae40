//! Members and sites that get a new address.

use super::machine::Machine;
use crate::fixtures::node::{ADA, eventually};

/// Starts the machine again with a new `listen.peer`.
fn renumber(machine: &mut Machine) {
    machine.kill();
    machine.renumber().unwrap();
    machine.launch();
}

fn announce(console: &Machine, id: u8, machine: &Machine) {
    let line = format!("cluster add {id} --address {}", machine.peer);
    eventually("the site takes the address", || (console.roost(&line).code == 0).then_some(()));
}

#[test]
fn a_site_fails_over_to_a_node_and_an_arbiter_with_new_addresses() {
    let mut first = Machine::first();
    let mut second = first.invite("node");
    let mut arbiter = first.invite("arbiter");
    first.verdict(0, "3 of 3 nodes ready");

    // An address at which nothing answers is refused, and cuts nobody off.
    first.roost(&format!("cluster add 2 --address {}", testkit::reserve_port())).fails(75);
    first.verdict(0, "3 of 3 nodes ready");

    for (id, machine) in [(2, &mut second), (3, &mut arbiter)] {
        renumber(machine);
        announce(&first, id, machine);
        first.verdict(0, "3 of 3 nodes ready");
    }

    // Raft takes its addresses from the membership again after each election.
    first.roost("cluster transfer-leader 2").ok();
    first.roost("cluster transfer-leader 1").ok();
    first.kill();
    eventually("node 2 takes mail", || second.accepts(ADA, "one").then_some(()));

    first.start();
    second.kill();
    second.start();
    second.verdict(0, "3 of 3 nodes ready");
}

#[test]
fn a_site_is_not_well_while_a_member_has_a_wrong_address_for_another() {
    let first = Machine::first();
    let second = first.invite("node");
    let mut third = first.invite("node");
    first.verdict(0, "3 of 3 nodes ready");

    let wrong = testkit::reserve_port().to_string();
    let member = |id, peer: &str| format!("[[cluster.member]]\nid = {id}\npeer = \"{peer}\"\n");
    third.configure(&(member(2, &wrong) + &member(3, &third.peer.to_string())));
    third.kill();
    third.start();
    first.verdict(1, "nodes a2 and a3 do not reach each other");
    assert!(
        third
            .roost(&format!("cluster add 2 --address {}", second.peer))
            .fails(78)
            .contains("takes precedence")
    );

    third.edit_config(&wrong, &second.peer.to_string());
    assert!(third.roost("config reload").ok().contains("cluster.member[0].peer: applied"));
    first.verdict(0, "3 of 3 nodes ready");
}

#[test]
fn a_site_tells_its_peer_its_new_address_and_is_not_well_until_then() {
    let a = Machine::first();
    let mut b = a.invite("site b");
    b.verdict(0, "site a is");

    renumber(&mut b);
    b.verdict(1, "site a cannot reach this site");
    announce(&b, 1, &b);

    a.deliver("one");
    b.waits_for(&["one"]);
    b.verdict(0, "site a is");
}

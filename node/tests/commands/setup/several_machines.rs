//! Follows the guides for a cluster, a second site and an edge on simulated machines, and compares the output that they show.

use std::path::Path;

use crate::fixtures::guide::{MACHINES, Step, follow, part, steps_on_machines};
use crate::fixtures::old_server::has_tool;

const FIRST_NODE: &str = include_str!("../../../../docs/setup/first-node.md");
const CLUSTER: &str = include_str!("../../../../docs/setup/cluster.md");
const TWO_SITES: &str = include_str!("../../../../docs/setup/two-sites.md");
const EDGES: &str = include_str!("../../../../docs/setup/edges.md");

/// Each machine is a name, an address, and the name of the volume that it mounts at `/srv/mail`.
fn follow_on(machines: &[&str], steps: Vec<Step>) {
    let tools = ["/usr/bin/swaks", "/usr/bin/curl", "/usr/bin/openssl", "/usr/bin/ip", "/usr/bin/nsenter"];
    if !nix::unistd::geteuid().is_root() || !tools.into_iter().all(has_tool) {
        return testkit::skip("a client, or root to simulate machines, is missing");
    }
    if !Path::new("/proc/net/if_inet6").exists() {
        return testkit::skip_unsupported("this kernel has no IPv6");
    }

    follow(&format!("{MACHINES}machine {}\n", machines.join("\nmachine ")), &steps);
}

/// Follows the parts of a guide that begins with the first node, without its MTA, and with one message for Ada.
fn follow_beside_first_node(machine: &str, parts: &[&'static str]) {
    let start =
        r"on a1 'systemctl start roost; printf Subject:\ hello\\n\\n | roost deliver -d ada@example.org'";

    let mut steps = steps_on_machines(part(FIRST_NODE, "1. ", "3. "));
    steps.push(Step { script: start.to_owned(), shown: Vec::new() });
    steps.extend(parts.iter().copied().flat_map(steps_on_machines));

    follow_on(&["a1 10.0.0.1 a", machine], steps);
}

#[test]
fn the_cluster_guide_leads_to_three_nodes_that_fail_over() {
    let steps = steps_on_machines(part(CLUSTER, "1. ", "Next steps"));

    follow_on(&["a1 10.0.0.1 a", "a2 10.0.0.2 a", "a3 10.0.0.3 a"], steps);
}

#[test]
fn the_guide_for_two_sites_leads_to_a_message_at_both() {
    follow_beside_first_node("b1 10.1.0.1 b", &[part(TWO_SITES, "1. ", "A standby site")]);
}

#[test]
fn the_guide_for_two_sites_leads_to_a_standby() {
    let parts = [part(TWO_SITES, "1. ", "2. "), part(TWO_SITES, "A standby site", "Replication modes")];

    follow_beside_first_node("b1 10.1.0.1 b", &parts);
}

#[test]
fn the_guide_for_edges_leads_to_a_login_through_an_edge() {
    follow_beside_first_node("edge 10.0.0.21 none", &[part(EDGES, "1. ", "What to set where")]);
}

//! Nodes in network namespaces under host and network faults, for `ROOST_SITE_SECONDS` seconds.

use jepsen::hosts::missing;

use crate::hosts;

/// The faults that fit into a minute. `jepsen site` has more.
const NEMESES: &str = "cut,reject,one-way,loss,stop,kill,bounce,kill-all,rolling,full-disk,move";
const VOLUME_NEMESES: &str = "volume-unmount,volume-hang,volume-full,volume-fail";
const NODE_NEMESES: &str =
    "node-unmount,node-read-only,node-fail,node-hang,node-slow,node-state-hang,node-flap,node-starve";
const TWO_SITE_NEMESES: &str = "apart,kill,cut";

fn run_site(soak_seconds: u64, arguments: &[&str]) -> anyhow::Result<()> {
    let seed = testkit::seed(1).to_string();
    let seconds = testkit::size("ROOST_SITE_SECONDS", 20, soak_seconds).to_string();
    hosts::run(missing(), &[&["site", "--seed", &seed, "--seconds", &seconds], arguments].concat())
}

#[test]
fn a_site_whose_hosts_fail_loses_nothing() -> anyhow::Result<()> {
    run_site(75, &["--nemeses", NEMESES])
}

#[test]
#[ignore = "soak: it repeats the run above"]
fn a_site_behind_edges_loses_nothing() -> anyhow::Result<()> {
    run_site(60, &["--edges", "--nemeses", NEMESES])
}

/// Each fault comes once, and lasts only as long as its checks.
#[test]
#[ignore = "soak: its four faults keep both cores busy"]
fn a_volume_in_trouble_defers_only_its_own_users() -> anyhow::Result<()> {
    run_site(0, &["--seconds", "0", "--episodes", "4", "--nemeses", VOLUME_NEMESES])
}

#[test]
#[ignore = "soak: it repeats the run above, with longer faults and a peer"]
fn two_sites_whose_volumes_and_hosts_fail_lose_nothing() -> anyhow::Result<()> {
    let nemeses = format!("{VOLUME_NEMESES},kill,power-all");
    run_site(90, &["--sites", "2", "--episodes", "6", "--nemeses", &nemeses])
}

/// A third fault would have to wait for the end of a node's probation.
#[test]
#[ignore = "soak: each fault lasts until the node has stepped aside"]
fn an_unfit_node_steps_aside() -> anyhow::Result<()> {
    run_site(0, &["--seconds", "0", "--episodes", "2", "--nemeses", "node-unmount,node-starve"])
}

#[test]
#[ignore = "qualify: each node that has stepped aside takes a minute to return"]
fn an_unfit_node_steps_aside_for_each_cause() -> anyhow::Result<()> {
    let nemeses = format!("{NODE_NEMESES},node-peer-cut");
    run_site(0, &["--sites", "2", "--seconds", "0", "--episodes", "9", "--nemeses", &nemeses])
}

#[test]
#[ignore = "soak: each fault lasts for longer than a lease"]
fn a_node_behind_a_firewall_gives_up_its_accounts() -> anyhow::Result<()> {
    run_site(0, &["--seconds", "0", "--episodes", "2", "--nemeses", "node-drop,node-reject"])
}

#[test]
#[ignore = "qualify: it repeats the run above"]
fn a_learner_behind_a_firewall_gives_up_its_accounts() -> anyhow::Result<()> {
    let site = ["--nodes", "5", "--voters", "3"];
    run_site(
        0,
        &[&site[..], &["--seconds", "0", "--episodes", "6", "--nemeses", "node-drop,node-reject"]].concat(),
    )
}

#[test]
#[ignore = "qualify: the node must crash three times, and then waits"]
fn a_node_in_a_crash_loop_waits() -> anyhow::Result<()> {
    run_site(0, &["--seconds", "0", "--episodes", "1", "--nemeses", "node-crash-loop"])
}

#[test]
#[ignore = "soak: a node that has stepped aside takes a minute to return"]
fn a_node_whose_queries_fail_steps_aside() -> anyhow::Result<()> {
    run_site(0, &["--seconds", "0", "--episodes", "1", "--nemeses", "node-queries"])
}

#[test]
#[ignore = "soak: it waits for lookups that time out"]
fn a_node_rejoins_while_the_name_servers_are_slow_or_dead() -> anyhow::Result<()> {
    run_site(0, &["--seconds", "0", "--episodes", "2", "--nemeses", "names-slow,names-dead"])
}

#[test]
#[ignore = "qualify: it repeats the run for each cause"]
fn an_unfit_node_steps_aside_behind_edges() -> anyhow::Result<()> {
    run_site(0, &["--edges", "--seconds", "0", "--episodes", "4", "--nemeses", NODE_NEMESES])
}

#[test]
#[ignore = "qualify: it repeats the run for each cause"]
fn an_unfit_node_steps_aside_beside_an_arbiter() -> anyhow::Result<()> {
    run_site(0, &["--arbiter", "--seconds", "0", "--episodes", "3", "--nemeses", NODE_NEMESES])
}

#[test]
#[ignore = "soak: the fault must last for half a minute"]
fn the_verdict_is_not_well_while_logins_fail() -> anyhow::Result<()> {
    run_site(0, &["--seconds", "0", "--episodes", "1", "--nemeses", "login-program"])
}

#[test]
fn two_nodes_and_an_arbiter_lose_nothing() -> anyhow::Result<()> {
    run_site(60, &["--arbiter", "--nemeses", "kill,cut,one-way,stop,bounce,kill-all,rolling"])
}

#[test]
#[ignore = "soak: seven nodes need both cores"]
fn seven_nodes_lose_nothing_while_their_voters_change() -> anyhow::Result<()> {
    run_site(60, &["--nodes", "7", "--voters", "3", "--nemeses", "voters,cut,one-way"])
}

#[test]
fn two_sites_converge_after_a_partition_and_lose_nothing() -> anyhow::Result<()> {
    run_site(45, &["--sites", "2", "--nemeses", TWO_SITE_NEMESES])
}

#[test]
#[ignore = "soak: it repeats the run above"]
fn three_sites_converge_after_partitions_and_lose_nothing() -> anyhow::Result<()> {
    run_site(60, &["--sites", "3", "--nodes", "1", "--nemeses", "apart,kill,cut,one-way,stop"])
}

#[test]
#[ignore = "soak: fills a large account first"]
fn a_paged_account_loses_nothing_when_its_owner_fails() -> anyhow::Result<()> {
    run_site(60, &["--paged", "--accounts", "3", "--nemeses", "kill,bounce,kill-all,stop,cut,move"])
}

#[test]
#[ignore = "soak: it needs an S3 server"]
fn a_site_with_encrypted_object_storage_loses_nothing() -> anyhow::Result<()> {
    testkit::storage::minio_program().map_or(Ok(()), |_| {
        run_site(40, &["--format", "objects", "--encrypt", "--nemeses", "kill,stop,cut,move"])
    })
}

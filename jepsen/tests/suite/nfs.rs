//! Three nodes, each on a Linux kernel of its own, that mount their mail from a file server.
//!
//! An even seed uses NFSv4.2, and an odd seed NFSv3. `ROOST_NFS_SECONDS` sets the length of the run under faults.

use jepsen::external::find;
use jepsen::lab::missing;

use crate::hosts;

/// The faults that fit into half a minute. `jepsen nfs` has more.
const NEMESES: &str =
    "server-restart,server-cut,server-one-way,power-off,kill,stop,export-full,export-read-only";

fn run_jepsen(command: &str, arguments: &[&str]) -> anyhow::Result<()> {
    let seed = testkit::seed(2);
    let version = if seed.is_multiple_of(2) { "4.2" } else { "3" };
    hosts::run(missing(), &[&[command, "--vers", version, "--seed", &seed.to_string()], arguments].concat())
}

#[test]
fn a_site_over_nfs_loses_nothing_when_its_file_server_fails() -> anyhow::Result<()> {
    let seconds = testkit::size("ROOST_NFS_SECONDS", 15, 60).to_string();
    run_jepsen("nfs", &["--seconds", &seconds, "--nemeses", NEMESES])
}

#[test]
#[ignore = "qualify: boots NFS guests, and waits until they are idle"]
fn automounted_homes_expire_and_lose_nothing() -> anyhow::Result<()> {
    run_jepsen("nfs", &["--automount", "--episodes", "3", "--nemeses", "move,kill,export-full"])
}

#[test]
#[ignore = "qualify: boots NFS guests"]
fn a_node_whose_mount_fails_steps_aside() -> anyhow::Result<()> {
    let nemeses = "node-unmount,node-read-only,node-hang,node-state-hang,node-flap";
    run_jepsen("nfs", &["--seconds", "0", "--episodes", "5", "--nemeses", nemeses])
}

#[test]
#[ignore = "qualify: boots NFS guests"]
fn data_loss_from_a_snapshot_restore_is_never_silent() -> anyhow::Result<()> {
    run_jepsen("rollback", &["--loss", "snapshot", "--accounts", "2", "--lease", "10s"])
}

#[test]
#[ignore = "qualify: boots NFS guests"]
fn external_maildir_changes_reach_every_node_in_time() -> anyhow::Result<()> {
    if let Some(program) = ["neomutt", "script"].into_iter().find(|program| find(program).is_none()) {
        testkit::skip(&format!("{program} is not installed"));
        return Ok(());
    }
    run_jepsen("neighbours", &["--rounds", "1"])
}

#[test]
#[ignore = "qualify: boots NFS guests"]
fn bystanders_are_served_beside_a_hung_mount_and_greedy_users() -> anyhow::Result<()> {
    run_jepsen("bystanders", &[])
}

#[test]
#[ignore = "qualify: boots NFS guests"]
fn one_tree_has_one_site() -> anyhow::Result<()> {
    run_jepsen("trees", &[])
}

#[test]
#[ignore = "qualify: boots NFS guests"]
fn dovecot_backends_become_a_site_under_load() -> anyhow::Result<()> {
    run_jepsen("switch", &[])
}

#[test]
#[ignore = "qualify: boots NFS guests"]
fn backends_with_a_uid_for_each_user_become_a_site() -> anyhow::Result<()> {
    run_jepsen("switch", &["--format", "maildir", "--own-uids"])
}

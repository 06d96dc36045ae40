//! Three nodes, each on a Linux kernel of its own, that mount their mail from a file server.
//!
//! An even seed uses NFSv4.2, and an odd seed NFSv3. `ROOST_NFS_SECONDS` sets the length of the run under faults.

use jepsen::lab::missing;
use jepsen::strangers::find;

use crate::hosts;

/// The faults that fit into half a minute. `jepsen nfs` has more.
const NEMESES: &str =
    "server-restart,server-cut,server-one-way,power-off,kill,stop,export-full,export-read-only";

fn play(command: &str, arguments: &[&str]) -> anyhow::Result<()> {
    let seed = testkit::seed(2);
    let version = if seed.is_multiple_of(2) { "4.2" } else { "3" };
    hosts::run(missing(), &[&[command, "--vers", version, "--seed", &seed.to_string()], arguments].concat())
}

#[test]
fn a_site_over_nfs_loses_nothing_when_its_file_server_fails() -> anyhow::Result<()> {
    let seconds = testkit::size("ROOST_NFS_SECONDS", 15, 60).to_string();
    play("nfs", &["--seconds", &seconds, "--nemeses", NEMESES])
}

#[test]
#[ignore = "soak: boots NFS guests"]
fn when_the_volume_is_put_back_to_an_old_snapshot_nobody_is_shown_less_without_a_word() -> anyhow::Result<()>
{
    play("rollback", &["--loss", "snapshot", "--accounts", "2", "--lease", "10s"])
}

#[test]
#[ignore = "soak: boots NFS guests"]
fn what_neighbours_on_the_mount_do_is_seen_at_every_node_in_time() -> anyhow::Result<()> {
    if let Some(program) = ["neomutt", "script"].into_iter().find(|program| find(program).is_none()) {
        testkit::skip(&format!("{program} is not installed"));
        return Ok(());
    }
    play("neighbours", &["--rounds", "1"])
}

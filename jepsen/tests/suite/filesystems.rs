//! Three nodes, each with its own mount of GlusterFS, CephFS or NFS-Ganesha, under kills, pauses and power cuts.
//!
//! A run lasts until `ROOST_FILESYSTEM_OPERATIONS` operations have succeeded.

use jepsen::isolation::Machines;

use crate::hosts;

fn run_jepsen(machines: Machines, command: &str) -> anyhow::Result<()> {
    let seed = testkit::seed(1);
    let operations = testkit::size("ROOST_FILESYSTEM_OPERATIONS", 2_000, 20_000);

    let line = format!("{command} --seed {seed} --operations {operations}");
    hosts::run(machines.missing(), &Vec::from_iter(line.split(' ')))
}

#[test]
#[ignore = "qualify: needs GlusterFS"]
fn a_site_on_glusterfs_loses_nothing() -> anyhow::Result<()> {
    run_jepsen(Machines::FuseHosts, "site --filesystem glusterfs --nemeses kill,stop,power")
}

#[test]
#[ignore = "qualify: needs Ceph"]
fn a_site_on_cephfs_loses_nothing() -> anyhow::Result<()> {
    // Power cuts are rarer here, because each blocks the files that its host had cached for about 40 seconds.
    run_jepsen(Machines::FuseHosts, "site --filesystem cephfs --nemeses kill,stop,kill,stop,kill,stop,power")
}

#[test]
#[ignore = "qualify: needs NFS-Ganesha"]
fn a_site_on_nfs_ganesha_loses_nothing() -> anyhow::Result<()> {
    run_jepsen(Machines::GaneshaGuests, "nfs --file-server ganesha --nemeses kill,stop,power-off")
}

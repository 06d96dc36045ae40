//! Finds the `roost` binary, and configures a single node.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::slice;

use anyhow::Context as _;
use testkit::roost::{create_ca, issue_certificate};
use testkit::site::{Machine, cluster_keys, member_keys};

use super::{Server, Setup};

/// Returns `ROOST_BIN`, or else the `roost` binary in Cargo's target directory.
pub fn binary() -> anyhow::Result<PathBuf> {
    if let Some(named) = std::env::var_os("ROOST_BIN") {
        let path = PathBuf::from(named);
        return path.canonicalize().with_context(|| format!("ROOST_BIN names {}", path.display()));
    }
    let ours = std::env::current_exe()?;
    // target/debug/jepsen, or target/debug/deps/some_test-0123.
    let beside = ours.ancestors().skip(1).take(2).map(|dir| dir.join("roost"));
    let profiles = ours
        .ancestors()
        .skip(2)
        .take(2)
        .flat_map(|target| ["release", "debug"].map(|profile| target.join(profile).join("roost")));
    let mut found = beside.chain(profiles).filter(|path| path.is_file());
    found.next().context("no roost binary: build it (cargo build -p roost), or name it in ROOST_BIN")
}

/// What a machine's configuration needs for this setup.
pub fn keys(machine: &Machine, setup: &Setup) -> String {
    let Setup { mail, listen, limits, sections, .. } = setup;
    format!(
        "[mail]\naccount_dir = \"{{domain}}/{{local}}\"\n{mail}\n[listen]\nsasl = [\"unix:{}\"]\n{listen}\n\
         [limits]\n{limits}\n{sections}",
        machine.path("sasl").display()
    )
}

pub(super) fn configure(server: &Server) -> anyhow::Result<()> {
    let machine = &server.machine;
    let cluster = format!("[cluster]\nsite = \"a\"\n{}", member_keys(slice::from_ref(machine)));
    machine.write_config(&(cluster + &keys(machine, &server.setup)))
}

pub(super) fn add_certificates(machine: &Machine) -> anyhow::Result<()> {
    let pki = machine.path(&machine.paths.pki);
    create_ca(&machine.binary, &pki)?;
    issue_certificate(&machine.binary, &pki, "a", 1, Ipv4Addr::LOCALHOST)?;
    machine.set_keys(&cluster_keys('a', 1, &pki))
}

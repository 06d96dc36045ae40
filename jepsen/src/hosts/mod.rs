//! Simulated hosts, built from network namespaces on one switch. Each has its own interface, address, state
//! disk and monotonic clock.
//!
//! Invariants:
//! - A run lives in the private namespaces of one process tree. Runs cannot interfere with each other, and
//!   leave no process, mount or address behind, however they end.
//! - Clients connect from the switch, so a partition between hosts does not cut off clients.
//! - A missing prerequisite is always reported ([`MissingPrerequisite`]).

pub mod disk;
pub(crate) mod name_servers;
mod namespaces;
pub mod network;

use std::ffi::OsStr;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, bail};

pub use namespaces::{MissingPrerequisite, in_namespaces, missing, rerun_in_namespaces};

/// Hosts are numbered from 1, as nodes are.
pub type HostNumber = u8;

/// The address of the switch, from which clients connect.
pub(crate) const SWITCH: Ipv4Addr = Ipv4Addr::new(10, 7, 0, 254);

pub fn address(host: HostNumber) -> Ipv4Addr {
    Ipv4Addr::new(10, 7, 0, host)
}

fn name(host: HostNumber) -> String {
    format!("h{host}")
}

/// Creates the switch and `count` hosts. Must run inside the private namespaces.
pub fn make(count: HostNumber) -> anyhow::Result<network::Network> {
    std::fs::create_dir_all("/run/netns")?;
    tool("mount", ["-t", "tmpfs", "tmpfs", "/run/netns"])?;
    run_line("ip link set lo up")?;
    // Without an address of its own, the switch would borrow a port's, and change it as hosts come and go.
    run_line("ip link add name switch address 02:00:00:00:00:fe type bridge forward_delay 0")?;
    run_line(&format!("ip addr add {SWITCH}/24 dev switch"))?;
    run_line("ip link set switch up")?;
    for host in 1..=count {
        add(host)?;
    }
    network::Network::switched(count)
}

/// Creates a host, and connects it to the switch.
pub(crate) fn add(host: HostNumber) -> anyhow::Result<()> {
    let name = name(host);
    run_line(&format!("ip netns add {name}"))?;
    run_line(&format!("ip link add name port{host} type veth peer name eth0 netns {name}"))?;
    run_line(&format!("ip link set port{host} master switch up"))?;
    run_line(&format!("ip -n {name} addr add {}/24 dev eth0", address(host)))?;
    run_line(&format!("ip -n {name} link set eth0 up"))?;
    run_line(&format!("ip -n {name} link set lo up"))?;
    Ok(())
}

/// Disconnects a host for good, and frees its number and address.
pub(crate) fn remove(host: HostNumber) -> anyhow::Result<()> {
    run_line(&format!("ip link delete port{host}"))?;
    run_line(&format!("ip netns delete {}", name(host))).map(drop)
}

/// Builds a command that runs on `host`, with its monotonic clocks offset by `clock_ahead_s` seconds.
pub fn command(host: HostNumber, clock_ahead_s: u64, program: &Path) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/run/netns/{}", name(host))).arg("--");
    let ahead = clock_ahead_s.to_string();
    command.args(["unshare", "--time", "--monotonic", &ahead, "--boottime", &ahead, "--"]);
    command.arg(program).stdin(Stdio::null());
    command
}

/// Splits a command line at spaces and runs it.
pub(crate) fn run_line(line: &str) -> anyhow::Result<String> {
    let mut words = line.split(' ');
    tool(words.next().context("no command")?, words)
}

/// Runs a program to completion and returns its standard output. On failure, the error includes its standard
/// error.
pub fn tool<S: AsRef<OsStr>>(
    program: &str,
    arguments: impl IntoIterator<Item = S>,
) -> anyhow::Result<String> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null());
    let output = command.output().with_context(|| format!("cannot run {program}"))?;
    if !output.status.success() {
        let reply = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        bail!("{command:?} failed ({}): {reply}", output.status);
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

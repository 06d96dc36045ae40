//! Launches `roost serve` and issues certificates, for any build or release of the binary. [`crate::site`] builds on
//! this. Edges, and nodes on hosts of their own, use it directly.

use std::fs::{self, Permissions};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use crate::http;
use crate::process::ServerProcess;

/// The `metrics.token` with which [`is_ready`] can probe a node on another host.
pub const TOKEN: &str = "stranger";

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts a node without waiting for it. `command` runs the binary, directly or through wrappers. The node stops by
/// itself if the test is killed.
pub fn serve(command: &mut Command, config: &Path, log: &Path) -> Result<ServerProcess> {
    ServerProcess::spawn(command.args(["serve", "--until-stdin-ends", "--config"]).arg(config), log)
}

/// A wrapper that executes its arguments with 1,024 open files, the soft limit that a shell or systemd sets by
/// default. `option` is `-Sn` for the soft limit, or `-n` for both.
pub fn with_file_limit(option: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", &format!("ulimit {option} 1024 && exec \"$@\""), "sh"]);
    command
}

/// The line for `[node]` that a node needs if root starts it.
pub fn run_as() -> &'static str {
    if nix::unistd::geteuid().is_root() { "run_as = \"nobody\"\n" } else { "" }
}

/// A condition for [`ServerProcess::wait_until`].
pub fn has_logged_ready(node: &ServerProcess) -> bool {
    node.log().contains(": ready node=")
}

/// Whether `/readyz` returns 200.
pub fn is_ready(admin_http: SocketAddr) -> bool {
    http::get(admin_http, "/readyz", Some(TOKEN), PROBE_TIMEOUT)
        .is_ok_and(|answer| answer.starts_with("HTTP/1.1 200"))
}

/// The address of `listen.admin_http` according to a node's log. The configuration may have said port 0.
pub fn admin_http(log: &str) -> Result<SocketAddr> {
    let address = log.lines().find_map(|line| Some(line.split_once("protocol=admin_http address=")?.1));
    Ok(address.context("the node has no HTTP listener")?.trim().parse()?)
}

/// Creates a CA in the directory `pki`.
pub fn create_ca(binary: &Path, pki: &Path) -> Result<()> {
    run_pki(binary, pki, "init")
}

/// Writes `SITE-ID.pem` and `SITE-ID.key` beside the CA.
pub fn issue_certificate(binary: &Path, pki: &Path, site: &str, id: usize, address: Ipv4Addr) -> Result<()> {
    run_pki(binary, pki, &format!("issue --address {address} --site {site} --node {id}"))
}

/// Runs `roost cluster pki`, and lets the node's user read the files.
fn run_pki(binary: &Path, pki: &Path, line: &str) -> Result<()> {
    let mut command = Command::new(binary);
    command.args(["cluster", "pki"]).args(line.split(' ')).arg(pki).env_remove("ROOST_CONFIG");
    let output = command.output()?;
    ensure!(output.status.success(), "{command:?}: {output:?}");

    for entry in fs::read_dir(pki)? {
        fs::set_permissions(entry?.path(), Permissions::from_mode(0o644))?;
    }
    Ok(fs::set_permissions(pki, Permissions::from_mode(0o755))?)
}

//! Re-executes this program in private network, mount and PID namespaces. The new process is PID 1 there, so
//! all its descendants die with it.

use std::process::{Command, ExitStatus};

use anyhow::Context as _;

use crate::external::find;

/// Environment variable that marks the re-executed process.
const INSIDE: &str = "JEPSEN_INSIDE";
const TOOLS: [(&str, &str); 7] = [
    ("ip", "iproute2"),
    ("nft", "nftables"),
    ("tc", "iproute2"),
    ("unshare", "util-linux"),
    ("nsenter", "util-linux"),
    ("setpriv", "util-linux"),
    ("mkfs.ext4", "e2fsprogs"),
];
const NAMESPACES: [&str; 6] = ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];

/// Why this machine cannot create hosts.
#[derive(Debug, thiserror::Error)]
pub enum MissingPrerequisite {
    #[error("cannot create network namespaces on this machine: {0}")]
    Privilege(String),
    #[error("{0} not found: install {1}")]
    Tool(&'static str, &'static str),
}

impl MissingPrerequisite {
    /// Reports that the calling test cannot run.
    pub fn skip_test(&self) {
        match self {
            Self::Privilege(_) => testkit::skip_unsupported(&self.to_string()),
            Self::Tool(..) => testkit::skip(&self.to_string()),
        }
    }
}

/// Returns the first missing prerequisite for creating hosts, if any.
pub fn missing() -> Option<MissingPrerequisite> {
    if let Some((tool, package)) = TOOLS.iter().find(|(tool, _)| find(tool).is_none()) {
        return Some(MissingPrerequisite::Tool(tool, package));
    }
    // Also probe the time namespace, which each host needs.
    let tried = Command::new("unshare").args(NAMESPACES).args(["unshare", "--time", "--", "true"]).output();
    match tried {
        Ok(output) if output.status.success() => None,
        Ok(output) => {
            Some(MissingPrerequisite::Privilege(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
        }
        Err(error) => Some(MissingPrerequisite::Privilege(error.to_string())),
    }
}

pub fn in_namespaces() -> bool {
    std::env::var_os(INSIDE).is_some()
}

/// Reruns this command in private namespaces and returns its exit status.
pub fn rerun_in_namespaces() -> anyhow::Result<ExitStatus> {
    // `unshare` dies with this process, and the process tree dies with `unshare`.
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "unshare"]).args(NAMESPACES).arg("--");
    command.arg(std::env::current_exe()?).args(std::env::args_os().skip(1)).env(INSIDE, "1");
    command.status().context("cannot restart inside private namespaces")
}

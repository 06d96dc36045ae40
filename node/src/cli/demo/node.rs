//! Starts, watches and stops one demo node as a child process.

use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::Serialize;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, ChildStdin, Command};

use super::layout::NodeLayout;
use super::mail::connect;
use crate::admin::{AdminError, ErrorKind};
use crate::cli::exit::eprint_line;

/// Startup fails if the node is not ready within this time.
const READY_WITHIN: Duration = Duration::from_secs(60);
/// Interval between readiness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Enough time for a node with a quorum to stop. A node without one would keep waiting and is killed, which
/// is safe because committed data is on disk.
const STOPPED_WITHIN: Duration = Duration::from_secs(3);
/// Number of log lines shown when a node fails.
const LOG_LINES: usize = 20;

/// A node's entry in demo.json.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Addresses {
    #[serde(skip)]
    pub(super) site: &'static str,
    pub(super) id: u8,
    pub(super) pid: u32,
    pub(super) config: String,
    pub(super) imap: String,
    pub(super) imaps: String,
    pub(super) pop3: String,
    pub(super) jmap: String,
    /// Empty for an edge, as is `peer`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) lmtp: String,
    pub(super) admin_http: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) peer: String,
}

pub(super) struct Node {
    child: Child,
    /// The node stops when this pipe closes, which happens however the demo exits. It is kept outside `child`
    /// because waiting for a child closes its standard input.
    _lifeline: Option<ChildStdin>,
    log: std::path::PathBuf,
    pub(super) addresses: Addresses,
}

impl Node {
    pub(super) fn start(layout: &NodeLayout) -> Result<Self, AdminError> {
        let log = log_file(&layout.log)?;
        let mut child = Command::new(std::env::current_exe()?)
            .args(["serve", "--until-stdin-ends", "--config"])
            .arg(&layout.config)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            .kill_on_drop(true)
            .spawn()?;
        let addresses = Addresses {
            site: layout.site,
            id: layout.id,
            pid: child.id().unwrap_or(0),
            config: layout.config.display().to_string(),
            imap: layout.imap.to_string(),
            imaps: layout.imaps.to_string(),
            pop3: layout.pop3.to_string(),
            jmap: layout.jmap.to_string(),
            lmtp: layout.lmtp.iter().map(ToString::to_string).collect(),
            admin_http: layout.admin_http.to_string(),
            peer: layout.peer.iter().map(ToString::to_string).collect(),
        };
        Ok(Self { _lifeline: child.stdin.take(), child, log: layout.log.clone(), addresses })
    }

    pub(super) async fn wait_until_ready(&mut self) -> Result<(), AdminError> {
        let address = self.addresses.admin_http.clone();
        let ready = async {
            while !is_ready(&address).await {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let Addresses { site, id, .. } = self.addresses;
        let late = format!("node {site}{id} is not ready after {READY_WITHIN:?}");
        let late = AdminError::new(ErrorKind::Software, late);
        tokio::select! {
            ready = tokio::time::timeout(READY_WITHIN, ready) => ready.map_err(|_| self.with_log(&late)),
            how = Self::wait(&mut self.child) => Err(self.with_log(&self.exit_failure(&how))),
        }
    }

    /// Waits for the node to exit unexpectedly, and returns an error with the end of its log.
    pub(super) async fn ended(&mut self) -> AdminError {
        let how = Self::wait(&mut self.child).await;
        self.with_log(&self.exit_failure(&how))
    }

    fn exit_failure(&self, how: &str) -> AdminError {
        let Addresses { site, id, .. } = self.addresses;
        AdminError::new(ErrorKind::Software, format!("node {site}{id} ended: {how}"))
    }

    async fn wait(child: &mut Child) -> String {
        match child.wait().await {
            Ok(status) => status.to_string(),
            Err(error) => error.to_string(),
        }
    }

    fn log(&self) -> String {
        use nfs_compat::Fs as _;
        let log = nfs_compat::DiskFs::new().read(&self.log, 1 << 20).unwrap_or_default();
        String::from_utf8_lossy(&log).into_owned()
    }

    fn with_log(&self, failure: &AdminError) -> AdminError {
        let log = self.log();
        let lines: Vec<_> = log.lines().collect();
        let tail = lines.get(lines.len().saturating_sub(LOG_LINES)..).unwrap_or_default().join("\n");
        AdminError::new(failure.kind, format!("{failure}; its log ends with:\n{tail}"))
    }

    /// Sends SIGTERM, and kills the node if it does not exit in time.
    pub(super) async fn stop(mut self) {
        if let Some(pid) = self.child.id().and_then(|pid| i32::try_from(pid).ok()) {
            // The node may have exited already.
            let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
        }
        if tokio::time::timeout(STOPPED_WITHIN, self.child.wait()).await.is_err()
            && let Err(error) = self.child.kill().await
        {
            eprint_line(format_args!("roost: cannot stop process {}: {error}", self.addresses.pid));
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "a child process's log is not mail storage")]
fn log_file(path: &std::path::Path) -> Result<std::fs::File, AdminError> {
    let cannot = |error| AdminError::new(ErrorKind::CannotCreate, format!("{}: {error}", path.display()));
    std::fs::OpenOptions::new().create(true).write(true).truncate(true).open(path).map_err(cannot)
}

/// Whether `/readyz` returns 200.
async fn is_ready(address: &str) -> bool {
    let Ok(mut stream) = connect(address).await else { return false };
    let request = format!("GET /readyz HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    let mut answer = Vec::new();
    let asked = stream.write_all(request.as_bytes()).await;
    asked.is_ok() && stream.read_to_end(&mut answer).await.is_ok() && answer.starts_with(b"HTTP/1.1 200 ")
}

//! Starts, watches and stops one demo node as a child process.

use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use nfs_compat::DiskFs;
use nfs_compat::publish::publish;
use nix::libc::SIGKILL;
use serde::Serialize;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::signal::unix::{SignalKind, signal};

use super::layout::NodeLayout;
use super::mail::connect;
use crate::admin::{AdminError, ErrorKind};
use crate::cli::child_node::{self, ChildNode};
use crate::process::Audience;

/// Startup fails if the node is not ready within this time.
const READY_WITHIN: Duration = Duration::from_secs(60);
/// Interval between readiness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Enough time for a node with a quorum to stop. A node without one would keep waiting and is killed.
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
    child: ChildNode,
    pub(super) addresses: Addresses,
}

impl Node {
    pub(super) fn start(layout: &NodeLayout) -> Result<Self, AdminError> {
        let log = child_node::create_log(&layout.log).map_err(|error| {
            AdminError::new(ErrorKind::CannotCreate, format!("{}: {error}", layout.log.display()))
        })?;
        let roost = Command::new(std::env::current_exe()?);
        let child = ChildNode::start(roost, &layout.config, &Audience::Everybody, log)?;
        let directory = layout.config.parent().unwrap_or(&layout.config);
        publish(&DiskFs::new(), directory, "pid", format!("{}\n", child.pid()).as_bytes())?;

        let addresses = Addresses {
            site: layout.site,
            id: layout.id,
            pid: child.pid(),
            config: layout.config.display().to_string(),
            imap: layout.imap.to_string(),
            imaps: layout.imaps.to_string(),
            pop3: layout.pop3.to_string(),
            jmap: layout.jmap.to_string(),
            lmtp: layout.lmtp.iter().map(ToString::to_string).collect(),
            admin_http: layout.admin_http.to_string(),
            peer: layout.peer.iter().map(ToString::to_string).collect(),
        };
        Ok(Self { child, addresses })
    }

    pub(super) async fn wait_until_ready(&mut self) -> Result<(), AdminError> {
        let address = self.addresses.admin_http.clone();
        let ready = async {
            while !is_ready(&address).await {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };

        let ready = tokio::select! {
            ready = tokio::time::timeout(READY_WITHIN, ready) => ready,
            failure = self.ended() => return Err(failure),
        };
        ready.map_err(|_| self.failure(&format!("is not ready after {READY_WITHIN:?}")))
    }

    /// Waits for the node to exit unexpectedly, and returns an error with the end of its log.
    pub(super) async fn ended(&mut self) -> AdminError {
        let how = match self.wait_for_exit().await {
            // The tour does this, and the log would say nothing about it.
            Ok(status) if status.signal() == Some(SIGKILL) => {
                let Addresses { site, id, .. } = self.addresses;
                return AdminError::new(ErrorKind::Software, format!("node {site}{id} was killed."));
            }
            Ok(status) => status.to_string(),
            Err(error) => error.to_string(),
        };
        self.failure(&format!("ended: {how}"))
    }

    async fn wait_for_exit(&mut self) -> io::Result<ExitStatus> {
        let mut exits = signal(SignalKind::child())?;
        loop {
            if let Some(status) = self.child.exit_status()? {
                return Ok(status);
            }
            exits.recv().await;
        }
    }

    fn failure(&self, what: &str) -> AdminError {
        let log = self.child.log().unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        let tail = lines.get(lines.len().saturating_sub(LOG_LINES)..).unwrap_or_default().join("\n");

        let Addresses { site, id, .. } = self.addresses;
        AdminError::new(ErrorKind::Software, format!("node {site}{id} {what}; its log ends with:\n{tail}"))
    }

    pub(super) async fn stop(self) {
        // The demo's MTA runs on this thread, and the node may still send through it.
        let _ = tokio::task::spawn_blocking(|| self.child.stop_within(STOPPED_WITHIN)).await;
    }
}

/// Whether `/readyz` returns 200.
async fn is_ready(address: &str) -> bool {
    let Ok(mut stream) = connect(address).await else { return false };
    let request = format!("GET /readyz HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    let mut answer = Vec::new();
    let asked = stream.write_all(request.as_bytes()).await;
    asked.is_ok() && stream.read_to_end(&mut answer).await.is_ok() && answer.starts_with(b"HTTP/1.1 200 ")
}

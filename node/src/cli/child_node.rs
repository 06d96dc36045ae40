//! A node that a command runs as its child: for the demo, for a rehearsal, and for the restore of a lost site.
//!
//! Invariant: the node does not outlive the command. It stops when its standard input closes, which happens however the
//! command exits. Dropping a [`ChildNode`] kills it, which is safe because committed data is on disk.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use super::exit::eprint_line;
use crate::process::Audience;
use crate::time;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct ChildNode {
    process: Child,
    log: File,
}

/// Creates or empties a log file for [`ChildNode::start`].
#[expect(clippy::disallowed_methods, reason = "a child process's log is not mail storage")]
pub(super) fn create_log(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create(true).truncate(true).open(path)
}

impl ChildNode {
    /// Does not wait until the node is ready. `roost` runs this program, directly or through a wrapper that executes it.
    /// `log` must be open for reading too.
    pub(super) fn start(
        mut roost: Command,
        config_file: &Path,
        audience: &Audience,
        log: File,
    ) -> io::Result<Self> {
        roost.args(["serve", "--until-stdin-ends", "--config"]).arg(config_file);
        match audience {
            Audience::Everybody => {}
            Audience::Operator => {
                roost.arg("--without-clients");
            }
            Audience::Rehearsal(scratch) => {
                roost.arg("--rehearsal").arg(scratch.path());
            }
        }

        let process = roost.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log.try_clone()?).spawn()?;
        Ok(Self { process, log })
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.id()
    }

    /// `None` while the node runs.
    pub(super) fn exit_status(&mut self) -> io::Result<Option<ExitStatus>> {
        self.process.try_wait()
    }

    /// Blocks until `condition` holds. Returns false if the node exits or `limit` passes first.
    pub(super) fn wait_until(
        &mut self,
        limit: Duration,
        mut condition: impl FnMut() -> io::Result<bool>,
    ) -> io::Result<bool> {
        let until = time::now() + limit;
        while !condition()? {
            if self.exit_status()?.is_some() || time::now() > until {
                return Ok(false);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(true)
    }

    /// All that the node has logged so far.
    pub(super) fn log(&self) -> io::Result<String> {
        let length = usize::try_from(self.log.metadata()?.len()).map_err(io::Error::other)?;
        let mut bytes = vec![0; length];

        // The node writes at this file's offset, so a read must not move it.
        self.log.read_exact_at(&mut bytes, 0)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Tells the node to stop, and blocks until it has exited.
    pub(super) fn stop(&mut self) -> io::Result<ExitStatus> {
        drop(self.process.stdin.take());
        self.process.wait()
    }

    /// Tells the node to stop, and kills it if it has not exited after `limit`. Blocking.
    pub(super) fn stop_within(mut self, limit: Duration) {
        drop(self.process.stdin.take());
        // Whatever ends the wait, the drop kills a node that still runs.
        let _ = self.wait_until(limit, || Ok(false));
    }
}

impl Drop for ChildNode {
    fn drop(&mut self) {
        if let Err(error) = self.process.kill().and_then(|()| self.process.wait()) {
            eprint_line(format_args!("roost: cannot stop process {}: {error}", self.pid()));
        }
    }
}

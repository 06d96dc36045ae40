//! The harness's handle to a command that runs in a guest.

use std::io::{BufRead as _, BufReader};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use parking_lot::Mutex;
use testkit::wait;

use super::agent::{AgentExitReply, AgentStartReply, Request, send_json};
use crate::external::ProgramOutput;

const CONNECTED_WITHIN: Duration = Duration::from_secs(5);
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The wait status reported if the guest disappears: killed by SIGKILL.
const KILLED: i32 = 9;

/// A running command. Dropping the handle kills it.
#[derive(Debug)]
pub struct GuestProcess {
    stream: TcpStream,
    process: u32,
    ended: Arc<Mutex<Option<AgentExitReply>>>,
}

impl GuestProcess {
    pub(super) fn start(agent: SocketAddr, request: &Request) -> anyhow::Result<Self> {
        let stream = TcpStream::connect_timeout(&agent, CONNECTED_WITHIN)
            .with_context(|| format!("the guest at {agent} does not answer"))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(START_TIMEOUT))?;
        send_json(&stream, request)?;
        let mut reader = BufReader::new(stream.try_clone()?);
        let mut line = String::new();
        reader.read_line(&mut line).context("no reply from the guest")?;
        let process = match serde_json::from_str(&line).context("the guest hung up")? {
            AgentStartReply::Process(process) => process,
            AgentStartReply::Not(why) => bail!("{why}"),
        };
        stream.set_read_timeout(None)?;
        let ended = Arc::new(Mutex::new(None));
        let tell = Arc::clone(&ended);
        std::thread::spawn(move || {
            let mut line = String::new();
            let heard = reader.read_line(&mut line).is_ok();
            let told = serde_json::from_str(&line).ok().filter(|_| heard);
            let gone = || AgentExitReply {
                status: KILLED,
                stdout: String::new(),
                stderr: "lost the connection to the guest".to_owned(),
            };
            *tell.lock() = Some(told.unwrap_or_else(gone));
        });
        Ok(Self { stream, process, ended })
    }

    /// The process id inside the guest.
    pub fn pid(&self) -> u32 {
        self.process
    }

    fn exit_reply(&self) -> Option<AgentExitReply> {
        self.ended.lock().clone()
    }

    pub fn exit_status(&self) -> Option<ExitStatus> {
        self.exit_reply().map(|ended| ExitStatus::from_raw(ended.status))
    }

    /// Waits for the command to exit. After `timeout`, kills it and returns an error.
    pub(super) fn finish(self, timeout: Duration) -> anyhow::Result<ProgramOutput> {
        let ended = wait::promptly(timeout, || self.exit_reply());
        let ended = ended.with_context(|| format!("the command did not exit within {timeout:?}"))?;
        let status = ExitStatus::from_raw(ended.status);
        Ok(ProgramOutput { status, stdout: ended.stdout.into_bytes(), stderr: ended.stderr.into_bytes() })
    }
}

impl Drop for GuestProcess {
    fn drop(&mut self) {
        let _gone = self.stream.shutdown(Shutdown::Both);
    }
}

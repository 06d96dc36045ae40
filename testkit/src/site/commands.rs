//! Runs `roost` commands on a machine, and delivers mail to it.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::Machine;
use crate::client::lmtp::Lmtp;
use crate::client::{self, Failure};
use crate::program::{ProgramOutput, run_with};
use crate::wait;

/// How long a condition is awaited, and for how long a command is repeated.
pub const PATIENCE: Duration = Duration::from_secs(90);
/// How long one run of a command may take. A move copies at a low priority, and can need minutes beside other tests.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);
/// The exit code for a temporary failure, such as a leader election.
pub const EXIT_TRY_AGAIN: i32 = 75;
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);

impl Machine {
    /// `roost LINE` with the machine's configuration and in its directory. Spaces separate the words, and the word `''`
    /// is an empty argument.
    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new(&self.binary);
        command.current_dir(&self.directory).arg("--config").arg(self.config_file());
        command.args(line.split(' ').map(|word| word.trim_matches('\'')));
        command
    }

    /// Runs `roost --json LINE` once.
    pub fn run(&self, line: &str, input: &str) -> Result<ProgramOutput> {
        run_with(&mut self.command(&format!("--json {line}")), input.as_bytes(), COMMAND_TIMEOUT)
    }

    /// Like [`Self::run`], but repeats the command while it fails temporarily.
    pub fn persist(&self, line: &str, input: &str) -> Result<ProgramOutput> {
        let output = wait::until(PATIENCE, || match self.run(line, input) {
            Ok(output) if output.status.code() == Some(EXIT_TRY_AGAIN) => None,
            outcome => Some(outcome),
        });
        output.unwrap_or_else(|| self.run(line, input))
    }

    /// Runs a command that must succeed at once, and returns its output.
    pub fn json(&self, line: &str) -> Result<Value> {
        json_reply(line, &self.run(line, "")?).with_context(|| format!("at {}", self.name()))
    }

    /// Runs a command that must succeed in the end, and returns its output.
    pub fn insist(&self, line: &str) -> Result<Value> {
        json_reply(line, &self.persist(line, "")?).with_context(|| format!("at {}", self.name()))
    }

    /// Offers a message by LMTP, once.
    pub fn deliver(&self, user: &str, message: &[u8]) -> client::Result<()> {
        let mut lmtp = Lmtp::connect(self.lmtp, DELIVERY_TIMEOUT)?;
        let reply = lmtp.deliver("sender@example.net", &[user], message)?.pop();
        reply.unwrap_or_else(|| Err(Failure::Broken("no answer for the recipient".to_owned())))
    }
}

/// What `roost --json LINE` has printed. Fails if the command has failed.
pub fn json_reply(line: &str, output: &ProgramOutput) -> Result<Value> {
    let printed = output.combined_output();
    ensure!(output.status.success(), "`roost {line}` ended with {}: {:.2000}", output.status, printed.trim());
    serde_json::from_slice(&output.stdout)
        .with_context(|| format!("`roost {line}` printed no JSON: {printed:.2000}"))
}

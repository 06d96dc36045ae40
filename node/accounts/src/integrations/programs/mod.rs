//! Runs the operator's programs, for Sieve and for quota warnings.
//!
//! Invariants:
//! - No shell is involved, so an argument is never interpreted.
//! - A program does not inherit the node's environment, which can hold database passwords.
//! - A program and its children are killed at the time limit.
//! - Its output is not logged, because it can quote a message.

pub mod helper;

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use auth::variables::Template;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;
use tokio::sync::Semaphore;
use userdb::dict::DictUser;

const RUNNING_MAX: usize = 32;
const INHERITED: [&str; 3] = ["PATH", "TZ", "LANG"];

pub struct Programs {
    /// Passed as `ROOST_CONFIG`, so that a program can call `roost` for this node.
    config_file: PathBuf,
    timeout: Duration,
    output_bytes_max: u64,
    running: Semaphore,
}

#[derive(Serialize, Deserialize)]
pub enum Program {
    /// A command from the configuration, with the user's variables in its arguments.
    Configured(Vec<String>),
    Sieve {
        path: PathBuf,
        arguments: Vec<String>,
        sender: String,
        recipient: String,
        host: String,
    },
}

#[derive(Serialize, Deserialize)]
struct ProgramRun {
    program: Program,
    user: String,
    home: PathBuf,
    config_file: PathBuf,
    timeout: Duration,
    output_bytes_max: u64,
}

impl Programs {
    pub fn new(config_file: &Path, timeout: Duration, output_bytes_max: u64) -> Self {
        let config_file = std::path::absolute(config_file).unwrap_or_else(|_| config_file.to_owned());
        Self { config_file, timeout, output_bytes_max, running: Semaphore::new(RUNNING_MAX) }
    }

    pub async fn run_configured(&self, words: &[String], user: &DictUser, input: &[u8]) {
        if !words.is_empty() {
            self.run(Program::Configured(words.to_vec()), user, input).await;
        }
    }

    /// Returns the program's output. Logs a failure and returns `None`.
    pub async fn run(&self, program: Program, user: &DictUser, input: &[u8]) -> Option<Vec<u8>> {
        let _permit = self.running.acquire().await;
        let run = ProgramRun {
            program,
            user: user.name.clone(),
            home: user.home.clone(),
            config_file: self.config_file.clone(),
            timeout: self.timeout,
            output_bytes_max: self.output_bytes_max,
        };
        let result = helper::run(&run, input).await;
        result.inspect_err(|error| tracing::warn!(user = user.name, program = ?run.path(), "a program failed: {error:#}")).ok()
    }
}

impl ProgramRun {
    fn path(&self) -> &Path {
        match &self.program {
            Program::Configured(words) => words.first().map_or("", String::as_str).as_ref(),
            Program::Sieve { path, .. } => path,
        }
    }

    fn command(&self) -> Command {
        let mut command = Command::new(self.path());
        command
            .env_clear()
            .envs(INHERITED.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
        command.env("USER", &self.user).env("HOME", &self.home).env("ROOST_CONFIG", &self.config_file);

        match &self.program {
            Program::Configured(words) => {
                let arguments = words.iter().skip(1).filter_map(|word| Template::of_user(word));
                command
                    .args(arguments.map(|word| word.expand(|variable| variable.filtered(self.user.clone()))))
            }
            Program::Sieve { arguments, sender, recipient, host, .. } => command.args(arguments).envs([
                ("SENDER", sender),
                ("HOST", host),
                ("RECIPIENT", recipient),
                ("ORIG_RECIPIENT", recipient),
            ]),
        };
        command
    }

    async fn execute(&self, input: &[u8]) -> Result<Vec<u8>> {
        let mut child = self
            .command()
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .process_group(0)
            .kill_on_drop(true)
            .spawn()?;
        let (mut stdin, stdout) = child.stdin.take().zip(child.stdout.take()).context("it has no pipes")?;

        let finish = async {
            let read = async {
                let mut output = Vec::new();
                stdout.take(self.output_bytes_max + 1).read_to_end(&mut output).await.map(|_| output)
            };
            // A program need not read its input.
            let (_, output) = tokio::join!(async move { stdin.write_all(input).await }, read);
            anyhow::Ok((output?, child.wait().await?))
        };
        let Ok(finished) = tokio::time::timeout(self.timeout, finish).await else {
            if let Some(id) = child.id() {
                killpg(Pid::from_raw(id.cast_signed()), Signal::SIGKILL)?;
            }
            bail!("it was killed after {:?}", self.timeout);
        };

        let (output, status) = finished?;
        ensure!(output.len() as u64 <= self.output_bytes_max, "its output exceeds limits.message_size");
        ensure!(status.success(), "{status}");
        Ok(output)
    }
}

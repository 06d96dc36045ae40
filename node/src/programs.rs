//! Runs the operator's programs, for Sieve and for quota warnings.
//!
//! Invariants:
//! - No shell is involved, so an argument is never interpreted.
//! - A program does not inherit the node's environment, which can hold database passwords.
//! - A program and its children are killed at the time limit.
//! - Its output is not logged, because it can quote a message.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use auth::variables::Template;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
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

impl Programs {
    pub fn new(config_file: &Path, timeout: Duration, output_bytes_max: u64) -> Self {
        let config_file = std::path::absolute(config_file).unwrap_or_else(|_| config_file.to_owned());
        Self { config_file, timeout, output_bytes_max, running: Semaphore::new(RUNNING_MAX) }
    }

    pub fn command(&self, program: &Path, user: &DictUser) -> Command {
        let mut command = Command::new(program);
        command
            .env_clear()
            .envs(INHERITED.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
        command.env("USER", &user.name).env("HOME", &user.home).env("ROOST_CONFIG", &self.config_file);
        command
    }

    /// Runs a command from the configuration, with the user's variables in its arguments.
    pub async fn run_configured(&self, words: &[String], user: &DictUser, input: &[u8]) {
        let Some((program, arguments)) = words.split_first() else { return };
        let arguments = arguments.iter().filter_map(|word| Template::of_user(word));
        let mut command = self.command(program.as_ref(), user);
        command.args(arguments.map(|word| word.expand(|variable| variable.filtered(user.name.clone()))));
        self.run(command, user, input).await;
    }

    /// Returns the program's output. Logs a failure and returns `None`.
    pub async fn run(&self, mut command: Command, user: &DictUser, input: &[u8]) -> Option<Vec<u8>> {
        let result = self.try_run(&mut command, input).await;
        let program = command.as_std().get_program();
        result
            .inspect_err(|error| tracing::warn!(user = user.name, ?program, "a program failed: {error:#}"))
            .ok()
    }

    async fn try_run(&self, command: &mut Command, input: &[u8]) -> Result<Vec<u8>> {
        let _permit = self.running.acquire().await?;
        let mut child = command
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
            child.id().map(|id| killpg(Pid::from_raw(id.cast_signed()), Signal::SIGKILL)).transpose()?;
            bail!("it was killed after {:?}", self.timeout);
        };
        let (output, status) = finished?;
        ensure!(output.len() as u64 <= self.output_bytes_max, "its output exceeds limits.message_size");
        ensure!(status.success(), "{status}");
        Ok(output)
    }
}

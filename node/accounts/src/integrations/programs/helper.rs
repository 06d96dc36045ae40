//! The process that starts programs for a sandboxed node, which cannot execute files.
//!
//! The programs run outside the sandbox, because they use files of their own and may call a setgid `sendmail`.
//!
//! Invariants:
//! - The helper serves only the node that started it, and only the configured programs.
//! - It runs as the node's user, and exits when the node does.

use std::io::{self, BufRead};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use anyhow::{Context, Result, bail, ensure};
use config::Config;
use helper_process::Helper;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

use super::is_plain_variable;
use super::{FinishedProgram, Program, ProgramEnd, ProgramRun};

/// If this is the program's first argument, it must call [`main`].
pub const ARGUMENT: &str = "program-helper";

static HELPER: OnceLock<Helper> = OnceLock::new();

#[derive(Serialize, Deserialize)]
struct AllowedPrograms {
    commands: Vec<Vec<String>>,
    logins: Vec<Vec<String>>,
    extractors: Vec<Vec<String>>,
    /// The start of the command of each `[[sieve.program]]`.
    named: Vec<Vec<String>>,
    directories: Vec<PathBuf>,
}

impl AllowedPrograms {
    fn contains(&self, program: &Program) -> bool {
        match program {
            Program::Configured(words) => self.commands.contains(words),
            Program::PostLogin { words, environment } => {
                self.logins.contains(words) && environment.keys().all(|name| is_plain_variable(name))
            }
            Program::Extractor(words) => self.extractors.contains(words),
            Program::Sieve { path, arguments, .. } => {
                let is_named =
                    |(first, fixed): (&String, &[String])| path == first && arguments.starts_with(fixed);
                self.named.iter().filter_map(|words| words.split_first()).any(is_named)
                    || self.directories.iter().any(|directory| path.parent() == Some(directory))
            }
        }
    }
}

/// Starts the helper if any program is configured. Call it after dropping root and before the sandbox.
pub fn start(Config { sieve, quota, auth, search, .. }: &Config) -> Result<()> {
    let commands = quota
        .warning
        .iter()
        .map(|warning| &warning.command)
        .chain(sieve.imap.iter().map(|entry| &entry.command));
    let allowed = AllowedPrograms {
        commands: commands.filter(|words| !words.is_empty()).cloned().collect(),
        named: sieve.program.iter().map(|program| program.command.clone()).collect(),
        logins: auth.post_login.iter().map(|entry| entry.command.clone()).collect(),
        extractors: search
            .extract
            .iter()
            .map(|entry| entry.command.clone())
            .filter(|words| !words.is_empty())
            .collect(),
        directories: [&sieve.pipe_dir, &sieve.filter_dir, &sieve.execute_dir]
            .into_iter()
            .flatten()
            .cloned()
            .collect(),
    };
    if [&allowed.commands, &allowed.named, &allowed.logins, &allowed.extractors]
        .into_iter()
        .all(Vec::is_empty)
        && allowed.directories.is_empty()
    {
        return Ok(());
    }

    let mut helper = Helper::start(helper_process::command(ARGUMENT))?;
    helper.write_input(&json_line(&allowed)?)?;
    HELPER.set(helper).ok().context("it is already running")
}

fn json_line(value: &impl Serialize) -> Result<Vec<u8>> {
    Ok((serde_json::to_string(value)? + "\n").into_bytes())
}

/// Runs a program through the helper, or directly if there is none.
pub(super) async fn run(run: &ProgramRun, input: &[u8]) -> Result<FinishedProgram> {
    let Some(helper) = HELPER.get() else { return run.execute(input).await };
    let exchange = async {
        let mut stream = into_channel(tokio::task::spawn_blocking(|| helper.connect()).await??)?;

        send(&mut stream, run, input).await?;
        match receive::<Result<ProgramEnd, String>>(&mut stream).await? {
            (Ok(end), output) => Ok(FinishedProgram { end, output }),
            (Err(error), _) => bail!(error),
        }
    };

    tokio::time::timeout(run.timeout * 2 + std::time::Duration::from_secs(1), exchange)
        .await
        .context("the program helper does not answer: restart the node")?
}

type Channel = BufReader<tokio::net::UnixStream>;

fn into_channel(stream: UnixStream) -> io::Result<Channel> {
    stream.set_nonblocking(true)?;
    tokio::net::UnixStream::from_std(stream).map(BufReader::new)
}

async fn send(stream: &mut Channel, head: &impl Serialize, body: &[u8]) -> Result<()> {
    stream.write_all(&json_line(&(head, body.len()))?).await?;
    Ok(stream.write_all(body).await?)
}

async fn receive<T: serde::de::DeserializeOwned>(stream: &mut Channel) -> Result<(T, Vec<u8>)> {
    let mut line = String::new();
    stream.read_line(&mut line).await?;
    let (head, length) = serde_json::from_str(&line)?;
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    Ok((head, body))
}

/// The first line of standard input has the allowed programs.
#[tokio::main(flavor = "current_thread")]
pub async fn main() -> io::Result<()> {
    let allowed: Arc<AllowedPrograms> =
        serde_json::from_str(&io::stdin().lock().lines().next().transpose()?.unwrap_or_default())?;

    // One thread is enough, because each connection gets a task of its own.
    let runtime = tokio::runtime::Handle::current();
    let start_task = move |stream| {
        runtime.spawn(answer(stream, Arc::clone(&allowed)));
        Ok(())
    };
    tokio::task::spawn_blocking(|| helper_process::serve(1, start_task)).await?
}

async fn answer(stream: UnixStream, allowed: Arc<AllowedPrograms>) -> Result<()> {
    let mut stream = into_channel(stream)?;
    let (run, input) = receive::<ProgramRun>(&mut stream).await?;
    ensure!(allowed.contains(&run.program), "the program is not configured");
    match run.execute(&input).await {
        Ok(FinishedProgram { end, output }) => send(&mut stream, &Ok::<_, ()>(end), &output).await,
        Err(error) => send(&mut stream, &Err::<(), _>(format!("{error:#}")), &[]).await,
    }
}

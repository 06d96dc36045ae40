//! Runs the operator's programs, for Sieve, quota warnings, logins and the text of attachments.
//!
//! Invariants:
//! - No shell is involved, so an argument is never interpreted.
//! - A program does not inherit the node's environment, which can hold database passwords.
//! - A program and its children are killed at the time limit.
//! - Its output is not logged, because it can quote a message.

pub mod helper;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result};
use auth::variables::Template;
use nfs_compat::{DiskFs, Fs as _};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{ChildStdout, Command};
use tokio::sync::Semaphore;
use userdb::dict::DictUser;

/// If this is the program's first argument, it must run the others in the sandbox for extractors.
pub const EXTRACTOR_ARGUMENT: &str = "extractor-helper";

const RUNNING_MAX: usize = 32;
/// How the output of a post-login script ends if it has executed its arguments.
pub const LOGIN_ACCEPTED: &[u8] = b"\0ROOST_LOGIN_ACCEPTED=1\0";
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
    PostLogin {
        words: Vec<String>,
        environment: BTreeMap<String, String>,
    },
    /// Runs in the sandbox for extractors.
    Extractor(Vec<String>),
}

/// How a program has ended.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProgramEnd {
    Succeeded,
    /// With its exit code, or none after a signal.
    Failed(Option<i32>),
    TooMuchOutput,
    TimedOut,
}

pub struct FinishedProgram {
    pub end: ProgramEnd,
    pub output: Vec<u8>,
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
        let path = program.path().to_owned();
        let why = match self.run_to_end(program, user, input).await {
            Ok(FinishedProgram { end: ProgramEnd::Succeeded, output }) => return Some(output),
            Ok(FinishedProgram { end, .. }) => match end {
                ProgramEnd::Failed(Some(code)) => format!("exit status: {code}"),
                ProgramEnd::Failed(None) | ProgramEnd::Succeeded => "a signal ended it".to_owned(),
                ProgramEnd::TooMuchOutput => "its output exceeds limits.message_size".to_owned(),
                ProgramEnd::TimedOut => format!("it was killed after {:?}", self.timeout),
            },
            Err(error) => format!("{error:#}"),
        };
        tracing::warn!(user = user.name, program = ?path, "a program failed: {why}");
        None
    }

    /// Fails only if the program cannot be run.
    pub async fn run_to_end(
        &self,
        program: Program,
        user: &DictUser,
        input: &[u8],
    ) -> Result<FinishedProgram> {
        let _permit = self.running.acquire().await;
        let run = ProgramRun {
            program,
            user: user.name.clone(),
            home: user.home.clone(),
            config_file: self.config_file.clone(),
            timeout: self.timeout,
            output_bytes_max: self.output_bytes_max,
        };
        helper::run(&run, input).await
    }
}

/// Whether a post-login script has executed its argument, which is this binary as the helper's `/proc/PID/exe`. It is
/// a single word, because some scripts end with `exec "$1"`.
pub fn is_login_acceptance(words: &[OsString]) -> bool {
    matches!(words, [program] if Path::new(program).starts_with("/proc") && Path::new(program).ends_with("exe"))
}

/// Tells the helper which variables the script has set, and that it accepts the login.
pub fn accept_login() -> std::io::Result<()> {
    let pair = |(name, value): (OsString, OsString)| [name.as_bytes(), b"=", value.as_bytes()].concat();
    let variables: Vec<_> = std::env::vars_os().map(pair).collect();

    let mut stdout = std::io::stdout().lock();
    std::io::Write::write_all(&mut stdout, &[&variables.join(&0), LOGIN_ACCEPTED].concat())?;
    std::io::Write::flush(&mut stdout)
}

/// False for a variable through which a user's field could make a script run other code.
pub fn is_plain_variable(name: &str) -> bool {
    const LOADING: [&str; 14] = [
        "LD_",
        "BASH",
        "ENV",
        "PATH",
        "SHELLOPTS",
        "PS4",
        "IFS",
        "PERL",
        "PYTHON",
        "RUBY",
        "NODE_",
        "PHP",
        "GCONV_",
        "ROOST_",
    ];
    !name.is_empty() && !name.contains(['=', '\0']) && !LOADING.iter().any(|start| name.starts_with(start))
}

impl Program {
    fn path(&self) -> &Path {
        match self {
            Self::Configured(words) | Self::PostLogin { words, .. } | Self::Extractor(words) => {
                words.first().map_or("", String::as_str).as_ref()
            }
            Self::Sieve { path, .. } => path,
        }
    }
}

impl ProgramRun {
    fn command(&self) -> Command {
        let is_extractor = matches!(self.program, Program::Extractor(_));
        let mut command =
            Command::new(if is_extractor { "/proc/self/exe".as_ref() } else { self.program.path() });
        command
            .env_clear()
            .envs(INHERITED.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
        if !is_extractor {
            command.env("USER", &self.user).env("HOME", &self.home).env("ROOST_CONFIG", &self.config_file);
        }

        let expanded = |words: &[String]| -> Vec<String> {
            let arguments = words.iter().skip(1).filter_map(|word| Template::of_user(word));
            arguments.map(|word| word.expand(|variable| variable.filtered(self.user.clone()))).collect()
        };
        match &self.program {
            Program::Configured(words) => command.args(expanded(words)),
            Program::PostLogin { words, environment } => command
                .args(expanded(words))
                .arg(format!("/proc/{}/exe", std::process::id()))
                .envs(environment),
            Program::Extractor(words) => command.arg0("roost").arg(EXTRACTOR_ARGUMENT).args(words),
            Program::Sieve { arguments, sender, recipient, host, .. } => command.args(arguments).envs([
                ("SENDER", sender),
                ("HOST", host),
                ("RECIPIENT", recipient),
                ("ORIG_RECIPIENT", recipient),
            ]),
        };
        command
    }

    async fn execute(&self, input: &[u8]) -> Result<FinishedProgram> {
        let mut child = self
            .command()
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| {
                script_fault(self.program.path()).map_or(error.into(), |fault| anyhow::anyhow!("it {fault}"))
            })?;
        let group = Pid::from_raw(child.id().context("it has no id")?.cast_signed());
        let (mut stdin, stdout) = child.stdin.take().zip(child.stdout.take()).context("it has no pipes")?;

        let finish = async {
            // A program need not read its input.
            let (_, output) =
                tokio::join!(async move { stdin.write_all(input).await }, self.read_output(stdout));
            anyhow::Ok((output?, child.wait().await?))
        };
        let finished = tokio::time::timeout(self.timeout, finish).await;
        // An extractor leaves no process behind. The group is gone if all have ended.
        if finished.is_err() || matches!(self.program, Program::Extractor(_)) {
            let _ = killpg(group, Signal::SIGKILL);
        }
        let Ok(finished) = finished else {
            return Ok(FinishedProgram { end: ProgramEnd::TimedOut, output: Vec::new() });
        };

        let (output, status) = finished?;
        let end = match status.success() {
            _ if output.len() as u64 > self.output_bytes_max => ProgramEnd::TooMuchOutput,
            true => ProgramEnd::Succeeded,
            false => ProgramEnd::Failed(status.code()),
        };
        Ok(FinishedProgram { end, output })
    }

    async fn read_output(&self, stdout: ChildStdout) -> std::io::Result<Vec<u8>> {
        let is_login = matches!(self.program, Program::PostLogin { .. });
        let mut stdout = stdout.take(self.output_bytes_max + 1);
        let mut output = Vec::new();
        // A login does not wait for what its script has left running in the background.
        while stdout.read_buf(&mut output).await? > 0 && !(is_login && output.ends_with(LOGIN_ACCEPTED)) {}
        Ok(output)
    }
}

/// Why the kernel cannot run a script as an editor has saved it. Its own error says only that a file is missing. Blocking.
pub fn script_fault(path: &Path) -> Option<&'static str> {
    const SCRIPT_BYTES_MAX: u64 = 1 << 20;

    let text = DiskFs::new().read(path, SCRIPT_BYTES_MAX).ok()?;
    let first_line = text.split(|byte| *byte == b'\n').next()?;
    if first_line.starts_with("\u{feff}#!".as_bytes()) {
        return Some("begins with a byte order mark: save it without one");
    }
    (first_line.starts_with(b"#!") && first_line.ends_with(b"\r"))
        .then_some("has CRLF line ends: save it with LF")
}

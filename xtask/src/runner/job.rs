//! One test or check: how it is started, and how it ended.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::cpu::Usage;

const POLL_MAX: Duration = Duration::from_millis(100);

/// The kind of load that a job causes. Each lane has its own limit on concurrent jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// A cargo command, which locks the target directory.
    Cargo,
    /// A test that only computes and does not depend on real time.
    Compute,
    /// A test with real sockets or timers, which mostly waits.
    Server,
    /// A Jepsen run on network namespaces or NFS guests, or a site that moves its buckets to joining nodes.
    Cluster,
    /// A Jepsen run that allows no temporary failure. An overloaded node rightly defers mail, so nothing runs
    /// beside it.
    Alone,
}

/// The command that a test's `#[ignore]` names, or the gate if it has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Suite {
    Gate,
    Soak,
    Qualify,
}

#[derive(Clone, Debug)]
pub(crate) struct Job {
    /// For a test, `PACKAGE/TARGET::PATH`.
    pub(crate) name: String,
    pub(crate) lane: Lane,
    pub(crate) suite: Suite,
    /// True if the job repeats a seed that has failed.
    pub(crate) is_replay: bool,
    pub(crate) environment: BTreeMap<String, String>,
    program: PathBuf,
    arguments: Vec<String>,
    directory: PathBuf,
    /// The command that a developer types to run this job, without its environment.
    command: String,
}

pub(crate) struct Outcome {
    pub(crate) job: Job,
    pub(crate) passed: bool,
    pub(crate) took: Duration,
    /// With that of the servers and commands that the job has waited for.
    pub(crate) cpu: Duration,
    /// Standard output and standard error.
    pub(crate) output: String,
}

impl Outcome {
    /// Why the test has left out all or some of its work.
    pub(crate) fn skip_reasons(&self) -> Vec<&str> {
        self.output.lines().filter_map(|line| line.strip_prefix(testkit::SKIPPED)).collect()
    }
}

impl Job {
    pub(crate) fn new<'a>(
        name: &str,
        lane: Lane,
        program: PathBuf,
        arguments: impl IntoIterator<Item = &'a str>,
        directory: &Path,
        command: String,
    ) -> Self {
        Self {
            name: name.to_owned(),
            lane,
            suite: Suite::Gate,
            is_replay: false,
            environment: BTreeMap::new(),
            program,
            arguments: arguments.into_iter().map(str::to_owned).collect(),
            directory: directory.to_owned(),
            command,
        }
    }

    /// A cargo command in the workspace. Spaces separate the arguments.
    pub(crate) fn cargo(root: &Path, name: &str, arguments: &str) -> Self {
        Self::new(
            name,
            Lane::Cargo,
            crate::cargo::program(),
            arguments.split(' '),
            root,
            format!("cargo {arguments}"),
        )
    }

    /// Adds an environment variable.
    pub(crate) fn with(mut self, variable: &str, value: &str) -> Self {
        self.environment.insert(variable.to_owned(), value.to_owned());
        self
    }

    /// The shell command that runs this job again with the same seeds and sizes.
    pub(crate) fn repeat_command(&self) -> String {
        let setting = |(variable, value): (&String, &String)| {
            if value.contains(' ') {
                format!("{variable}='{value}' ")
            } else {
                format!("{variable}={value} ")
            }
        };
        self.environment.iter().map(setting).chain([self.command.clone()]).collect()
    }

    /// Runs the job. Its output goes through the file `log`, because a leaked server would keep a pipe open.
    pub(super) fn run(self, log: &Path, timeout: Duration) -> Outcome {
        let start = Instant::now();
        let mut cpu = Duration::ZERO;
        let result = self.wait(log, timeout, &mut cpu);

        let mut output = String::from_utf8_lossy(&fs::read(log).unwrap_or_default()).into_owned();
        let _ = fs::remove_file(log);
        if let Err(error) = &result {
            output.push_str(&format!("\n{error:#}\n"));
        }
        Outcome { job: self, passed: result.is_ok(), took: start.elapsed(), cpu, output }
    }

    /// Keeps `cpu` up to date, so that it is known after a failure too.
    fn wait(&self, log: &Path, timeout: Duration, cpu: &mut Duration) -> Result<()> {
        let log = File::create(log).with_context(|| format!("cannot create {}", log.display()))?;
        let niceness = match self.lane {
            // Higher priority than the simulations, which can fill every processor at the end of a run.
            Lane::Cargo => "10",
            Lane::Compute => "19",
            Lane::Server | Lane::Cluster | Lane::Alone => "0",
        };
        let mut command = Command::new("nice");
        command.args(["-n", niceness]).arg(&self.program).args(&self.arguments).current_dir(&self.directory);
        crate::cargo::without_package_variables(&mut command);
        // Errors that a test expects would each capture a backtrace, which is slow.
        command.env("RUST_LIB_BACKTRACE", "0");
        command.envs(&self.environment).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let (mut child, start) = (command.spawn().context("cannot run nice")?, Instant::now());
        loop {
            let usage = Usage::of(child.id())?;
            *cpu = usage.cpu;
            if usage.has_exited {
                let status = child.wait()?;
                ensure!(status.success(), "ended with {status}");
                return Ok(());
            }
            if start.elapsed() >= timeout {
                child.kill()?;
                child.wait()?;
                anyhow::bail!("killed after {} s", timeout.as_secs());
            }
            // Most tests take a few milliseconds, so the pause grows with the time that has passed.
            std::thread::sleep((start.elapsed() / 8).clamp(Duration::from_millis(1), POLL_MAX));
        }
    }
}

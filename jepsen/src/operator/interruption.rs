//! Kills or pauses a node at a random file call, while one of the operator's commands runs.
//!
//! strace holds the first thread that makes a call for the chosen time. It counts for each thread and each kind of call,
//! so the call may also be a client's. The operator then starts the node again, and repeats the command if it has failed.
//!
//! Invariant: the command has had its whole effect when [`Site::roost`] returns, so the actions need not know of this.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use nix::sys::signal::Signal;
use nix::unistd::geteuid;
use serde_json::Value;
use testkit::program::{ProgramOutput, run_with};
use testkit::site::EXIT_TRY_AGAIN;
use testkit::wait;

use super::clients::Clients;
use super::commands;
use super::site::{PATIENCE, Site, reply};
use crate::rng::SeedRng;

const STRACE: &str = "/usr/bin/strace";
/// The calls that change files. A `?` marks one that some architectures lack.
const CALLS: [&str; 4] = [
    "pwrite64",
    "fsync,fdatasync",
    "?rename,?renameat,renameat2,linkat",
    "?unlink,unlinkat,?rmdir,?mkdir,mkdirat",
];
/// Most threads make few calls in a command, so each power of two up to this one is as likely a limit for the count.
const COUNT_BITS_MAX: u64 = 5;
/// What strace appends to the call at which it holds a thread.
const HELD: &str = "(DELAYED)";
/// A pause ends when the clients have tried this many tasks.
const PAUSE_TASKS: usize = 12;
/// The clients may all wait for the paused thread. This is less than what Roost takes for a hung volume.
const PAUSE_MAX: Duration = Duration::from_secs(3);

/// The commands that are refused once they have had their effect. The next audit shows whether they have.
const ONCE_ONLY: [&str; 15] = [
    "account delete",
    "account merge",
    "account rename",
    "account undelete",
    "acl delete",
    "domain delete",
    "domain rename",
    "hold release",
    "mailbox create",
    "mailbox delete",
    "mailbox rename",
    "mailbox undelete",
    "password add",
    "password revoke",
    "sieve delete",
];
/// An impossible request, no such user, no such mailbox, and a name that is taken.
const EXITS_REFUSED: [i32; 4] = [65, 67, 68, 73];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Kill,
    /// One thread waits, while the others serve the clients.
    Pause,
    /// The node stops until another has carried out the command. A single node gets a pause instead.
    Freeze,
}

/// The names by which `--actions` allows the faults.
pub(super) const FAULTS: [(&str, Fault); 3] =
    [("kill-at-call", Fault::Kill), ("pause-at-call", Fault::Pause), ("freeze-at-call", Fault::Freeze)];

pub(super) struct Interruption {
    fault: Fault,
    calls: String,
    count: u64,
    /// The commands that run undisturbed first.
    spared: u64,
    clients: Arc<Clients>,
}

enum Outcome {
    /// The command has ended before the call.
    Missed,
    Killed,
    Paused,
    /// Another node has run the command too.
    Repeated(ProgramOutput),
}

/// Whether a node can be traced on this machine. Some kernels allow that only to root.
pub(super) fn is_possible() -> bool {
    let scope = fs::read_to_string("/proc/sys/kernel/yama/ptrace_scope");
    let is_allowed = geteuid().is_root() || !scope.is_ok_and(|scope| scope.trim() != "0");
    is_allowed && Path::new(STRACE).exists()
}

impl Interruption {
    pub(super) fn pick(rng: &mut SeedRng, fault: Fault, clients: Arc<Clients>) -> Self {
        let calls = if rng.once_in(3) { CALLS.join(",") } else { CALLS[rng.index(CALLS.len())].to_owned() };
        let limit = 1 << rng.between(1, COUNT_BITS_MAX);
        let count = rng.between(1, limit);
        let spared = if rng.once_in(3) { rng.between(1, 2) } else { 0 };
        Self { fault, calls, count, spared, clients }
    }

    /// Whether to trace this command.
    pub(super) fn is_due(&mut self, line: &str) -> bool {
        if !commands::changes_state(line) {
            return false;
        }
        let is_due = self.spared == 0;
        self.spared = self.spared.saturating_sub(1);
        is_due
    }

    /// Runs a command that must succeed in the end. If it does not reach the call, the next command may.
    pub(super) fn run(self, site: &Site, line: &str, input: &str) -> Result<Value> {
        let tracers: Vec<_> =
            (0..site.nodes().len()).map(|node| Tracer::attach(site, node, &self)).collect::<Result<_>>()?;
        let mut command = site.command(&format!("--json {line}"));

        let (outcome, output) = thread::scope(|scope| {
            let running = scope.spawn(|| run_with(&mut command, input.as_bytes(), PATIENCE));
            let held = || tracers.iter().enumerate().find_map(|(node, it)| Some((node, it.held_call()?)));
            wait::promptly(PATIENCE, || (running.is_finished() || held().is_some()).then_some(()));

            let outcome = if let Some((node, call)) = held() {
                site.note(&format!("{:?} node {} after {call}", self.fault, node + 1));
                self.strike(site, node, tracers, line, input)?
            } else {
                drop(tracers);
                Outcome::Missed
            };
            let output = running.join().map_err(|_| anyhow!("the command's thread has panicked"))??;
            anyhow::Ok((outcome, output))
        })?;

        let repeat = || {
            site.note(&format!("the command ends with {}, and is repeated", output.status));
            site.nodes()[site.console].persist(line, input)
        };
        match outcome {
            Outcome::Repeated(repeated) if !output.status.success() => {
                return reply_to_repeat(line, &repeated);
            }
            Outcome::Killed if !output.status.success() => return reply_to_repeat(line, &repeat()?),
            Outcome::Missed => site.interrupt_later(self),
            Outcome::Repeated(_) | Outcome::Killed | Outcome::Paused => {}
        }
        if output.status.code() == Some(EXIT_TRY_AGAIN) {
            reply(line, &repeat()?)
        } else {
            reply(line, &output)
        }
    }

    /// Kills a command that works without a node, if it reaches the call. A pause would meet no client.
    pub(super) fn cut_short(&self, site: &Site, line: &str) -> Result<()> {
        let Self { calls, count, .. } = self;
        let roost = site.command(line);
        let mut strace = Command::new(STRACE);
        strace.current_dir(&site.dir).args(["-f", "-o", "trace", "-e", &format!("trace={calls}")]);
        strace.args(["-e", &format!("inject={calls}:signal=KILL:when={count}")]);

        let status = run_with(strace.arg(roost.get_program()).args(roost.get_args()), b"", PATIENCE)?.status;
        site.note(&format!("roost {line}, until call {count} of {calls}: {status}"));
        Ok(())
    }

    pub(super) fn is_kill(&self) -> bool {
        self.fault == Fault::Kill
    }

    fn strike(
        &self,
        site: &Site,
        node: usize,
        tracers: Vec<Tracer>,
        line: &str,
        input: &str,
    ) -> Result<Outcome> {
        let count = site.nodes().len();
        match self.fault {
            Fault::Kill => {
                site.signal_node(node, Signal::SIGKILL)?;
                drop(tracers);
                site.restart_killed(node)?;
                Ok(Outcome::Killed)
            }
            // A command about the members needs them all.
            Fault::Freeze if count > 1 && !line.starts_with("cluster") => {
                site.signal_node(node, Signal::SIGSTOP)?;
                drop(tracers);
                let repeated = site.nodes()[(node + 1) % count].persist(line, input);
                site.note(&format!("another node has run the command, and node {} goes on", node + 1));
                site.signal_node(node, Signal::SIGCONT)?;
                repeated.map(Outcome::Repeated)
            }
            Fault::Pause | Fault::Freeze => {
                let enough = self.clients.tasks_tried() + PAUSE_TASKS;
                wait::promptly(PAUSE_MAX, || (self.clients.tasks_tried() >= enough).then_some(()));
                Ok(Outcome::Paused)
            }
        }
    }
}

/// `Null` stands for the lost reply of a command that cannot be repeated.
fn reply_to_repeat(line: &str, output: &ProgramOutput) -> Result<Value> {
    let is_refused = output.status.code().is_some_and(|code| EXITS_REFUSED.contains(&code));
    if is_refused && ONCE_ONLY.iter().any(|command| line.starts_with(command)) {
        return Ok(Value::Null);
    }
    reply(line, output).context("after an interruption")
}

/// Dropping it lets the node go on.
struct Tracer {
    strace: Child,
    trace: PathBuf,
}

impl Tracer {
    fn attach(site: &Site, node: usize, Interruption { calls, count, .. }: &Interruption) -> Result<Self> {
        let pid = site.nodes()[node].process().context("the node is down")?.pid();
        let trace = site.dir.join(format!("trace{}", node + 1));
        let messages = trace.with_extension("log");
        fs::write(&trace, "")?;

        let mut strace = Command::new(STRACE);
        strace.args(["-f", "-y", "-s0", "-e", "status=!unfinished", "-e", &format!("trace={calls}")]);
        strace.args(["-e", &format!("inject={calls}:delay_exit={}s:when={count}", PATIENCE.as_secs())]);
        strace.args(["-p", &pid.to_string(), "-o"]).arg(&trace).stderr(File::create(&messages)?);
        let tracer = Self { strace: strace.spawn()?, trace };

        let said = || fs::read_to_string(&messages).unwrap_or_default();
        let is_attached = wait::promptly(PATIENCE, || said().contains(" attached").then_some(())).is_some();
        ensure!(is_attached, "strace does not attach: {}", said());
        Ok(tracer)
    }

    fn held_call(&self) -> Option<String> {
        let trace = fs::read_to_string(&self.trace).ok()?;
        trace.lines().find_map(|line| line.strip_suffix(HELD)).map(str::to_owned)
    }
}

impl Drop for Tracer {
    fn drop(&mut self) {
        let _has_ended = self.strace.kill();
        let _is_reaped = self.strace.wait();
    }
}

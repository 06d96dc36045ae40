//! The machine that a node runs on: a host made of namespaces, or a guest that mounts its mail over NFS.

use std::fs::{self};
use std::net::Ipv4Addr;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use nix::sys::signal::Signal;
use testkit::process::{ServerProcess, chown_to_server};
use testkit::wait;

use crate::external::{ProgramOutput, run_with};
use crate::hosts::{self, HostNumber, disk::Disk};
use crate::lab::{DISK, GuestProcess, Lab, MOUNT_POINT};
use crate::server::roost_binary;

/// Candidate paths of libfaketime. It fakes only the wall clock, so leases still use the kernel's clocks.
const FAKETIME: [&str; 3] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib64/faketime/libfaketimeMT.so.1",
];
/// Environment variable that enables a seeded bug in the server ([`crate::workload::bugs`]).
const SEEDED: &str = "ROOST_SEEDED_BUG";
/// The size of a node's state disk.
pub(super) const DISK_BYTES: u64 = 192 << 20;
/// A killed process that is blocked on NFS may not exit until the server responds or the kernel gives up.
const KILL_TIMEOUT: Duration = Duration::from_secs(150);

/// Returns the path of libfaketime, if it is installed.
pub fn faketime() -> Option<&'static Path> {
    FAKETIME.iter().map(Path::new).find(|path| path.exists())
}

#[derive(Debug)]
pub(super) enum NodeMachine {
    Host(Host),
    Guest(HostNumber, Arc<Lab>),
}

#[derive(Debug)]
pub(super) struct Host {
    number: HostNumber,
    dir: PathBuf,
    /// The `roost` binary that this host runs.
    pub(super) roost: PathBuf,
    pub(super) disk: Disk,
    /// The offset of the host's monotonic clocks, which simulates different boot times.
    pub(super) clock_ahead_s: u64,
    /// The host's own mount of the mail root, if it has one.
    pub(super) own_mail: Option<PathBuf>,
    /// The command that executes the binary, if there is one.
    pub(super) wrapper: Vec<String>,
}

impl Host {
    pub(super) fn make(
        number: HostNumber,
        dir: &Path,
        run: &str,
        clock_ahead_s: u64,
        disk_bytes: u64,
    ) -> anyhow::Result<Self> {
        let disk = Disk::make(&dir.join("disk.img"), &dir.join("disk"), disk_bytes)?;
        let disk = disk.with_cgroup(&format!("{run}-{number}"));
        let host = Self {
            number,
            dir: dir.to_owned(),
            roost: roost_binary()?,
            disk,
            clock_ahead_s,
            own_mail: None,
            wrapper: Vec::new(),
        };
        let state = host.dir.join("disk").join("state");
        fs::create_dir(&state)?;
        fs::write(host.clock(), "+0s\n")?;
        for path in [state, host.clock()] {
            chown_to_server(&path)?;
        }
        Ok(host)
    }

    pub(super) fn clock(&self) -> PathBuf {
        self.dir.join("clock")
    }

    fn start(&self, config: &Path, log: &Path) -> anyhow::Result<ServerProcess> {
        let mut words: Vec<&Path> = self.wrapper.iter().map(Path::new).collect();
        words.push(&self.roost);
        let mut command = hosts::command(self.number, self.clock_ahead_s, words[0]);
        command.args(&words[1..]).current_dir(&self.dir);
        if let Some(library) = faketime() {
            command.env("LD_PRELOAD", library).env("FAKETIME_TIMESTAMP_FILE", self.clock());
            command.env("FAKETIME_CACHE_DURATION", "1");
            command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").env("DONT_FAKE_MONOTONIC", "1");
        }
        let process = testkit::roost::serve(&mut command, config, log)?;
        self.disk.add_process(process.pid())?;
        Ok(process)
    }
}

/// The process of a node.
#[derive(Debug)]
pub(super) enum Process {
    Local(ServerProcess),
    InGuest(GuestProcess),
}

impl NodeMachine {
    pub(super) fn address(&self, number: HostNumber) -> Ipv4Addr {
        match self {
            Self::Host(_) => hosts::address(number),
            Self::Guest(guest, lab) => {
                lab.client(*guest).map_or(Ipv4Addr::UNSPECIFIED, crate::lab::Guest::address)
            }
        }
    }

    /// The path of `state_dir`, as the node sees it.
    pub(super) fn state(&self) -> PathBuf {
        match self {
            Self::Host(host) => host.dir.join("disk").join("state"),
            Self::Guest(..) => Path::new(DISK).join("state"),
        }
    }

    pub(super) fn socket(&self) -> PathBuf {
        match self {
            Self::Host(host) => host.dir.join("admin.sock"),
            Self::Guest(..) => "/run/admin.sock".into(),
        }
    }

    /// The mail root, as the node sees it. `shared` is the root for nodes that do not run in guests.
    pub(super) fn mail(&self, shared: &Path) -> PathBuf {
        match self {
            Self::Host(host) => host.own_mail.as_deref().unwrap_or(shared).to_owned(),
            Self::Guest(..) => Path::new(MOUNT_POINT).join("mail"),
        }
    }

    pub(super) fn log(&self) -> PathBuf {
        match self {
            Self::Host(host) => host.dir.join("log"),
            Self::Guest(guest, lab) => lab.shared(&log_of(*guest)),
        }
    }

    /// Starts the node without waiting for it.
    pub(super) fn start(&self, config: &Path) -> anyhow::Result<Process> {
        match self {
            Self::Host(host) => Ok(Process::Local(host.start(config, &self.log())?)),
            Self::Guest(number, lab) => {
                // A guest does not inherit the harness's environment.
                let planted = std::env::var(SEEDED).ok().map(|bug| format!("{SEEDED}={bug}"));
                let program = [Some("env".to_owned()), planted, Some(roost_binary()?.display().to_string())];
                let serve = ["serve".to_owned(), "--config".to_owned(), config.display().to_string()];
                let words: Vec<String> = program.into_iter().flatten().chain(serve).collect();
                let running = lab.client(*number)?.start(&words, Path::new("/run"), &log_of(*number));
                Ok(Process::InGuest(running.context("cannot start the node")?))
            }
        }
    }

    pub(super) fn admin_cli(&self) -> NodeAdminCli {
        match self {
            Self::Host(host) => NodeAdminCli::Local(host.roost.clone()),
            Self::Guest(number, lab) => NodeAdminCli::InGuest(*number, Arc::clone(lab)),
        }
    }

    pub(super) fn signal(&self, process: &Process, signal: Signal) {
        match (self, process) {
            (_, Process::Local(process)) => {
                let _gone = process.signal(signal);
            }
            (Self::Guest(number, lab), Process::InGuest(running)) => {
                let line = format!("kill -{} -{}", signal as i32, running.pid());
                // The process or its guest may already be gone.
                let _gone = lab.client(*number).and_then(|guest| guest.run(&["sh", "-c", &line]));
            }
            (Self::Host(_), Process::InGuest(_)) => {}
        }
    }
}

/// Runs admin commands on the machine that has the node's admin socket.
#[derive(Debug)]
pub(super) enum NodeAdminCli {
    /// Runs the node's own binary on this machine.
    Local(PathBuf),
    InGuest(HostNumber, Arc<Lab>),
}

impl NodeAdminCli {
    /// Runs `roost WORDS` to completion.
    pub(super) fn run(&self, words: &[&str], timeout: Duration) -> anyhow::Result<ProgramOutput> {
        match self {
            Self::Local(roost) => run_with(Command::new(roost).args(words), b"", timeout),
            Self::InGuest(number, lab) => {
                let roost = roost_binary()?.display().to_string();
                let words: Vec<&str> = std::iter::once(roost.as_str()).chain(words.iter().copied()).collect();
                lab.client(*number)?.run_with(&words, "", timeout)
            }
        }
    }
}

fn log_of(guest: HostNumber) -> String {
    format!("a{guest}.log")
}

impl Process {
    pub(super) fn poll_exit(&mut self) -> anyhow::Result<Option<ExitStatus>> {
        match self {
            Self::Local(process) => process.poll_exit(),
            Self::InGuest(running) => Ok(running.exit_status()),
        }
    }

    /// Waits for the process to exit after SIGKILL.
    pub(super) fn reap(mut self) {
        let gone = wait::promptly(KILL_TIMEOUT, || match self.poll_exit() {
            Ok(ended) => ended,
            Err(_) => Some(ExitStatus::from_raw(0)),
        });
        if gone.is_none() {
            eprintln!("a process is still running {KILL_TIMEOUT:?} after SIGKILL");
            if let Self::Local(process) = &self {
                print_blocked_calls(process.pid());
            }
        }
    }
}

/// Only a file call keeps a killed thread alive. Its kernel stack shows which one the filesystem has not answered.
fn print_blocked_calls(pid: u32) {
    for thread in std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
        let read = |name| std::fs::read_to_string(thread.path().join(name)).unwrap_or_default();
        eprintln!("{}", ["comm", "syscall", "stack"].map(read).concat());
    }
}

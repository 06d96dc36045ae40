//! A running server as a growth load sees it: its ports, its files, and what it costs.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use jepsen::server::{Ports, Server, processor_time};
use parking_lot::{Mutex, MutexGuard};
use testkit::client::imap::Imap;

use crate::stores;
use crate::subject::run_command;

/// An operation is repeated until the server has used this much processor time, which the kernel counts in steps of 10 ms.
const CPU_TIME_MIN: Duration = Duration::from_millis(400);

/// One measurement, and the highest ratio that it may have between the two sizes.
pub(super) struct Figure {
    pub name: &'static str,
    pub value: f64,
    pub unit: &'static str,
    pub bound: f64,
}

pub(super) struct Probe {
    server: Mutex<Server>,
    pid: u32,
    pub ports: Ports,
}

impl Probe {
    pub(super) fn new(server: Server) -> Result<Self> {
        Ok(Self {
            pid: server.pid().context("not started")?,
            ports: server.ports(),
            server: Mutex::new(server),
        })
    }

    pub(super) fn server(&self) -> MutexGuard<'_, Server> {
        self.server.lock()
    }

    /// The server's processor time for one round of `work`, averaged over at most `rounds_max` rounds.
    pub(super) fn cpu(
        &self,
        (name, bound): (&'static str, f64),
        rounds_max: usize,
        mut work: impl FnMut(usize) -> Result<()>,
    ) -> Result<Figure> {
        let before = processor_time(self.pid)?;
        let (mut rounds, mut used) = (0, Duration::ZERO);
        while used < CPU_TIME_MIN && rounds < rounds_max {
            let until = rounds_max.min(rounds + rounds / 2 + 1);
            (rounds..until).try_for_each(&mut work)?;
            (rounds, used) = (until, processor_time(self.pid)?.saturating_sub(before));
        }
        // Less than one step of the clock counts as one, so that there is a ratio.
        let value = (used.as_secs_f64() * 1000.0).max(10.0) / rounds as f64;
        Ok(Figure { name, value, unit: "ms", bound })
    }

    /// Like `cpu`, with one IMAP command in each round.
    pub(super) fn command(
        &self,
        figure: (&'static str, f64),
        imap: &mut Imap,
        command: impl Fn(usize) -> String,
    ) -> Result<Figure> {
        self.cpu(figure, usize::MAX, |round| Ok(imap.command(&command(round)).map(drop)?))
    }

    /// The server's peak resident memory.
    pub(super) fn peak_memory(&self, bound: f64) -> Result<Figure> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid))?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("no VmHWM")?;
        let kib: f64 = line.trim().trim_end_matches("kB").trim().parse()?;
        Ok(Figure { name: "peak memory", value: kib / 1024.0, unit: "MiB", bound })
    }

    /// A session with INBOX selected.
    pub(super) fn session(&self, user: usize) -> Result<Imap> {
        let mut imap = self.ports.imap(user)?;
        run_command(&mut imap, "SELECT INBOX")?;
        Ok(imap)
    }

    /// Writes a Maildir with these empty folders for a user who has not logged in yet, and returns the user's home.
    pub(super) fn maildir(&self, user: usize, folders: impl Iterator<Item = String>) -> Result<PathBuf> {
        let home = stores::home(&self.server().mail_root(), user)?;
        let make = |folder: &Path| {
            stores::make_dir(folder)?;
            stores::MAILDIR.iter().try_for_each(|part| stores::make_dir(&folder.join(part)))
        };
        make(&home.join("Maildir"))?;
        for folder in folders {
            make(&home.join(format!("Maildir/.{folder}")))?;
        }
        Ok(home)
    }
}

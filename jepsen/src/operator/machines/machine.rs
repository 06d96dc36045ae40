//! One machine on loopback, set up with `roost init` or `roost join` alone. What happens to it goes into the journal.

use std::fs;
use std::ops::{Deref, DerefMut};
use std::path::Path;

use anyhow::Result;
use serde_json::Value;
use testkit::site::{self, Listener, Role};

use crate::operator::journal::Journal;
use crate::server::roost_binary;

/// The settings name this file, so a node without it cannot serve.
const SECRET: &str = "etc/token";

pub(super) struct Machine {
    /// [`Role::Site`] is the first node of site b.
    pub(super) role: Role,
    machine: site::Machine,
    journal: Journal,
}

impl Deref for Machine {
    type Target = site::Machine;

    fn deref(&self) -> &site::Machine {
        &self.machine
    }
}

impl DerefMut for Machine {
    fn deref_mut(&mut self) -> &mut site::Machine {
        &mut self.machine
    }
}

impl Machine {
    /// The parent of `dir` has the users and the mail trees.
    pub(super) fn new(dir: &Path, role: Role, journal: Journal) -> Result<Self> {
        fs::create_dir_all(dir.join("etc"))?;
        fs::write(dir.join(SECRET), "the-token-for-metrics")?;

        let mut machine =
            site::Machine::new(&roost_binary()?, dir, &[Listener::Peer, Listener::Imap, Listener::Lmtp]);
        machine.site = if role == Role::Site { 'b' } else { 'a' };
        machine.paths.config = "etc/roost.toml".into();
        machine.paths.mail = format!("../mail-{}", machine.site).into();
        machine.paths.users = dir.with_file_name("users");
        Ok(Self { role, machine, journal })
    }

    fn note(&self, what: &str) {
        self.journal
            .note(format_args!("  {}: {what}", self.directory.file_name().unwrap_or_default().display()));
    }

    pub(super) fn init(&mut self) -> Result<()> {
        self.note("roost init");
        self.machine.init()?;
        self.set_keys("[metrics]\ntoken = \"file:token\"\n[limits]\ndrain_timeout = \"1s\"\n")?;
        self.start()
    }

    pub(super) fn join(&mut self, inviter: &Self) -> Result<()> {
        inviter.note(&format!("roost invite, for the role {:?}", self.role));
        self.note("roost join");
        self.machine.join(inviter, self.role, &[]).map(drop)
    }

    pub(super) fn lose_secret(&self) -> Result<()> {
        self.note("remove a secret");
        Ok(fs::remove_file(self.path(SECRET))?)
    }

    /// Gives a stopped machine another `listen.peer`.
    pub(super) fn renumber(&mut self) -> Result<()> {
        let old = self.peer;
        self.machine.renumber()?;
        self.note(&format!("move from {old} to {}", self.peer));
        Ok(())
    }

    pub(super) fn launch(&mut self) -> Result<()> {
        self.note("start");
        self.machine.launch()
    }

    pub(super) fn start(&mut self) -> Result<()> {
        self.launch()?;
        self.wait_until_ready()
    }

    /// Starts the node again if it has exited for a restart, as systemd does.
    pub(super) fn supervise(&mut self) -> Result<()> {
        if self.has_exited_for_restart()? {
            self.launch()?;
        }
        Ok(())
    }

    pub(super) fn kill(&mut self) {
        self.note("kill -9");
        self.machine.kill();
    }

    pub(super) fn is_running(&self) -> bool {
        self.process().is_some()
    }

    /// Runs a command that must succeed in the end, as a step of the history.
    pub(super) fn roost(&self, line: &str) -> Result<Value> {
        self.note(&format!("roost {line}"));
        self.insist(line)
    }
}

//! One machine on loopback, set up with `roost init` or `roost join` alone.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use testkit::process::ServerProcess;
use testkit::roost::{has_logged_ready, run_as, serve};
use testkit::{reserve_port, wait};

use crate::external::{ProgramOutput, run_with};
use crate::operator::journal::Journal;
use crate::operator::site::{EXIT_TRY_AGAIN, PATIENCE};
use crate::server::roost_binary;

/// The settings name this file, so a node without it cannot serve.
const SECRET: &str = "etc/token";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Node,
    Arbiter,
    /// The first node of site b.
    Site,
}

pub(super) struct Machine {
    pub(super) id: u64,
    pub(super) role: Role,
    pub(super) dir: PathBuf,
    pub(super) peer: SocketAddr,
    pub(super) imap: SocketAddr,
    pub(super) lmtp: SocketAddr,
    process: Option<ServerProcess>,
    journal: Journal,
}

impl Machine {
    pub(super) fn new(dir: &Path, role: Role, journal: Journal) -> Result<Self> {
        fs::create_dir_all(dir.join("etc"))?;
        fs::write(dir.join(SECRET), "the-token-for-metrics")?;
        let [peer, imap, lmtp] = [(); 3].map(|()| reserve_port());
        Ok(Self { id: 1, role, dir: dir.to_owned(), peer, imap, lmtp, process: None, journal })
    }

    pub(super) fn config(&self) -> PathBuf {
        self.dir.join("etc/roost.toml")
    }

    fn note(&self, what: &str) {
        self.journal.note(format_args!("  {}: {what}", self.dir.file_name().unwrap_or_default().display()));
    }

    fn options(&self) -> String {
        let Self { peer, imap, lmtp, .. } = self;
        let user = if run_as().is_empty() { "" } else { " --run-as=nobody" };
        let common = format!("--address={peer} --state-dir=state{user}");
        match self.role {
            Role::Arbiter => common,
            Role::Node | Role::Site => {
                format!("{common} --admin-socket=run/admin --listen=imap={imap} --listen=lmtp={lmtp}")
            }
        }
    }

    pub(super) fn init(&mut self, users: &Path) -> Result<()> {
        self.roost(&format!("init {} --mail-root=../mail-a --users={}", self.options(), users.display()))?;
        let text = fs::read_to_string(self.config())?;
        fs::write(
            self.config(),
            text + "[metrics]\ntoken = \"file:token\"\n[limits]\ndrain_timeout = \"1s\"\n",
        )?;
        self.start()
    }

    pub(super) fn join(&mut self, inviter: &Self) -> Result<()> {
        let (role, root) = match self.role {
            Role::Node => ("node", ""),
            Role::Arbiter => ("arbiter", ""),
            Role::Site => ("site b", " --mail-root=../mail-b"),
        };
        let invitation = inviter.roost(&format!("invite {role}"))?;
        let token = invitation["token"].as_str().context("no token")?;

        self.note("roost join");
        let joined = self.insist(&format!("join {token} {}{root}", self.options()))?;
        self.id = joined["id"].as_u64().context("no id")?;
        Ok(())
    }

    pub(super) fn lose_secret(&self) -> Result<()> {
        self.note("remove a secret");
        Ok(fs::remove_file(self.dir.join(SECRET))?)
    }

    /// Gives a stopped machine another `listen.peer`.
    pub(super) fn renumber(&mut self) -> Result<()> {
        let old = std::mem::replace(&mut self.peer, reserve_port());
        self.note(&format!("move from {old} to {}", self.peer));
        let text = fs::read_to_string(self.config())?;
        Ok(fs::write(self.config(), text.replace(&old.to_string(), &self.peer.to_string()))?)
    }

    pub(super) fn launch(&mut self) -> Result<&mut ServerProcess> {
        self.note("start");
        let process = serve(&mut Command::new(roost_binary()?), &self.config(), &self.dir.join("log"))?;
        Ok(self.process.insert(process))
    }

    pub(super) fn start(&mut self) -> Result<()> {
        self.launch()?.wait_until(has_logged_ready)
    }

    /// Starts the node again if it has exited for a restart, as systemd does.
    pub(super) fn supervise(&mut self) -> Result<()> {
        let exit = self.process.as_mut().map(ServerProcess::poll_exit).transpose()?.flatten();
        if exit.is_some_and(|exit| exit.code() == Some(EXIT_TRY_AGAIN)) {
            self.launch()?;
        }
        Ok(())
    }

    pub(super) fn kill(&mut self) {
        self.note("kill -9");
        self.process = None;
    }

    pub(super) fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Fails if the node has exited or panicked.
    pub(super) fn check_process(&mut self) -> Result<()> {
        let Some(process) = &mut self.process else { return Ok(()) };
        process.alive()?;
        ensure!(!process.log().contains("panicked at"), "node {} has panicked", self.id);
        Ok(())
    }

    pub(super) fn command(&self, line: &str) -> Result<Command> {
        let mut command = Command::new(roost_binary()?);
        command.arg("--json").arg("--config").arg(self.config()).args(line.split(' ')).current_dir(&self.dir);
        Ok(command)
    }

    /// Runs `roost LINE`, and repeats it while it fails temporarily.
    pub(super) fn persist(&self, line: &str) -> Result<ProgramOutput> {
        let attempt = || run_with(&mut self.command(line)?, b"", PATIENCE);
        let is_final = |output: &Result<ProgramOutput>| !matches!(output, Ok(output) if output.status.code() == Some(EXIT_TRY_AGAIN));
        wait::until(PATIENCE, || Some(attempt()).filter(is_final)).unwrap_or_else(attempt)
    }

    /// Runs a command that must succeed in the end.
    pub(super) fn insist(&self, line: &str) -> Result<Value> {
        reply(line, &self.persist(line)?)
    }

    /// Like [`Self::insist`], as a step of the history.
    pub(super) fn roost(&self, line: &str) -> Result<Value> {
        self.note(&format!("roost {line}"));
        self.insist(line)
    }

    /// Runs a command once.
    pub(super) fn query(&self, line: &str) -> Result<Value> {
        reply(line, &run_with(&mut self.command(line)?, b"", PATIENCE)?)
    }
}

pub(super) fn reply(line: &str, output: &ProgramOutput) -> Result<Value> {
    ensure!(
        output.status.success(),
        "`roost {line}`, {}: {:.2000}",
        output.status,
        output.combined_output().trim()
    );
    serde_json::from_slice(&output.stdout).with_context(|| format!("`roost {line}` printed no JSON"))
}

//! A server under test, and the measurement of work done on it.
//!
//! Invariants:
//! - CPU time covers all the server's processes. It is read from outside, before and after the work.
//! - System calls and memory are recorded in a separate run ([`BenchServer::observe`]), whose timings are
//!   discarded.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use jepsen::server::{Kind, Ports, Server, Setup, password, processor_time, user};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use testkit::client::imap::Imap;

use crate::loads::{InitialMail, Scale};
use crate::profile::{PerfRecorder, Profile};
use crate::servers;
use crate::stores::{self, Stores};
use crate::trace::{Trace, TraceSummary};

/// The first open of a large mailbox takes minutes.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(1800);

/// The first message number used for deliveries. Lower numbers are for the initial mailboxes.
const FIRST_SENT: u64 = 100_000_000;

/// The result of one round of a step on one server.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RoundResult {
    pub operations: u64,
    pub wall: Duration,
    pub processor: Duration,
    /// Memory retained per operation, for steps that measure it.
    pub held_kib: Option<f64>,
    pub seen: Option<TraceSummary>,
    /// Empty unless the server is being profiled.
    pub profile: Profile,
}

pub(crate) struct BenchServer {
    pub server: Server,
    pub scale: Scale,
    pub is_sampled: bool,
    trace: Option<Trace>,
    /// The next unused message number. No message is delivered twice, because a server may detect duplicates.
    sent: u64,
    /// Keys of the warm-ups that have run since the server started.
    warm: BTreeSet<String>,
    /// Declared after `server`, so that the server stops before its mail is deleted.
    _root: TempDir,
}

impl BenchServer {
    /// Creates the initial mail, starts the server and waits until it is ready.
    pub(crate) fn start(
        kind: Kind,
        stage: &InitialMail,
        stores: &Stores,
        scale: Scale,
    ) -> anyhow::Result<Self> {
        let root = tempfile::Builder::new().prefix("mail-").tempdir_in(stores.path())?;
        let mail = root.path().join("mail");
        stores::make_dir(&mail)?;
        std::fs::set_permissions(root.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
        for (number, count) in &stage.mailboxes {
            stores.fill(kind, stage.format, &mail, *number, *count)?;
        }
        let server = Server::start(Setup {
            users: stage.users,
            mail_root: Some(mail),
            place: Some(stores.path().to_owned()),
            ..servers::tuned(kind, stage.format)
        })?;
        Ok(Self {
            server,
            scale,
            is_sampled: false,
            trace: None,
            sent: FIRST_SENT,
            warm: BTreeSet::new(),
            _root: root,
        })
    }

    pub(crate) fn kind(&self) -> Kind {
        self.server.kind()
    }

    pub(crate) fn ports(&self) -> Ports {
        self.server.ports()
    }

    pub(crate) fn log_tail(&self) -> String {
        self.server.log_tail()
    }

    pub(crate) fn process_group(&self) -> anyhow::Result<u32> {
        self.server.pid().context("not started")
    }

    /// Restarts the server with tracing of system calls and memory.
    pub(crate) fn observe(&mut self) -> anyhow::Result<()> {
        let trace = Trace::in_dir(self.server.dir());
        self.server.restart_with_wrapper(trace.wrapper())?;
        self.trace = Some(trace);
        self.warm.clear();
        Ok(())
    }

    /// Runs `work` and measures it.
    pub(crate) fn measure(
        &mut self,
        operations: u64,
        work: impl FnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<RoundResult> {
        self.measure_counted(|subject| work(subject).map(|()| operations))
    }

    /// Like `measure`, but repeats a fast operation for long enough to time it.
    pub(crate) fn repeat(
        &mut self,
        mut work: impl FnMut(u64) -> anyhow::Result<()>,
    ) -> anyhow::Result<RoundResult> {
        let lasting = self.scale.repeated_for;
        self.measure_counted(|_| {
            let started = Instant::now();
            let mut done = 0;
            while done == 0 || started.elapsed() < lasting {
                work(done)?;
                done += 1;
            }
            Ok(done)
        })
    }

    fn measure_counted(
        &mut self,
        work: impl FnOnce(&mut Self) -> anyhow::Result<u64>,
    ) -> anyhow::Result<RoundResult> {
        let group = self.process_group()?;
        let watch = self.trace.as_ref().map(|trace| trace.begin(group)).transpose()?;
        let sampling = self.is_sampled.then(|| PerfRecorder::begin(self.server.dir())).transpose()?;
        let (before, begun) = (processor_time(group)?, Instant::now());
        let operations = work(self)?;
        let wall = begun.elapsed();
        // If the work restarted the server, all CPU time of the new processes belongs to the work.
        let started = self.process_group()?;
        let before = if started == group { before } else { Duration::ZERO };
        let processor = processor_time(started)?.saturating_sub(before);
        let seen = watch.map(|watch| watch.end(started)).transpose()?;
        let profile = sampling.map(|sampling| sampling.end(started)).transpose()?.unwrap_or_default();
        Ok(RoundResult { operations, wall, processor, held_kib: None, seen, profile })
    }

    pub(crate) fn login(&self, number: usize) -> anyhow::Result<Imap> {
        Ok(Imap::login(self.ports().imap, &user(number), &password(number), COMMAND_TIMEOUT)?)
    }

    /// A session with INBOX selected.
    pub(crate) fn session(&self, number: usize) -> anyhow::Result<Imap> {
        let mut imap = self.login(number)?;
        run_command(&mut imap, "SELECT INBOX")?;
        Ok(imap)
    }

    /// Reserves `count` unused message numbers and returns the first.
    pub(crate) fn reserve_numbers(&mut self, count: u64) -> u64 {
        self.sent += count;
        self.sent - count
    }

    /// Runs the unmeasured warm-up named `what`, unless it has run since the server started.
    pub(crate) fn once(
        &mut self,
        what: &str,
        work: impl FnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        if self.warm.insert(what.to_owned()) { work(self) } else { Ok(()) }
    }

    pub(crate) fn restart(&mut self) -> anyhow::Result<()> {
        self.restart_after(|_| Ok(()))
    }

    /// Restarts the server without its header cache.
    pub(crate) fn restart_without_cache(&mut self) -> anyhow::Result<()> {
        self.restart_after(|server| match server.kind() {
            Kind::Roost => {
                let files =
                    std::fs::read_dir(server.dir().join("state/cache"))?.flatten().map(|file| file.path());
                let mut caches = files.filter(|file| file.extension().is_some_and(|end| end == "cache"));
                caches.try_for_each(|cache| stores::remove(&cache))
            }
            Kind::Dovecot => {
                let places = ["Maildir", "mdbox/mailboxes/INBOX/dbox-Mails"];
                let cache = |place| server.account_dir(0).join(place).join("dovecot.index.cache");
                places.into_iter().map(cache).try_for_each(|cache| stores::remove(&cache))
            }
        })
    }

    fn restart_after(&mut self, stopped: impl FnOnce(&Server) -> anyhow::Result<()>) -> anyhow::Result<()> {
        self.server.stop()?;
        stopped(&self.server)?;
        self.warm.clear();
        self.server.restart()
    }

    /// Starts a new server on the same Maildir, with all server metadata removed. `prepare` may add files to
    /// the Maildir first.
    pub(crate) fn start_fresh(
        &mut self,
        prepare: impl FnOnce(&std::path::Path) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let setup = self.server.setup().clone();
        self.server.stop()?;
        stores::strip_metadata(&self.server.mail_root(), 0)?;
        prepare(&self.server.account_dir(0).join("Maildir"))?;
        self.server = Server::start(setup)?;
        self.warm.clear();
        if let Some(trace) = &mut self.trace {
            *trace = Trace::in_dir(self.server.dir());
        }
        Ok(())
    }
}

/// Sends a command and discards the untagged responses without parsing them. Fails unless the command
/// completes with OK.
pub(crate) fn run_command(imap: &mut Imap, command: &str) -> anyhow::Result<()> {
    let tag = imap.send(command.as_bytes())?;
    loop {
        let line = imap.wire().line()?;
        if let Some(end) = line.strip_prefix(tag.as_bytes()) {
            anyhow::ensure!(
                end.starts_with(b" OK"),
                "{command}: {}",
                testkit::client::printable_prefix(&line)
            );
            return Ok(());
        }
    }
}

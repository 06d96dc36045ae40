//! A server under measurement: what is done to it, how long it took, and what it cost.
//!
//! Invariants
//! - Processor time is that of all processes of the server, read from outside, before and after.
//! - System calls and memory are observed in a run of its own ([`Subject::observe`]), whose times count for nothing.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use jepsen::client::imap::Imap;
use jepsen::server::{Kind, Ports, Server, Setup, password, processor_time, user};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::loads::{Scale, Stage};
use crate::observed::{Seen, Trace};
use crate::profile::{Profile, Sampling};
use crate::servers;
use crate::stores::{self, Stores};

/// A first look at a large mailbox takes minutes.
const PATIENCE: Duration = Duration::from_secs(1800);

/// Numbers of messages that are delivered; those below lie in mailboxes from the beginning.
const FIRST_SENT: u64 = 100_000_000;

/// What one turn at one server came to.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Turn {
    pub operations: u64,
    pub wall: Duration,
    pub processor: Duration,
    /// What each operation left in memory, where that is the question.
    pub held_kib: Option<f64>,
    pub seen: Option<Seen>,
    /// Empty, unless the subject is sampled.
    pub profile: Profile,
}

pub(crate) struct Subject {
    server: Server,
    pub scale: Scale,
    pub is_sampled: bool,
    trace: Option<Trace>,
    /// Messages that were delivered: none is delivered twice, which a server may notice.
    sent: u64,
    /// What has been asked once since the server started.
    warm: BTreeSet<String>,
    /// Below the server, which is stopped first.
    _root: TempDir,
}

impl Subject {
    /// Puts the mail there, starts the server and waits until it serves.
    pub(crate) fn start(kind: Kind, stage: &Stage, stores: &Stores, scale: Scale) -> anyhow::Result<Self> {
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

    pub(crate) fn group(&self) -> anyhow::Result<u32> {
        self.server.pid().context("not started")
    }

    /// From now on system calls and memory are observed.
    pub(crate) fn observe(&mut self) -> anyhow::Result<()> {
        let trace = Trace::below(self.server.dir());
        self.server.restart_below(trace.wrapper())?;
        self.trace = Some(trace);
        self.warm.clear();
        Ok(())
    }

    /// Does the work and takes the measure of it.
    pub(crate) fn measure(
        &mut self,
        operations: u64,
        work: impl FnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<Turn> {
        self.measure_counted(|subject| work(subject).map(|()| operations))
    }

    /// The same for who does a quick thing again and again until it can be measured.
    pub(crate) fn repeat(&mut self, mut work: impl FnMut(u64) -> anyhow::Result<()>) -> anyhow::Result<Turn> {
        let lasting = self.scale.repeated_for;
        self.measure_counted(|_| {
            let begun = Instant::now();
            let mut done = 0;
            while done == 0 || begun.elapsed() < lasting {
                work(done)?;
                done += 1;
            }
            Ok(done)
        })
    }

    fn measure_counted(
        &mut self,
        work: impl FnOnce(&mut Self) -> anyhow::Result<u64>,
    ) -> anyhow::Result<Turn> {
        let group = self.group()?;
        let watch = self.trace.as_ref().map(|trace| trace.begin(group)).transpose()?;
        let sampling = self.is_sampled.then(|| Sampling::begin(self.server.dir())).transpose()?;
        let (before, begun) = (processor_time(group)?, Instant::now());
        let operations = work(self)?;
        let wall = begun.elapsed();
        // One that was started meanwhile has done nothing else.
        let started = self.group()?;
        let before = if started == group { before } else { Duration::ZERO };
        let processor = processor_time(started)?.saturating_sub(before);
        let seen = watch.map(|watch| watch.end(started)).transpose()?;
        let profile = sampling.map(|sampling| sampling.end(started)).transpose()?.unwrap_or_default();
        Ok(Turn { operations, wall, processor, held_kib: None, seen, profile })
    }

    pub(crate) fn login(&self, number: usize) -> anyhow::Result<Imap> {
        Ok(Imap::login(self.ports().imap, &user(number), &password(number), PATIENCE)?)
    }

    /// A session with INBOX selected.
    pub(crate) fn session(&self, number: usize) -> anyhow::Result<Imap> {
        let mut imap = self.login(number)?;
        ask(&mut imap, "SELECT INBOX")?;
        Ok(imap)
    }

    /// The number of the first of so many messages that were not sent yet.
    pub(crate) fn unsent(&mut self, count: u64) -> u64 {
        self.sent += count;
        self.sent - count
    }

    /// Does something that is not measured, the first time since the server started.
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

    /// Restarts the server without what it remembers of messages' headers.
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

    /// Another server over the same Maildir, which nobody has served before. `prepare` may put something beside the mail.
    pub(crate) fn begin_anew(
        &mut self,
        prepare: impl FnOnce(&std::path::Path) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let setup = self.server.setup().clone();
        self.server.stop()?;
        stores::strip(&self.server.mail_root(), 0)?;
        prepare(&self.server.account_dir(0).join("Maildir"))?;
        self.server = Server::start(setup)?;
        self.warm.clear();
        if let Some(trace) = &mut self.trace {
            *trace = Trace::below(self.server.dir());
        }
        Ok(())
    }
}

/// Sends a command and reads its answer without looking at it; an error unless it ends in OK.
pub(crate) fn ask(imap: &mut Imap, command: &str) -> anyhow::Result<()> {
    let tag = imap.send(command.as_bytes())?;
    loop {
        let line = imap.wire().line()?;
        if let Some(end) = line.strip_prefix(tag.as_bytes()) {
            anyhow::ensure!(end.starts_with(b" OK"), "{command}: {}", jepsen::client::shown(&line));
            return Ok(());
        }
    }
}

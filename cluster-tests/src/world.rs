//! The environment of the simulated processes: a volume, a wall clock that can jump, and the coordination
//! service.
//!
//! Invariants:
//! - The seed determines everything. There are no threads, real clocks or real files.
//! - Old data and directory entries are durable even if never synced, because a kernel writes them back
//!   within 30 seconds.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use account::api::fencing::{Fencing, Volume, WatchedVolume, Witness};
use account::owner::state::paging::PagingOptions;
use account::{Limits, Now, OpenError, Owner, Setup, Shortfall};
use locking::SessionId;
use model::{AccountId, Epoch, MailboxName, SiteId};
use nfs_compat::{EntryKind, Fs, SimFs, Space};
use rand::SeedableRng;
use rand::rngs::StdRng;
use store::format::Format;
use store::format::maildir::Maildir;
use store::paths::Home;
use store::spool::Spool;

use crate::coordination::{Service, SimWitnessClient};
use crate::process::{CallGate, ProcessFs, UnlinkTrace};
use crate::view::HostView;
use crate::{Mutant, SimPlan};

pub const ROOT: &str = "/mail";
pub const HOME: &str = "/mail/ada";
/// A clock step of at least this length triggers kernel write-back.
const WRITE_BACK_US: i64 = 30_000_000;
/// Number of machines. Processes are assigned to them round-robin.
const HOSTS: usize = 3;

pub struct World {
    pub volume: SimFs,
    pub kind: Volume,
    /// The nodes' local disks, which never fail.
    own_disks: SimFs,
    pub service: Arc<Service>,
    pub account: AccountId,
    pub now: Now,
    /// The service's time when the wall clock was last updated from it.
    seen_us: u64,
    /// Sum of all forward clock steps, in microseconds.
    pub elapsed_us: u64,
    /// Files that owners unlinked.
    pub trace: UnlinkTrace,
    hosts: [HostView; HOSTS],
    /// True if hosts have stale caches, which is the case for even seeds on a shared volume.
    are_behind: bool,
    mutant: Option<Mutant>,
    processes: u64,
    /// Chooses which cached data is stale.
    rng: StdRng,
}

/// A simulated process. `owner` is set while it has the account open.
pub struct Process {
    pub number: u64,
    pub node: u8,
    pub gate: Arc<CallGate>,
    pub fs: Arc<dyn Fs>,
    pub session: SessionId,
    pub spool: Option<Spool>,
    pub owner: Option<Box<Owner>>,
    pub epoch: Option<Epoch>,
    /// When another process took over the account.
    pub fenced_at: Now,
}

/// Why a process could not open the account.
#[derive(Debug)]
pub enum SimOpenError {
    /// The volume or the service failed temporarily. The open is retried.
    Temporary(String),
    /// The host's view lacks committed records. The open is retried after revalidating the cache.
    Behind(Box<Shortfall>),
    /// The owner reports that acknowledged changes are lost, or that a newer version wrote the data.
    Wrong(String),
}

impl World {
    pub fn new(seed: u64, plan: SimPlan) -> Self {
        let SimPlan { volume: kind, lease, mutant, loses, only: _ } = plan;
        let volume = SimFs::new(seed);
        let start = nfs_compat::sim::CLOCK_START_UNIX * 1_000_000;
        // The operator creates the home directory, and Roost creates everything in it.
        for directory in [ROOT, HOME] {
            let made = volume.create_dir(Path::new(directory)).and_then(|()| volume.sync_dir(Path::new("/")));
            assert!(made.is_ok(), "cannot create a directory on an empty volume");
        }
        assert!(volume.sync_dir(Path::new(ROOT)).is_ok(), "cannot sync an empty volume");
        let account = AccountId::derive("example.org", "ada@example.org", 0);
        Self {
            kind,
            own_disks: SimFs::new(seed),
            service: Arc::new(Service::new(seed ^ 0x5eed, account, lease, mutant)),
            seen_us: 0,
            account,
            now: Now { unix_us: start },
            elapsed_us: 0,
            trace: UnlinkTrace::default(),
            hosts: [(); HOSTS].map(|()| HostView::new(&volume)),
            rng: StdRng::seed_from_u64(seed ^ 0x0001_d01d),
            are_behind: kind == Volume::Shared && seed.is_multiple_of(2),
            // A server that acknowledges a sync before writing is equivalent to a program that does not sync.
            mutant: mutant.or(loses.then_some(Mutant::SegmentsNotSynced)),
            processes: 0,
            volume,
        }
    }

    /// Advances simulation time. A negative step sets only the wall clock back.
    pub fn step_clock(&mut self, by_us: i64) {
        match u64::try_from(by_us) {
            Ok(by_us) => self.service.advance(by_us),
            Err(_) => self.set_clock(by_us),
        }
        self.catch_up();
    }

    /// Advances the wall clock by the time that passed in the service while a process waited for a reply.
    pub fn catch_up(&mut self) {
        let now_us = self.service.now_us();
        let passed_us = now_us - self.seen_us;
        self.seen_us = now_us;
        if passed_us > 0 {
            self.set_clock(i64::try_from(passed_us).unwrap_or(i64::MAX));
        }
    }

    fn set_clock(&mut self, by_us: i64) {
        self.now.unix_us = self.now.unix_us.saturating_add_signed(by_us);
        self.elapsed_us += u64::try_from(by_us).unwrap_or(0);
        self.hosts.iter().for_each(|host| host.set_elapsed(self.elapsed_us));
        self.volume.set_now(UNIX_EPOCH + Duration::from_micros(self.now.unix_us));
        if by_us >= WRITE_BACK_US {
            self.write_back(Path::new("/"));
        }
    }

    fn write_back(&self, directory: &Path) {
        let fs = &self.volume;
        let Ok(entries) = fs.read_dir(directory) else { return };
        for entry in entries {
            let path = directory.join(entry.name);
            match entry.kind {
                EntryKind::Directory => self.write_back(&path),
                EntryKind::File => drop(fs.open_write(&path).and_then(|file| file.sync())),
                EntryKind::Other => {}
            }
        }
        // Kernel write-back is best effort.
        let _synced = fs.sync_dir(directory);
    }

    /// Clears the caches of all hosts.
    pub fn forget_views(&self) {
        self.hosts.iter().for_each(HostView::forget);
    }

    /// Starts a process. Its session replaces the earlier sessions of the same node.
    pub fn start(&mut self, node: u8) -> Process {
        self.processes += 1;
        let gate = Arc::new(CallGate::default());
        let fs = ProcessFs::new(&self.volume, Arc::clone(&gate), self.trace.clone(), self.mutant);
        let host = usize::try_from(self.processes).unwrap_or(0) % HOSTS;
        let fs = if self.are_behind {
            for directory in ["j", "c", "p"].map(|name| Path::new(HOME).join(".roost").join(name)) {
                self.hosts[host].make_stale(&mut self.rng, &self.volume, &directory);
            }
            fs.with_host_cache(self.hosts[host].clone())
        } else {
            fs
        };
        let fs: Arc<dyn Fs> = Arc::new(fs);
        // If this times out, the process retries when it needs a session.
        let session = self.service.open_session(self.processes, node).unwrap_or(SessionId(0));
        let fenced_at = self.now;
        let (number, spool, owner, epoch) = (self.processes, None, None, None);
        Process { number, node, gate, fs, session, spool, owner, epoch, fenced_at }
    }
}

impl World {
    /// Lists every file on the volume, for debugging a failed history.
    pub fn files(&self) -> Vec<String> {
        let mut files = Vec::new();
        let mut directories = vec![PathBuf::from(ROOT)];
        while let Some(directory) = directories.pop() {
            for entry in self.volume.read_dir(&directory).unwrap_or_default() {
                let path = directory.join(entry.name);
                match entry.kind {
                    EntryKind::Directory => directories.push(path),
                    EntryKind::File | EntryKind::Other => files.push(path.display().to_string()),
                }
            }
        }
        files.sort();
        files
    }
}

/// The handles needed to open the account, cloned so that no simulation lock is held while it opens.
#[derive(Clone)]
pub struct SimOpener {
    service: Arc<Service>,
    account: AccountId,
    kind: Volume,
    own_disks: SimFs,
    now: Now,
}

impl World {
    pub fn opening(&self) -> SimOpener {
        SimOpener {
            service: Arc::clone(&self.service),
            account: self.account,
            kind: self.kind,
            own_disks: self.own_disks.clone(),
            now: self.now,
        }
    }
}

/// Loads all pages in advance. The checkers are not a simulated process, so their reads must not hit injected
/// volume faults.
fn fetch_views(owner: &Owner) {
    let snapshot = owner.snapshot();
    let views = snapshot.mailboxes.values().filter_map(|entry| entry.view.as_ref());
    views.flat_map(|view| view.iter()).for_each(|message| _ = (message.content.id(), message.base.shared()));
}

/// A volume monitor that never reports a stall or a lack of space.
struct Unwatched;

impl WatchedVolume for Unwatched {
    fn stalls(&self) -> u64 {
        0
    }

    fn space(&self) -> Option<Space> {
        None
    }
}

impl SimOpener {
    /// Opens the account in this process, as a node does on first use.
    pub fn open(&self, process: &mut Process) -> Result<(), SimOpenError> {
        let problem = |error: nfs_compat::Error| SimOpenError::Temporary(error.to_string());
        if process.spool.is_none() {
            let spool = Spool::open(Arc::clone(&process.fs), Path::new(ROOT), process.node, process.number);
            process.spool = Some(spool);
        }
        if process.gate.is_dead() {
            // A dead process must not contact the service.
            return Err(SimOpenError::Temporary("the process was killed".to_owned()));
        }
        if !self.service.lease_seems_valid(process.number) {
            // L-LE2: a session is never reused after its lease expires.
            let session = self.service.open_session(process.number, process.node);
            process.session =
                session.ok_or_else(|| SimOpenError::Temporary("the service does not answer".to_owned()))?;
        }
        let epoch = self.service.grant(process.number, process.session);
        let epoch = epoch
            .ok_or_else(|| SimOpenError::Temporary("the account was not granted to this node".to_owned()))?;
        process.epoch = Some(epoch);
        let home = Home::recognise(&*process.fs, &PathBuf::from(HOME)).map_err(problem)?;
        let line = SimWitnessClient {
            service: Arc::clone(&self.service),
            gate: Arc::clone(&process.gate),
            process: process.number,
        };
        let witness: Arc<dyn Witness> = Arc::new(line);
        let format: Arc<dyn Format> = Arc::new(Maildir::new(Arc::clone(&process.fs), &home));
        let setup = Setup {
            adoption: account::owner::setup::AdoptionTiming::AtOpen,
            account: self.account,
            user: "ada@example.org".to_owned(),
            site: SiteId::new(1).ok_or_else(|| SimOpenError::Wrong("site 1 exists".to_owned()))?,
            sites: Arc::new(account::owner::setup::NoPeerSites),
            rollback: Arc::new(account::owner::replica::rollback::RollbackState::confirmed()),
            messages: Arc::default(),
            node: process.node,
            home,
            fs: Arc::clone(&process.fs),
            format,
            fencing: Fencing { epoch, volume: self.kind, watched: Arc::new(Unwatched), witness },
            // Odd-numbered nodes treat the account as large: they write incremental checkpoints, and pages
            // for the next owner.
            limits: Limits {
                whole_checkpoint_bytes: if process.node % 2 == 1 { 0 } else { u64::MAX },
                ..Limits::default()
            },
            quota: Arc::default(),
            configured: MailboxName::new("Archive")
                .into_iter()
                .map(|name| account::owner::ops::auto_create::ConfiguredMailbox {
                    subscribe: true,
                    name,
                    special_use: None,
                    create: true,
                })
                .collect(),
            cache: None,
            // Odd-numbered nodes page state out to disk, as for a large account.
            users: Arc::new(account::snapshot::user_history::UnchangedUsers),
            trusted_time: std::convert::identity,
            paging: (process.node % 2 == 1).then(|| {
                PagingOptions::page_everything(
                    Arc::new(self.own_disks.clone()),
                    format!("/{}.pages", process.node).into(),
                )
            }),
        };
        let opened = process.gate.work(|| Owner::open(setup, self.now).inspect(fetch_views));
        match opened.ok_or_else(|| SimOpenError::Temporary("a page is unreadable".to_owned()))? {
            Ok(owner) => {
                process.owner = Some(Box::new(owner));
                Ok(())
            }
            Err(OpenError::Behind(shortfall)) => Err(SimOpenError::Behind(shortfall)),
            Err(error @ (OpenError::Durability(_) | OpenError::Newer(_) | OpenError::OldState(_))) => {
                Err(SimOpenError::Wrong(error.to_string()))
            }
            Err(error @ (OpenError::Witness(_) | OpenError::Fs(_) | OpenError::NotStored(_))) => {
                Err(SimOpenError::Temporary(error.to_string()))
            }
        }
    }
}

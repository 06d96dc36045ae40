//! One of the site's volumes, as this node sees it: whether it is there, whether it is safe, and how it answers.
//!
//! Invariant: what a check has found counts only until the mount table changes, so an unmount needs no probe to be
//! noticed.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use account::Limits;
use account::api::fencing::WatchedVolume as _;
use nfs_compat::mount_table::{MountTable, Mounts};
use nfs_compat::probe::{Finding, Severity, check_mount};
use nfs_compat::{Error, Fs, Identity, Result};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use site_claim::SiteClaim;
use site_claim::seal::{self, Seal};
use store::format::dbox::altmove::{VolumeMark, volume_mark};
use store::volume_io::NotRun;
use tokio::sync::watch;

use super::guarded_fs::LookupSlots;
use super::marker::{self, Presence, VolumeList};
use super::monitor::VolumeMonitor;
use super::startup_check;
use crate::time;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VolumeRole {
    /// `mail.root`, which also has the spool, the catalog and the claim.
    Root,
    Homes,
    /// `mail.alternative`.
    Alternative,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VolumeState {
    Ok,
    /// Only the reserve is left, or not even that.
    Full,
    /// It rejects writes.
    Failing,
    Hung,
    Unmounted,
    /// It belongs to another site.
    Foreign,
    /// It can lose mail.
    Unsafe,
    /// A probe has yet to answer.
    #[serde(other)]
    Unknown,
}

impl VolumeState {
    /// A volume is full for all nodes. Any other trouble may be that of this node's mount.
    pub fn is_unusable(self) -> bool {
        !matches!(self, Self::Ok | Self::Full | Self::Unknown)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Full => "full",
            Self::Failing => "failing",
            Self::Hung => "hung",
            Self::Unmounted => "unmounted",
            Self::Foreign => "foreign",
            Self::Unsafe => "unsafe",
            Self::Unknown => "unknown",
        }
    }
}

pub struct VolumeTrouble {
    pub state: VolumeState,
    /// A sentence that names the volume.
    pub reason: String,
}

/// What all volumes of a node share.
pub(super) struct VolumeContext {
    /// Without the guard.
    pub(super) fs: Arc<dyn Fs>,
    pub(super) list: VolumeList,
    pub(super) mounts: MountTable,
    pub(super) limits: Limits,
    pub(super) site: String,
    pub(super) claim: Arc<SiteClaim>,
    /// The markers are the node's, also if a user's file call causes the check.
    pub(super) identity: Identity,
    /// Starts the prober's next cycle early.
    pub(super) probe_now: watch::Sender<()>,
}

pub struct MailVolume {
    pub path: PathBuf,
    pub role: VolumeRole,
    pub monitor: VolumeMonitor,
    pub(super) lookups: LookupSlots,
    /// True if an account has used the volume since the prober's last cycle.
    pub(super) is_used: AtomicBool,
    context: Arc<VolumeContext>,
    found: Mutex<Found>,
}

#[derive(Default)]
struct Found {
    /// The mount table when the last check began, or `None` before the first.
    mounts: Option<Arc<Mounts>>,
    presence: Option<Presence>,
    unsafe_option: Option<Finding>,
    behaviour: Behaviour,
    listing: Listing,
    /// True if this node has seen an intact seal since the mounts last changed.
    is_sealed: bool,
}

/// The result of trying the calls that mail depends on.
#[derive(Default, PartialEq, Eq)]
enum Behaviour {
    #[default]
    Untested,
    Safe,
    Unsafe(Finding),
}

/// Whether the site's list has the volume.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Listing {
    #[default]
    NotYet,
    Listed,
    Forgotten,
}

impl MailVolume {
    pub(super) fn new(context: &Arc<VolumeContext>, path: PathBuf, role: VolumeRole) -> Arc<Self> {
        let name = match role {
            VolumeRole::Root => "the mail volume".to_owned(),
            VolumeRole::Homes => format!("the volume {}", path.display()),
            VolumeRole::Alternative => format!("the alternative storage {}", path.display()),
        };
        Arc::new(Self {
            path,
            role,
            monitor: VolumeMonitor::new(name, context.probe_now.clone()),
            lookups: LookupSlots::default(),
            is_used: AtomicBool::new(false),
            context: Arc::clone(context),
            found: Mutex::default(),
        })
    }

    /// The directory of the marker, the ballast and the probes, relative to the volume.
    pub fn own_directory(&self) -> &'static Path {
        Path::new(match self.role {
            VolumeRole::Root | VolumeRole::Alternative => ".roost",
            VolumeRole::Homes => marker::DIRECTORY,
        })
    }

    /// The value of the label `volume` in metrics.
    pub fn label(&self) -> String {
        if self.role == VolumeRole::Root { "mail".to_owned() } else { self.path.display().to_string() }
    }

    /// The type of the filesystem, if the volume is mounted.
    pub fn filesystem(&self) -> Option<String> {
        let path = if self.role == VolumeRole::Root { self.context.list.root() } else { &self.path };
        let kind = self.context.mounts.current().containing(path)?.kind.clone();
        (self.presence() != Some(Presence::Absent)).then_some(kind)
    }

    pub fn note_use(&self) {
        self.is_used.store(true, Ordering::Relaxed);
    }

    /// The result of the last check.
    pub fn presence(&self) -> Option<Presence> {
        self.found.lock().presence
    }

    pub(super) fn listing(&self) -> Listing {
        self.found.lock().listing
    }

    pub(super) fn set_listing(&self, listing: Listing) {
        self.found.lock().listing = listing;
    }

    pub(super) fn was_checked_under(&self, mounts: &Arc<Mounts>) -> bool {
        self.found.lock().mounts.as_ref().is_some_and(|then| Arc::ptr_eq(then, mounts))
    }

    /// Like [`Self::check`], but makes no file call unless the mount table has changed.
    pub(super) fn confirm(&self) -> Result<Presence> {
        let is_current = self.was_checked_under(&self.context.mounts.current());
        self.presence().filter(|_| is_current).map_or_else(|| self.check(), Ok)
    }

    /// Reads the marker and the mount options. Blocking.
    pub fn check(&self) -> Result<Presence> {
        let mounts = self.context.mounts.current();
        let find = || {
            if self.belongs_to_original()? {
                Ok(Presence::Foreign)
            } else if self.role == VolumeRole::Homes {
                self.identify()
            } else {
                self.inspect()
            }
        };
        let presence = self.context.identity.instead_of_user(&self.path, find)?;

        // The node does not start on a root that is unsafe.
        let mount = mounts.containing(&self.path).filter(|_| self.role != VolumeRole::Root);
        let unsafe_option = mount.into_iter().flat_map(check_mount).find(can_lose_mail);

        let mut found = self.found.lock();
        let has_changed = found.presence.replace(presence) != Some(presence);
        found.unsafe_option = unsafe_option;
        found.is_sealed &= found.mounts.as_ref().is_some_and(|then| Arc::ptr_eq(then, &mounts));
        found.mounts = Some(mounts);
        drop(found);

        if has_changed && self.role == VolumeRole::Homes {
            self.monitor.report_write_failure();
            if presence == Presence::Unmarked {
                tracing::warn!("{}", self.missing_marker());
            }
        }
        Ok(presence)
    }

    /// Whether this site is a copy, and the volume was not copied with it. Only a live site seals its volumes.
    fn belongs_to_original(&self) -> Result<bool> {
        let is_suspect = self.role != VolumeRole::Root && self.context.claim.is_copy();
        Ok(is_suspect && seal::inspect(&self.path.join(self.own_directory()))? == Seal::Intact)
    }

    /// Whether the volume is refused, and this site is a copy. Makes no file call in a live site.
    pub(super) fn is_kept_from_copy(&self) -> Result<bool> {
        Ok(self.context.claim.is_copy() && self.confirm()? == Presence::Foreign)
    }

    /// Keeps the copies of this site off the volume. Only for one with a marker. Blocking.
    pub(super) fn seal(&self) -> Result<()> {
        if self.role == VolumeRole::Root || self.context.claim.is_copy() || self.found.lock().is_sealed {
            return Ok(());
        }

        let directory = self.path.join(self.own_directory());
        if seal::inspect(&directory)? != Seal::Intact {
            seal::renew(&*self.context.fs, &directory)?;
        }
        self.found.lock().is_sealed = true;
        Ok(())
    }

    /// Reads the marker, and changes nothing. Blocking.
    pub fn inspect(&self) -> Result<Presence> {
        let VolumeContext { fs, list, site, .. } = &*self.context;
        match self.role {
            VolumeRole::Root if fs.exists(&store::paths::superblock(&self.path))? => Ok(Presence::Marked),
            VolumeRole::Root => Ok(Presence::Absent),
            VolumeRole::Alternative => Ok(match volume_mark(&**fs, list.root(), &self.path, site)? {
                VolumeMark::Own => Presence::Marked,
                VolumeMark::OtherSite(_) => Presence::Foreign,
                VolumeMark::Missing => Presence::Absent,
                VolumeMark::Unused => Presence::Unmarked,
            }),
            VolumeRole::Homes => Ok(list.inspect(&self.path, &|| self.is_mount())?.presence),
        }
    }

    fn is_mount(&self) -> bool {
        self.context.mounts.current().at(&self.path).is_some()
    }

    fn identify(&self) -> Result<Presence> {
        // A volume that another node has forgotten must not be marked again.
        let list = &self.context.list;
        let is_listed = || list.path_in(&list.entry_name(&self.path)).map(|path| path.is_some());
        if self.listing() != Listing::NotYet && !is_listed()? {
            return Ok(Presence::Absent);
        }

        let presence = list.identify(&self.path, &|| self.is_mount())?;
        if self.listing() == Listing::NotYet && is_listed()? {
            self.set_listing(Listing::Listed);
        }
        Ok(presence)
    }

    /// Tries the calls that mail depends on, unless they have passed. Only for a volume with a marker. Blocking.
    pub(super) fn test_behaviour(&self) {
        if self.role == VolumeRole::Root || self.found.lock().behaviour == Behaviour::Safe {
            return;
        }

        let name = super::claim::random_id();
        let report =
            startup_check::run_probe(&*self.context.fs, &self.path, self.own_directory(), &name, false);
        // The test write reports a call that fails.
        let flaw =
            report.findings.into_iter().find(|finding| can_lose_mail(finding) && finding.code != "write");
        self.found.lock().behaviour = flaw.map_or(Behaviour::Safe, Behaviour::Unsafe);
    }

    pub fn missing_marker(&self) -> Finding {
        let what = format!(
            "{} has no marker, so it gets no test writes, and another site could use it too",
            self.monitor.name
        );
        let change = format!(
            "create {}, and let the node write to it",
            self.path.join(self.own_directory()).display()
        );
        Finding::new(Severity::Warn, "unmarked", what, change)
    }

    /// Why no account may use the volume, as of the last check.
    pub fn refusal(&self) -> Option<VolumeTrouble> {
        let found = self.found.lock();
        let flaw = if let Behaviour::Unsafe(flaw) = &found.behaviour { Some(flaw) } else { None };
        let (state, what) = match found.presence? {
            Presence::Absent => {
                (VolumeState::Unmounted, "is not mounted, or another one is in its place".to_owned())
            }
            Presence::Foreign if self.context.claim.is_copy() => {
                (VolumeState::Foreign, "belongs to another site, or to another copy of this one".to_owned())
            }
            Presence::Foreign => (VolumeState::Foreign, "belongs to another site".to_owned()),
            Presence::Marked | Presence::Unmarked => (
                VolumeState::Unsafe,
                format!("can lose mail: {}", found.unsafe_option.as_ref().or(flaw)?.what),
            ),
        };
        Some(VolumeTrouble { state, reason: format!("{} {what}", self.monitor.name) })
    }

    /// Fails if there is a [refusal](Self::refusal).
    pub fn admit(&self) -> Result<()> {
        match self.refusal() {
            Some(trouble) => Err(Error::new("use", &self.path, std::io::Error::other(trouble.reason))),
            None => Ok(()),
        }
    }

    /// Why the volume's accounts start no work now. After a change of the mounts, that work checks it again.
    pub fn obstacle(&self) -> Option<NotRun> {
        if self.monitor.is_suspended() && self.listing() != Listing::Forgotten {
            return Some(NotRun::Suspended);
        }

        let is_refused = self.role == VolumeRole::Homes
            && self.refusal().is_some()
            && self.listing() != Listing::Forgotten
            && self.was_checked_under(&self.context.mounts.current());
        is_refused.then_some(NotRun::Unusable)
    }

    /// Whether free space or inodes have fallen into the reserve, so that new mail must be refused.
    pub fn is_full(&self) -> bool {
        self.monitor.space().is_some_and(|space| self.context.limits.full(space).is_some())
    }

    pub fn trouble(&self) -> Option<VolumeTrouble> {
        let failure = |state| Some(VolumeTrouble { state, reason: self.monitor.failure(time::now())? });
        if self.monitor.is_suspended() {
            return failure(VolumeState::Hung);
        }

        let full =
            || VolumeTrouble { state: VolumeState::Full, reason: format!("{} is full", self.monitor.name) };
        self.refusal()
            .or_else(|| {
                failure(if self.monitor.is_unusable() { VolumeState::Failing } else { VolumeState::Full })
            })
            .or_else(|| self.is_full().then(full))
    }

    pub fn state(&self) -> VolumeState {
        match self.trouble() {
            Some(trouble) => trouble.state,
            None if self.monitor.is_probed() && !self.monitor.is_probe_late() => VolumeState::Ok,
            None => VolumeState::Unknown,
        }
    }
}

fn can_lose_mail(finding: &Finding) -> bool {
    finding.severity == Severity::Refuse && !finding.is_transient
}

//! Rebuilds the coordination service from the mail volume after all nodes have lost their Raft state, or for one
//! survivor after the majority is gone.
//!
//! Invariants:
//! - A rebuild runs only while every node of the site is stopped. Only a recovery discards this node's
//!   coordination state.
//! - The volume's incarnation is raised before any journal is read, which fences any overlooked node.
//! - An account's witness is the end of the longest valid chain in the home that the catalog records. A copy elsewhere
//!   counts only for an account that the catalog lacks, and then the copy that reaches furthest.
//! - A missing or unreadable journal is reported, and its account does not open as empty.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use account::api::fencing::{HighWaterMarks, Volume, Witnessed};
use anyhow::{Context, Result, bail, ensure};
use config::Config;
use journal::{Mark, ReadError, SegmentName, read_tail};
use locking::RebuiltState;
use model::{AccountId, Epoch};
use nfs_compat::lock::{DirectoryLock, LockMode};
use nfs_compat::{DiskFs, Fs};
use rpc::tls::NodeTls;

use crate::accounts::homes::journal_scan::{self, PROGRESS_EVERY};
use crate::accounts::homes::owners::FileOwners;
use crate::accounts::witness;
use crate::frontend::key_files::KeyFiles;
use crate::roster::Member;
use crate::roster::store::RosterStore;
use crate::server::{follow_roster, peer_listener, privileges, sockets};
use crate::volume::mail_volume::VolumeRole;
use crate::volume::site_volumes::SiteVolumes;
use crate::volume::{self, claim};

/// Longer than a host caches the state of a network filesystem.
const CACHE_EXPIRY_WAIT: Duration = Duration::from_secs(65);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The members stay, and all begin with empty state directories.
    Rebuild,
    /// This node becomes the only member.
    Recover,
}

/// The result of a rebuild.
#[derive(Debug, Default)]
pub struct ClusterRebuildReport {
    pub incarnation: u32,
    pub accounts: u64,
    /// Accounts without a record in their journal.
    pub empty: u64,
    /// Accounts whose journal cannot be read, and why.
    pub skipped: Vec<(PathBuf, String)>,
    /// Other members of the site.
    pub others: Vec<u8>,
}

/// Runs the rebuild and passes progress messages to `report`.
pub fn run(file: Config, purpose: Purpose, report: &mut dyn FnMut(String)) -> Result<ClusterRebuildReport> {
    ensure!(file.is_full_node(), "run this on a full node: it needs the mail volume");
    let run_as = privileges::run_as(file.node.run_as.as_deref())?;
    sockets::prepare_directories(&file, run_as)?;
    let keys = KeyFiles::copy(&file);
    privileges::become_node(&file, run_as, || Ok(()))?;
    let _lock = DirectoryLock::acquire(&file.node.state_dir).context("stop this node first")?;

    let fs: Arc<dyn Fs> = Arc::new(DiskFs::new());
    let roster = follow_roster::open(file, Arc::clone(&fs), &keys)?;
    let config = &roster.config();
    let root = &config.mail.root;
    let site = &config.cluster.site;
    let Some(block) = volume::read(&*fs, root, site)? else {
        bail!("{} was never served: start the nodes, there is nothing to rebuild", root.display());
    };
    let state_dir = config.node.state_dir.join("raft");
    if purpose == Purpose::Rebuild
        && let Some(what) = RebuiltState::check_existing_state(&fs, &state_dir)?
    {
        bail!(
            "this node still has its coordination state ({what}): start it. If the other members are gone for good, \
             run `roost cluster recover`. Only if the site's state is lost, unusable or an older copy, move {} away, \
             do the same on the other nodes, and run this again",
            state_dir.display()
        );
    }
    let incarnation = block.incarnation.checked_add(1).context("the volume's incarnations are used up")?;
    let mut founding = RebuiltState::new(config.replication.slot, incarnation, config.cluster.groups);
    let mut others =
        ensure_others_stopped(config, &peer_listener::tls(config, &*fs, &keys)?, &founding, purpose)?;
    others.retain(|other| {
        let is_joining = roster
            .current()
            .is_some_and(|roster| roster.member(*other).is_some_and(|member| member.is_joining));
        purpose == Purpose::Rebuild && !is_joining
    });

    // An account on a volume that is not mounted would get no witness.
    let volumes = SiteVolumes::on_disk(config)?;
    for volume in volumes.further().iter().filter(|volume| volume.role == VolumeRole::Homes) {
        volume.check()?;
        volume.admit()?;
    }

    let catalog = catalog::Catalog::open(Arc::clone(&fs), store::paths::catalog(root))?;
    let owners = FileOwners::new(config, Arc::clone(&fs));
    check_homes_mounted(&catalog, &owners, &volumes, root)?;

    let _tree_lock = claim::lock(root, LockMode::Exclusive)?;
    claim::vacate(&*fs, root, incarnation)?;
    volume::write(&*fs, root, &volume::Superblock { incarnation, ..block })?;
    report(format!("incarnation {incarnation}: what older nodes still hold is refused from now on"));

    if volume::is_on_network(root)? {
        report(format!(
            "waiting {} s for what other hosts have not written yet",
            CACHE_EXPIRY_WAIT.as_secs()
        ));
        std::thread::sleep(CACHE_EXPIRY_WAIT);
    }
    let kind = volume::kind(config)?;
    let mut rebuilt = ClusterRebuildReport { incarnation, others, ..ClusterRebuildReport::default() };
    let mut scan = Scan { kind, founding: &mut founding, rebuilt: &mut rebuilt, report };
    catalog.refresh()?;
    scan.add_recorded(&catalog, &owners, root)?;
    // Users with uids of their own can write any journal.
    if !owners.is_per_user() {
        scan.add_unrecorded(&*fs, &catalog, root)?;
    }

    let mut voters = rebuilt.others.clone();
    voters.push(config.node.id);
    voters.sort_unstable();
    if purpose == Purpose::Recover {
        forget_members(&*fs, &roster, &state_dir)?;
    }
    founding.write(&fs, &state_dir, config.node.id, &voters)?;
    Ok(rebuilt)
}

/// Fails for a home that does not answer, or whose mount is away.
fn check_homes_mounted(
    catalog: &catalog::Catalog,
    owners: &Arc<FileOwners>,
    volumes: &SiteVolumes,
    root: &Path,
) -> Result<()> {
    for entry in catalog.read().entries() {
        let Some(home) = entry.stored().map(|placement| root.join(&placement.home)) else { continue };
        let fs = owners.fs_of(entry.record.id());
        let checked = match fs.exists(&journal_scan::journal_dir(&home)) {
            Ok(false) => volumes.require_mounted(&*fs, &home).map(drop),
            // One user must not be able to stop the rebuild. The scan reports her.
            Err(error) if error.kind == nfs_compat::ErrorKind::NotPermitted => Ok(()),
            found => found.map(drop),
        };
        checked
            .with_context(|| format!("the home of {} does not answer; nothing was changed", entry.user()))?;
    }
    Ok(())
}

/// The raised incarnation has made the old state useless.
fn forget_members(fs: &dyn Fs, roster: &RosterStore, state_dir: &Path) -> Result<()> {
    if roster.current().is_some() {
        let own = roster
            .config()
            .cluster
            .member
            .iter()
            .find(|member| member.id == roster.file.node.id)
            .map(Member::from);
        roster.change(|roster| {
            roster.members = own.iter().cloned().collect();
            Ok(())
        })?;
    }

    if fs.exists(state_dir)? {
        nfs_compat::remove_auxiliary_tree(fs, state_dir)?;
    }
    Ok(())
}

/// Returns the ids of the other members. Fails if any of them responds.
fn ensure_others_stopped(
    config: &Config,
    tls: &NodeTls,
    founding: &RebuiltState,
    purpose: Purpose,
) -> Result<Vec<u8>> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let others: Vec<u8> =
        config.cluster.member.0.iter().map(|member| member.id).filter(|id| *id != config.node.id).collect();
    let answering = runtime.block_on(async {
        let Some(site) = peer_listener::site(tls, config, Arc::default(), runtime.handle().clone()) else {
            return Vec::new();
        };
        founding.reachable_nodes(&site.peers, &others).await
    });

    if let Some(node) = answering.first() {
        ensure!(
            purpose == Purpose::Rebuild,
            "node {node} is running. If a majority of the voters can run, start them instead; `roost cluster status` on \
             node {node} names them, and a learner does not count. Otherwise stop node {node} first"
        );
        bail!(
            "node {node} is running: it may have state that a rebuild would discard. If its \
             state_dir is lost too, stop it and all other nodes first; if it has its state, add \
             the others with `roost cluster add`"
        );
    }
    Ok(others)
}

struct Scan<'a> {
    kind: Volume,
    founding: &'a mut RebuiltState,
    rebuilt: &'a mut ClusterRebuildReport,
    report: &'a mut dyn FnMut(String),
}

impl Scan<'_> {
    fn add_recorded(
        &mut self,
        catalog: &catalog::Catalog,
        owners: &Arc<FileOwners>,
        root: &Path,
    ) -> Result<()> {
        for entry in catalog.read().entries() {
            let Some(home) = entry.stored().map(|placement| root.join(&placement.home)) else { continue };
            let account = entry.record.id();
            let fs = owners.fs_of(account);

            if !matches!(fs.exists(&home.join(".roost")), Ok(false)) {
                self.add_account(&*fs, &home, account)?;
            } else if !entry.is_deletion_pending() {
                self.skip(&home, format!("the home of {} is missing", entry.user()));
                self.record_witness(account, &unreachable_mark(None, 0))?;
            }
        }
        Ok(())
    }

    /// Searches the tree for the accounts that the catalog has no home for, as after its loss.
    fn add_unrecorded(&mut self, fs: &dyn Fs, catalog: &catalog::Catalog, root: &Path) -> Result<()> {
        let recorded = journal_scan::recorded_homes(catalog, root);
        let mut homes: BTreeMap<AccountId, Vec<PathBuf>> = BTreeMap::new();
        journal_scan::for_each(fs, root, &mut |home, journal| {
            if recorded.contains(home) {
                return Ok(());
            }
            match journal::account_of(fs, journal) {
                Ok(Some(account)) => homes.entry(account).or_default().push(home.to_owned()),
                Ok(None) => {}
                Err(error) => self.skip(home, error.to_string()),
            }
            Ok(())
        })?;

        for (account, mut homes) in homes {
            let known = catalog.read().get(account);
            if known.as_ref().is_some_and(|entry| entry.stored().is_some()) {
                continue;
            }

            let copy_in = |home: &Path| catalog::home_copy::read(fs, home).ok().flatten();
            let generation_in = |home: &Path| copy_in(home).map_or(0, |copy| copy.applied);
            homes.retain(|home| known.as_ref().is_none_or(|entry| generation_in(home) >= entry.applied));
            if homes.len() > 1 {
                homes.sort_by_cached_key(|home| {
                    let tail = read_tail(fs, &journal_scan::journal_dir(home), account, None);
                    // One that cannot be read may be the latest, and has to be reported.
                    let end = tail.map_or(Some(u64::MAX), |tail| tail.mark.map(|mark| mark.lsn));
                    (generation_in(home), end)
                });
            }
            if let Some(latest) = homes.last() {
                self.add_account(fs, latest, account)?;
            }
        }
        Ok(())
    }

    fn add_account(&mut self, fs: &dyn Fs, home: &Path, account: AccountId) -> Result<()> {
        self.rebuilt.accounts += 1;
        if self.rebuilt.accounts.is_multiple_of(PROGRESS_EVERY) {
            (self.report)(format!("{} accounts", self.rebuilt.accounts));
        }
        self.witness(fs, home, account)
    }

    fn skip(&mut self, home: &Path, why: String) {
        self.rebuilt.skipped.push((home.to_owned(), why));
    }

    fn witness(&mut self, fs: &dyn Fs, home: &Path, account: AccountId) -> Result<()> {
        match read_tail(fs, &journal_scan::journal_dir(home), account, None) {
            Ok(tail) => match tail.mark {
                Some(mark) => self.record_witness(account, &mark),
                None => {
                    self.rebuilt.empty += 1;
                    Ok(())
                }
            },
            Err(error) => {
                self.skip(home, error.to_string());
                match self.kind {
                    // Without a witness, the account would open as if it had never been written.
                    Volume::Shared => self.record_witness(account, &mark_beyond(&error)),
                    // The owner recovers what is readable and reports the loss.
                    Volume::Private => Ok(()),
                }
            }
        }
    }

    fn record_witness(&mut self, account: AccountId, mark: &Mark) -> Result<()> {
        // The high-water marks come from the journal and are stored with the next witness.
        let value = witness::value(&Witnessed::at(*mark, HighWaterMarks::default()));
        let value = value.context("a witness is too long")?;
        let (bucket, subkey) = witness::key(account);
        self.founding.witness(bucket, &subkey, value, mark.lsn, mark.epoch);
        Ok(())
    }
}

/// An unreachable mark in the part of the journal that could not be read.
fn mark_beyond(error: &ReadError) -> Mark {
    let (segment, lsn) = match error {
        ReadError::Corrupt(corruption) => {
            let last = corruption.before.iter().chain(&corruption.after).map(|entry| entry.lsn).max();
            (Some(corruption.segment), last.unwrap_or(0))
        }
        ReadError::Stale { segment, .. }
        | ReadError::Mismatch { segment }
        | ReadError::Foreign { segment, .. } => (Some(*segment), 0),
        ReadError::Fs(_) => (None, 0),
    };
    unreachable_mark(segment, lsn)
}

/// A mark that no journal can satisfy, so that opening the account reports missing changes.
fn unreachable_mark(segment: Option<SegmentName>, lsn: u64) -> Mark {
    let epoch = segment.map_or(Epoch::from_u64(0), |segment| segment.epoch);
    Mark { epoch, segment: segment.map_or(0, |segment| segment.segment), length: u32::MAX, hash: 0, lsn }
}

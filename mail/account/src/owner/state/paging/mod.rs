//! Pages the index of a large account out to a node-local file ([`store::index::spill`]), so that only the
//! parts in use stay in memory.
//!
//! Invariants:
//! - Pages are written only while the image equals a checkpoint. An evicted page is therefore unchanged since
//!   the newest checkpoint, and any thread can rebuild an unreadable page from it with the same checksum.
//! - The file's table opens the account in the same state as that checkpoint. It is used only while the
//!   journal pins the checkpoint and its files are unmodified. Otherwise the checkpoint is read.
//! - On a shared volume, the pages are also stored for the next owner ([`shared_packs`]).
//! - If there is no space for the file, everything stays in memory and nothing else changes.

pub mod fuzz;
mod read;
mod shared_packs;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use bincode::Options;
use journal::CheckpointPin;
use model::spill::{EvictionSweep, Pageable, Spill};
use nfs_compat::Fs;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use store::heal::{DamageKind, Healed};
use store::index::checkpoint::{self, CheckpointRef};
use store::index::packs::{self, Pack};
use store::index::spill::SpillFile;

use crate::api::fencing::Volume;
use crate::api::now::Now;
use crate::owner::Owner;
use crate::owner::persist::checkpoint::CheckpointLink;
use crate::owner::setup::Setup;
use crate::owner::state::{AccountImage, options, view_builder};
use read::{PageOrigin, PageStore};
use shared_packs::PackedRanges;

pub use read::PageUnreadable;

/// A smaller account gets a checkpoint at every close, and writing its pages too would cost more than they save.
pub const SPILLED_MESSAGES_MIN: usize = 100;
/// A mailbox with fewer files keeps their names in memory.
pub const EVICTED_NAMES_MIN: usize = 300;
/// A page file up to this length moves into memory when the account closes its files.
const IN_MEMORY_BYTES_MAX: u64 = 256 << 10;
/// Pages unused for this long are evicted within another such period.
pub(crate) const IDLE_US: u64 = 30_000_000;
/// More idle dirty pages than this trigger a checkpoint, so that they can be evicted.
const CHANGED_PAGES_MAX: usize = 256;
/// An upper estimate of one message's size in the page file.
const MESSAGE_BYTES: u64 = 512;
/// Pages are not checked beyond their checksums, so each release reads only its own.
const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// Where and when an account's index is paged out.
#[derive(Clone)]
pub struct PagingOptions {
    pub fs: Arc<dyn Fs>,
    pub path: PathBuf,
    /// An account with fewer messages stays entirely in memory.
    pub messages_min: usize,
    /// The same limit for the cached file names of a mailbox.
    pub names_min: usize,
    /// Runs work that may block on the mail volume, from a thread that other tasks may depend on. Unwinds
    /// with [`PageUnreadable`] if too many threads are blocked already.
    pub may_block: fn(&mut dyn FnMut()),
}

impl PagingOptions {
    /// Options that page every account, for callers whose threads may always block.
    pub fn page_everything(fs: Arc<dyn Fs>, path: PathBuf) -> Self {
        Self { fs, path, messages_min: 0, names_min: 0, may_block: |work| work() }
    }

    fn has_space_for(&self, bytes: u64) -> bool {
        let space = self.path.parent().and_then(|directory| self.fs.space(directory).ok());
        space.is_some_and(|space| space.available_bytes >= bytes.saturating_add(space.reserved_from_caches()))
    }
}

/// Which owner wrote a checkpoint.
#[derive(Clone, Copy)]
pub(crate) enum CheckpointAuthor {
    /// This owner, just now. The field is true if the mail volume has free space.
    Ours {
        has_space: bool,
    },
    Predecessors,
}

/// The paging state of an image.
pub(crate) struct PagingState {
    copy: Arc<PageStore>,
    needed: InitialSize,
    stamps: CheckpointTimes,
    /// True if all pages of the last checkpoint were written.
    is_whole: bool,
    packed: PackedRanges,
}

/// The size of the page file when it was created and had no obsolete pages.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct InitialSize {
    length: u64,
    entries: usize,
}

/// For each checkpoint name, the change times that its file and `.twin` copy had when it was written or read.
type CheckpointTimes = BTreeMap<String, [Option<SystemTime>; 2]>;

/// The root of a page file: the image's unpaged data and the locations of its pages.
#[derive(Serialize, Deserialize)]
struct PageTable {
    release: String,
    needed: InitialSize,
    links: Vec<CheckpointLink>,
    stamps: CheckpointTimes,
    /// The unpaged data, encoded like an incremental checkpoint without messages.
    rest: Vec<u8>,
    state: model::state::SpilledAccountState,
    views: view_builder::SpilledViews,
    packed: PackedRanges,
    /// The packs with pages that this node's file may still lack.
    lacking: Vec<Pack>,
}

impl PageTable {
    /// Whether the table gives the same state as this checkpoint.
    fn matches_checkpoint(&self, setup: &Setup, pin: &CheckpointPin) -> bool {
        let is_untouched = |link: &CheckpointLink| {
            self.stamps.get(&link.file.name) == Some(&change_times(setup, &link.file.name))
        };
        self.release == RELEASE
            && self.links.last().is_some_and(|link| link.file == checkpoint_ref(pin))
            && self.links.iter().all(is_untouched)
    }

    fn write(&self, file: &SpillFile) -> Option<()> {
        file.set_table(&options().serialize(self).ok()?).ok()
    }
}

fn change_times(setup: &Setup, name: &str) -> [Option<SystemTime>; 2] {
    checkpoint::files(&setup.home.checkpoints(), name)
        .map(|path| Some(setup.fs.metadata(&path).ok()?.changed))
}

fn decode<T: DeserializeOwned>(octets: &[u8]) -> Option<T> {
    options().deserialize(octets).ok()
}

fn corruption_report(file: &Path) -> Healed {
    let wrong = "a copy of the index is corrupt or truncated";
    let done = "it is rebuilt from the checkpoint";
    Healed::new(DamageKind::Cache, file.display(), wrong, done)
}

/// Opens this node's page file, if it matches the checkpoint.
fn open_local(
    setup: &Setup,
    paging: &PagingOptions,
    pin: &CheckpointPin,
) -> Result<Option<(SpillFile, PageTable)>, Healed> {
    let Ok(file) = SpillFile::open(&*paging.fs, &paging.path) else { return Ok(None) };
    let table = file.table().ok_or_else(|| corruption_report(&paging.path))?;
    Ok(decode::<PageTable>(&table)
        .filter(|table| table.matches_checkpoint(setup, pin))
        .map(|table| (file, table)))
}

impl AccountImage {
    /// Opens the pinned checkpoint from this node's page file or another node's packs, without reading any
    /// page.
    pub(crate) fn from_pages(setup: &Setup, pin: &CheckpointPin, healed: &mut Vec<Healed>) -> Option<Self> {
        let paging = setup.paging.as_ref()?;
        let (file, table) = match open_local(setup, paging, pin) {
            Ok(Some(own)) => own,
            Ok(None) if is_shared(setup) => shared_packs::open_from_pack(setup, paging, pin)?,
            Ok(None) => return None,
            // Do not fall back to the packs: their data may be why the file was
            // [invalidated](SpillFile::invalidate).
            Err(damage) => {
                healed.push(damage);
                drop(paging.fs.unlink_auxiliary(&paging.path));
                return None;
            }
        };

        let PageTable { release: _, needed, links, stamps, rest, state, views, packed, lacking } = table;
        let copy = PageStore::new(file, PageOrigin::new(setup, paging, *pin), lacking);
        let image = Self::decode_paged(&rest, &(Arc::clone(&copy) as Arc<dyn Spill>), state, views).ok()?;
        Some(Self {
            links,
            paging: Some(PagingState { copy, needed, stamps, is_whole: true, packed }),
            ..image
        })
    }

    /// Writes the pages so that they can be evicted. The image must equal the checkpoint `pin`.
    pub(crate) fn spill(&mut self, setup: &Setup, pin: CheckpointPin, author: CheckpointAuthor) {
        let is_large = |paging: &&PagingOptions| {
            self.paging.is_some() || self.state.entry_count() >= paging.messages_min
        };
        let Some(paging) = setup.paging.as_ref().filter(is_large) else { return };

        let copied = self
            .copy_pages(setup, paging, pin)
            .and_then(|table| self.write_table(setup, &pin, table, author));
        if let Some(spilled) = &mut self.paging {
            spilled.is_whole = copied.is_some();
        }
        if copied.is_none() {
            let account = setup.account;
            let user = &setup.user;
            let file = paging.path.display();
            tracing::warn!(%account, user, %file, "the index stays in memory: this node's disk is nearly full or failing");
        }
    }

    fn copy_pages(&mut self, setup: &Setup, paging: &PagingOptions, pin: CheckpointPin) -> Option<PageTable> {
        let entries = self.state.entry_count();
        let is_good = |PagingState { copy, needed, packed, .. }: &PagingState| {
            // Start a new file for an account that has shrunk, so that it leaves no packs behind.
            let has_shrunk =
                entries < needed.entries / 2 || self.links.is_empty() && !packed.packs.is_empty();
            copy.file.is_open() && !copy.is_damaged() && copy.file.length() / 2 < needed.length && !has_shrunk
        };
        let begins = !self.paging.as_ref().is_some_and(is_good);
        let wanted = if begins { entries as u64 * MESSAGE_BYTES } else { 0 };
        if !paging.has_space_for(wanted) {
            return None;
        }

        if begins {
            let file = SpillFile::create(&*paging.fs, &paging.path).ok()?;
            let (origin, stamps) = match self.paging.take() {
                Some(PagingState { copy, stamps, .. }) => (Arc::clone(&copy.origin), stamps),
                None => (PageOrigin::new(setup, paging, pin), CheckpointTimes::new()),
            };
            let copy = PageStore::new(file, origin, Vec::new());
            let packed = PackedRanges::default();
            self.paging =
                Some(PagingState { copy, needed: InitialSize::default(), stamps, is_whole: false, packed });
        }

        let PagingState { copy, packed, .. } = self.paging.as_mut()?;
        packed.unpacked.get_or_insert(copy.file.length());
        let spill = Arc::clone(copy) as Arc<dyn Spill>;
        let state = self.state.copy_to(&spill)?;
        let views = self.view_builder.copy_to(&spill)?;
        let rest = self.encode_unpaged().ok()?;
        let links = if self.links.is_empty() {
            vec![CheckpointLink::full(checkpoint_ref(&pin))]
        } else {
            self.links.clone()
        };

        let spilled = self.paging.as_mut()?;
        if begins {
            spilled.needed = InitialSize { length: spilled.copy.file.length() + rest.len() as u64, entries };
        }
        let stamped = |CheckpointLink { file, .. }: &CheckpointLink| {
            (
                file.name.clone(),
                spilled.stamps.remove(&file.name).unwrap_or_else(|| change_times(setup, &file.name)),
            )
        };
        spilled.stamps = links.iter().map(stamped).collect();

        let release = RELEASE.to_owned();
        let needed = spilled.needed;
        let stamps = spilled.stamps.clone();
        let packed = spilled.packed.clone();
        let lacking = spilled.copy.unfetched().to_vec();
        Some(PageTable { release, needed, links, stamps, rest, state, views, packed, lacking })
    }

    fn write_table(
        &mut self,
        setup: &Setup,
        pin: &CheckpointPin,
        mut table: PageTable,
        author: CheckpointAuthor,
    ) -> Option<()> {
        let paging = self.paging.as_mut()?;
        // Messages that wait for a UID or for earlier messages are found only by a full load.
        let opens = self.view_builder.all_visible();
        if let (CheckpointAuthor::Ours { has_space }, true) = (author, is_shared(setup)) {
            // A checkpoint too small for increments is read in a few milliseconds and needs no pack.
            if opens && has_space && !self.links.is_empty() {
                paging.pack(setup, pin, &mut table);
            }
            paging.copy.origin.packs.trim(pack_name(pin), &paging.packed.packs);
        }
        if opens { table.write(&paging.copy.file) } else { Some(()) }
    }

    /// All parts of the image that can be paged out.
    pub(crate) fn pageable(&self) -> impl Iterator<Item = &dyn Pageable> {
        self.state.maps().chain(self.view_builder.pageable())
    }
}

impl PagingState {
    /// Whether a checkpoint's files were modified after it was written or read.
    pub(crate) fn is_modified(&self, setup: &Setup, file: &CheckpointRef) -> bool {
        self.stamps.get(&file.name).is_some_and(|was| *was != change_times(setup, &file.name))
    }

    /// Gives up the descriptor of a short page file. The next checkpoint starts a new file.
    pub(crate) fn close_if_short(&self) {
        if !self.needs_descriptor() {
            self.copy.file.move_to_memory();
        }
    }

    pub(crate) fn needs_descriptor(&self) -> bool {
        self.copy.file.length() > IN_MEMORY_BYTES_MAX || !self.copy.unfetched().is_empty()
    }

    /// The memory that the copy of a closed page file takes.
    pub(crate) fn file_bytes_in_memory(&self) -> u64 {
        if self.copy.file.is_open() { 0 } else { self.copy.file.length() }
    }

    /// Sets the checkpoint from which unreadable pages are rebuilt.
    pub(crate) fn set_checkpoint(&self, pin: CheckpointPin) {
        self.copy.origin.set(pin);
    }
}

fn is_shared(setup: &Setup) -> bool {
    setup.fencing.volume == Volume::Shared
}

fn pack_name(pin: &CheckpointPin) -> packs::PackName {
    (pin.name.epoch, pin.name.lsn)
}

pub(crate) fn checkpoint_ref(pin: &CheckpointPin) -> CheckpointRef {
    CheckpointRef { name: pin.name.to_string(), length: pin.length, hash: pin.hash }
}

impl Owner {
    /// When [`Self::evict_unused`] is next due.
    pub(crate) fn next_eviction(&self) -> Option<u64> {
        let idle = self.timers.let_go_unix_us.saturating_add(IDLE_US);
        if self.image.paging.as_ref()?.copy.has_unreported_damage() {
            return Some(0);
        }
        (!self.rest.is_resting).then_some(idle)
    }

    /// Evicts all that has a copy, however recently it was used.
    pub(crate) fn evict_all(&mut self) {
        let Some(paging) = &self.image.paging else { return };
        let Some(spilling) = &self.setup.paging else { return };

        // The first sweep only marks a page as unused.
        for pages in self.image.pageable().chain(self.image.pageable()) {
            pages.sweep(&mut EvictionSweep::default());
        }
        if let Some(maildir) = self.setup.format.maildir() {
            maildir.evict_names(spilling.names_min, u64::MAX);
        }
        paging.copy.origin.release();
    }

    /// Evicts data unused since the last run, and replaces a corrupt page file.
    pub(crate) fn evict_unused(&mut self, now: Now) {
        let (Some(paging), Some(spilling)) = (&self.image.paging, &self.setup.paging) else { return };
        let is_whole = paging.is_whole;
        let damage = paging.copy.take_damage().map(corruption_report);
        // The absolute difference keeps eviction running after the clock steps back.
        if damage.is_none() && now.unix_us.abs_diff(self.timers.let_go_unix_us) < IDLE_US {
            return;
        }

        self.timers.let_go_unix_us = now.unix_us;
        let mut sweep = EvictionSweep::default();
        for pages in self.image.pageable() {
            pages.sweep(&mut sweep);
        }
        if let Some(maildir) = self.setup.format.maildir() {
            maildir.evict_names(spilling.names_min, now.unix_us);
        }
        paging.copy.origin.release();
        if let Some(cache) = &self.setup.cache {
            cache.close_if_idle();
        }

        let is_due =
            damage.is_some() || (is_whole && (sweep.without_copy > CHANGED_PAGES_MAX || self.wants_pack()));
        if let Some(damage) = damage {
            self.report_damage(damage);
            // The same fault may have damaged the checkpoints, so write a full one.
            self.image.links.clear();
        }

        // On a full volume, writing a record would stop the owner, and mail must stay readable.
        let takes_record = self.log.is_checkpoint_name_taken() || self.recovery.uncommitted.is_pending();
        if is_due
            && (!takes_record || self.has_free_space())
            && let Err(what) = self.checkpoint(now)
        {
            self.log_failure("cannot write a checkpoint; changes are safe in the journal", &what);
        }
    }
}

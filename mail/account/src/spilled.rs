//! A large account is in memory only as far as it is used: its pages lie in a file of the node's own ([`store::index::spill`]).
//!
//! Invariants
//! - Pages are copied there only while the image is exactly what a checkpoint holds. So a page that is not in memory has not changed since the
//!   newest checkpoint, and one that cannot be read is made again from that, by whoever wants it, with the same checksum.
//! - The file's table opens the account as that checkpoint would, and stands for it only as long as the journal names it and nobody has touched
//!   its files. Otherwise the checkpoint is read.
//! - Without room for the file everything stays in memory, and nothing else is different.

mod copy;
pub mod exercise;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use bincode::Options;
use journal::CheckpointPin;
use model::spill::{Pageable, Spill, Sweep};
use nfs_compat::Fs;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use store::format::maildir::Glances;
use store::healed::{Harm, Healed};
use store::index::checkpoint::{self, CheckpointRef};
use store::index::spill::{Root, SpillFile};

use crate::building;
use crate::image::{Image, options};
use crate::kept::Link;
use crate::owner::Owner;
use crate::parting::{Place, place};
use crate::setup::{Now, Setup};
pub use copy::Unreadable;
use copy::{Copy, Origin};

/// Smaller accounts are read in a few milliseconds, and take less than a megabyte.
pub const SPILLED_MESSAGES_MIN: usize = 2000;
/// What nobody has used for so long leaves memory, within as long again.
pub(crate) const IDLE_US: u64 = 30_000_000;
/// So many pages that have changed, and that nobody uses any more, are worth a checkpoint.
const CHANGED_PAGES_MAX: usize = 256;
/// More than a message takes in the file.
const MESSAGE_BYTES: u64 = 512;
/// The node's own state needs room, too.
const ROOM_LEFT: u64 = 256 << 20;
/// Pages are not checked beyond their checksums, so each release reads only its own.
const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// Where an account's pages go.
#[derive(Clone)]
pub struct Spilling {
    pub fs: Arc<dyn Fs>,
    pub path: PathBuf,
    /// An account with fewer stays in memory whole, and so do the names of a mailbox's files.
    pub messages_min: usize,
    /// Does what may wait for the mail volume, on a thread that others may be waiting for.
    pub may_block: fn(&mut dyn FnMut()),
}

impl Spilling {
    /// For who has no thread that others wait for, and wants all accounts in pages.
    pub fn of_all(fs: Arc<dyn Fs>, path: PathBuf) -> Self {
        Self { fs, path, messages_min: 0, may_block: |work| work() }
    }
}

/// The file that has an image's pages.
pub(crate) struct Spilled {
    copy: Arc<Copy>,
    /// How long it was when it had nothing that nobody needs.
    needed: u64,
    stamps: Stamps,
    /// Whether the last checkpoint's pages are all there.
    is_whole: bool,
}

/// Of each checkpoint, by name: when its file and its twin were last touched, as it was written or read.
type Stamps = BTreeMap<String, [Option<SystemTime>; 2]>;

/// An image without its pages.
#[derive(Serialize, Deserialize)]
struct Table {
    release: String,
    needed: u64,
    links: Vec<Link>,
    stamps: Stamps,
    /// As a run has it that tells of no message.
    rest: Vec<u8>,
    state: model::state::Spilled,
    views: building::Spilled,
}

fn stamp(setup: &Setup, name: &str) -> [Option<SystemTime>; 2] {
    checkpoint::files(&setup.home.checkpoints(), name)
        .map(|path| Some(setup.fs.metadata(&path).ok()?.changed))
}

fn decode<T: DeserializeOwned>(octets: &[u8]) -> Option<T> {
    options().deserialize(octets).ok()
}

fn garbled(spilling: &Spilling) -> Healed {
    let (wrong, done) =
        ("this node's copy of the index is garbled or cut off", "it is made again from the checkpoint");
    Healed::new(Harm::Cache, spilling.path.display(), wrong, done)
}

impl Image {
    /// The checkpoint that the journal names, if this node has it in pages. None of them is read.
    pub(crate) fn of_pages(setup: &Setup, pin: &CheckpointPin, healed: &mut Vec<Healed>) -> Option<Self> {
        let spilling = setup.spilling.as_ref()?;
        let file = SpillFile::open(&*spilling.fs, &spilling.path).ok()?;
        let Some(table) = file.root(Root::Table) else {
            healed.push(garbled(spilling));
            drop(spilling.fs.unlink(&spilling.path));
            return None;
        };
        let Table { release, needed, links, stamps, rest, state, views } = decode(&table)?;
        let is_untouched = |link: &Link| stamps.get(&link.file.name) == Some(&stamp(setup, &link.file.name));
        if release != RELEASE || links.last()?.file != pinned(pin) || !links.iter().all(is_untouched) {
            return None;
        }
        let copy = Copy::new(file, Origin::new(setup, spilling, *pin));
        let image = Self::decode_paged(&rest, &(Arc::clone(&copy) as Arc<dyn Spill>), state, views).ok()?;
        Some(Self { links, spilled: Some(Spilled { copy, needed, stamps, is_whole: true }), ..image })
    }

    /// For an image that is exactly what this checkpoint holds: its pages can leave memory from now on.
    pub(crate) fn spill(&mut self, setup: &Setup, pin: CheckpointPin) {
        let is_large = |spilling: &&Spilling| {
            self.spilled.is_some() || self.state.entry_count() >= spilling.messages_min
        };
        let Some(spilling) = setup.spilling.as_ref().filter(is_large) else { return };
        let copied = self.copy_pages(setup, spilling, pin);
        self.spilled.iter_mut().for_each(|spilled| spilled.is_whole = copied.is_some());
        if copied.is_none() {
            let (account, user, file) = (setup.account, &setup.user, spilling.path.display());
            tracing::warn!(%account, user, %file, "the index stays in memory: this node's disk is nearly full, or fails");
        }
    }

    fn copy_pages(&mut self, setup: &Setup, spilling: &Spilling, pin: CheckpointPin) -> Option<()> {
        let is_good =
            |spilled: &Spilled| !spilled.copy.is_damaged() && spilled.copy.file.length() < 2 * spilled.needed;
        let begins = !self.spilled.as_ref().is_some_and(is_good);
        let wanted = if begins { self.state.entry_count() as u64 * MESSAGE_BYTES } else { 0 };
        if spilling.fs.space(spilling.path.parent()?).ok()?.available_bytes < wanted + ROOM_LEFT {
            return None;
        }
        if begins {
            let file = SpillFile::create(&*spilling.fs, &spilling.path).ok()?;
            let (origin, stamps) = match self.spilled.take() {
                Some(Spilled { copy, stamps, .. }) => (Arc::clone(&copy.origin), stamps),
                None => (Origin::new(setup, spilling, pin), Stamps::new()),
            };
            self.spilled =
                Some(Spilled { copy: Copy::new(file, origin), needed: 0, stamps, is_whole: false });
        }
        let spill = Arc::clone(&self.spilled.as_ref()?.copy) as Arc<dyn Spill>;
        let (state, views, rest) =
            (self.state.copy_to(&spill)?, self.building.copy_to(&spill)?, self.encode_rest().ok()?);
        let links = if self.links.is_empty() { vec![Link::whole(pinned(&pin))] } else { self.links.clone() };
        let spilled = self.spilled.as_mut()?;
        if begins {
            spilled.needed = spilled.copy.file.length() + rest.len() as u64;
        }
        let stamped = |Link { file, .. }: &Link| {
            (file.name.clone(), spilled.stamps.remove(&file.name).unwrap_or_else(|| stamp(setup, &file.name)))
        };
        spilled.stamps = links.iter().map(stamped).collect();
        // Who waits for a number, or for others, is found by going through all.
        if !self.building.shows_all() {
            return Some(());
        }
        let (release, stamps) = (RELEASE.to_owned(), spilled.stamps.clone());
        let table = Table { release, needed: spilled.needed, links, stamps, rest, state, views };
        spilled.copy.file.set_root(Root::Table, &options().serialize(&table).ok()?).ok()
    }

    /// Everything of it that is made of pages.
    pub(crate) fn pageable(&self) -> impl Iterator<Item = &dyn Pageable> {
        self.state.maps().chain(self.building.pageable())
    }
}

impl Spilled {
    /// Whether somebody has done anything to the files of a checkpoint since it was written or read.
    pub(crate) fn is_touched(&self, setup: &Setup, file: &CheckpointRef) -> bool {
        self.stamps.get(&file.name).is_some_and(|was| *was != stamp(setup, &file.name))
    }

    /// This is the newest checkpoint now.
    pub(crate) fn rests_on(&self, pin: CheckpointPin) {
        self.copy.origin.set(pin);
    }
}

pub(crate) fn pinned(pin: &CheckpointPin) -> CheckpointRef {
    CheckpointRef { name: pin.name.to_string(), length: pin.length, hash: pin.hash }
}

impl Owner {
    /// When [`Self::let_go_of_unused`] has something to do.
    pub(crate) fn wants_to_let_go(&self) -> Option<u64> {
        let idle = self.timers.let_go_unix_us.saturating_add(IDLE_US);
        self.image.spilled.as_ref().map(|spilled| if spilled.copy.has_untold_damage() { 0 } else { idle })
    }

    /// Takes out of memory what nobody has used since the last time, and mends a file that was found garbled.
    pub(crate) fn let_go_of_unused(&mut self, now: Now) {
        let (Some(spilled), Some(spilling)) = (&self.image.spilled, &self.setup.spilling) else { return };
        let (is_whole, damage) = (spilled.is_whole, spilled.copy.take_damage().then(|| garbled(spilling)));
        // A clock that was put back holds nothing in memory.
        if damage.is_none() && now.unix_us.abs_diff(self.timers.let_go_unix_us) < IDLE_US {
            return;
        }
        self.timers.let_go_unix_us = now.unix_us;
        let mut sweep = Sweep::default();
        self.image.pageable().for_each(|pages| pages.sweep(&mut sweep));
        if let Some(maildir) = self.setup.format.maildir() {
            maildir.forget_names(spilling.messages_min, now.unix_us);
        }
        spilled.copy.origin.let_go();
        self.setup.cache.iter().for_each(|cache| cache.let_go_if_unused());
        let is_due = damage.is_some() || (is_whole && sweep.without_copy > CHANGED_PAGES_MAX);
        if let Some(damage) = damage {
            self.heal(damage);
            // Whoever has garbled this may have garbled those.
            self.image.links.clear();
        }
        // A record ends an owner whose volume is full, where mail is still to be read.
        let takes_record = self.log.has_checkpoint_here() || self.uncounted.is_pending();
        if is_due
            && (!takes_record || self.has_room())
            && let Err(what) = self.checkpoint(now)
        {
            self.report("no new checkpoint", &what);
        }
    }

    /// Notes, for the next owner on this node, the large mailboxes of a Maildir that are as the journal says: as long as their directories
    /// keep their times it need not list them.
    pub(crate) fn leave_glances(&mut self) {
        let (Some(spilled), Some(spilling), Some(maildir), Some(mark)) =
            (&self.image.spilled, &self.setup.spilling, self.setup.format.maildir(), self.log.mark())
        else {
            return;
        };
        let is_settled = self.image.dues.is_placed() && !self.has_pending() && !self.vanished.has_emptied();
        let glances =
            maildir.glances(spilling.messages_min, &|id| is_settled && !self.unmatched.contains(&id));
        if let Ok(note) = options().serialize(&(place(&mark), glances))
            && let Err(error) = spilled.copy.file.set_root(Root::Glances, &note)
        {
            tracing::debug!(account = %self.setup.account, %error, "the next owner lists all directories");
        }
    }

    /// Believes that note, if nothing was written into the journal since.
    pub(crate) fn take_glances(&mut self) {
        let note = self.image.spilled.as_ref().and_then(|spilled| spilled.copy.file.root(Root::Glances));
        if let Some((left_at, glances)) = note.and_then(|note| decode::<(Place, Glances)>(&note))
            && self.log.mark().is_some_and(|mark| place(&mark) == left_at)
            && let Some(maildir) = self.setup.format.maildir()
        {
            maildir.resume(glances);
        }
    }
}

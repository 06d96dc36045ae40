//! A large account is in memory only as far as it is used: its pages lie in a file of the node's own ([`store::index::spill`]).
//!
//! Invariants
//! - Pages are copied there only while the image is exactly what a checkpoint holds. So a page that is not in memory has not changed since the
//!   newest checkpoint, and one that cannot be read is made again from that, by whoever wants it, with the same checksum.
//! - The file's table opens the account as that checkpoint would, and stands for it only as long as the journal names it and nobody has touched
//!   its files. Otherwise the checkpoint is read.
//! - On a shared volume they are left for the next owner, too ([`inherited`]).
//! - Without room for the file everything stays in memory, and nothing else is different.

mod copy;
pub mod exercise;
mod glances;
mod inherited;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use bincode::Options;
use journal::CheckpointPin;
use model::spill::{Pageable, Spill, Sweep};
use nfs_compat::Fs;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use store::healed::{Harm, Healed};
use store::index::checkpoint::{self, CheckpointRef};
use store::index::packs::{self, Pack};
use store::index::spill::{Root, SpillFile};

use crate::building;
use crate::image::{Image, options};
use crate::kept::Link;
use crate::owner::Owner;
use crate::setup::{Now, Setup};
use crate::tenure::Volume;
pub use copy::Unreadable;
use copy::{Copy, Origin};
use inherited::Packed;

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
    /// Does what may wait for the mail volume, on a thread that others may be waiting for. If too many wait already it unwinds with
    /// [`Unreadable`].
    pub may_block: fn(&mut dyn FnMut()),
}

impl Spilling {
    /// For who has no thread that others wait for, and wants all accounts in pages.
    pub fn of_all(fs: Arc<dyn Fs>, path: PathBuf) -> Self {
        Self { fs, path, messages_min: 0, may_block: |work| work() }
    }

    fn has_room_for(&self, bytes: u64) -> bool {
        let space = self.path.parent().and_then(|directory| self.fs.space(directory).ok());
        space.is_some_and(|space| space.available_bytes >= bytes.saturating_add(ROOM_LEFT))
    }
}

/// Who has written a checkpoint.
#[derive(Clone, Copy)]
pub(crate) enum Whose {
    /// This owner, just now. `has_room`: the mail volume has.
    Ours {
        has_room: bool,
    },
    Predecessors,
}

/// The file that has an image's pages.
pub(crate) struct Spilled {
    copy: Arc<Copy>,
    needed: Needed,
    stamps: Stamps,
    /// Whether the last checkpoint's pages are all there.
    is_whole: bool,
    packed: Packed,
}

/// A file of pages as it was when it had nothing that nobody needs.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Needed {
    length: u64,
    entries: usize,
}

/// Of each checkpoint, by name: when its file and its twin were last touched, as it was written or read.
type Stamps = BTreeMap<String, [Option<SystemTime>; 2]>;

/// An image without its pages.
#[derive(Serialize, Deserialize)]
struct Table {
    release: String,
    needed: Needed,
    links: Vec<Link>,
    stamps: Stamps,
    /// As a run has it that tells of no message.
    rest: Vec<u8>,
    state: model::state::Spilled,
    views: building::Spilled,
    packed: Packed,
    /// Those of its packs of which this node's file may lack pages.
    lacking: Vec<Pack>,
}

impl Table {
    /// Whether it opens the account as this checkpoint would.
    fn stands_for(&self, setup: &Setup, pin: &CheckpointPin) -> bool {
        let is_untouched =
            |link: &Link| self.stamps.get(&link.file.name) == Some(&stamp(setup, &link.file.name));
        self.release == RELEASE
            && self.links.last().is_some_and(|link| link.file == pinned(pin))
            && self.links.iter().all(is_untouched)
    }

    fn write(&self, file: &SpillFile) -> Option<()> {
        file.set_root(Root::Table, &options().serialize(self).ok()?).ok()
    }
}

fn stamp(setup: &Setup, name: &str) -> [Option<SystemTime>; 2] {
    checkpoint::files(&setup.home.checkpoints(), name)
        .map(|path| Some(setup.fs.metadata(&path).ok()?.changed))
}

fn decode<T: DeserializeOwned>(octets: &[u8]) -> Option<T> {
    options().deserialize(octets).ok()
}

fn garbled(file: &Path) -> Healed {
    let (wrong, done) = ("a copy of the index is garbled or cut off", "it is made again from the checkpoint");
    Healed::new(Harm::Cache, file.display(), wrong, done)
}

/// This node's own file, if it has this checkpoint.
fn own(
    setup: &Setup,
    spilling: &Spilling,
    pin: &CheckpointPin,
) -> Result<Option<(SpillFile, Table)>, Healed> {
    let Ok(file) = SpillFile::open(&*spilling.fs, &spilling.path) else { return Ok(None) };
    let table = file.root(Root::Table).ok_or_else(|| garbled(&spilling.path))?;
    Ok(decode::<Table>(&table).filter(|table| table.stands_for(setup, pin)).map(|table| (file, table)))
}

impl Image {
    /// The checkpoint that the journal names, if this node has it in pages, or another has left those. None of them is read.
    pub(crate) fn of_pages(setup: &Setup, pin: &CheckpointPin, healed: &mut Vec<Healed>) -> Option<Self> {
        let spilling = setup.spilling.as_ref()?;
        let (file, table) = match own(setup, spilling, pin) {
            Ok(Some(own)) => own,
            Ok(None) => is_shared(setup).then(|| inherited::inherit(setup, spilling, pin))??,
            // It may have been [spoilt](SpillFile::spoil) for what came from the packs.
            Err(damage) => {
                healed.push(damage);
                drop(spilling.fs.unlink(&spilling.path));
                return None;
            }
        };
        let Table { release: _, needed, links, stamps, rest, state, views, packed, lacking } = table;
        let copy = Copy::new(file, Origin::new(setup, spilling, *pin), lacking);
        let image = Self::decode_paged(&rest, &(Arc::clone(&copy) as Arc<dyn Spill>), state, views).ok()?;
        Some(Self { links, spilled: Some(Spilled { copy, needed, stamps, is_whole: true, packed }), ..image })
    }

    /// For an image that is exactly what this checkpoint holds: its pages can leave memory from now on.
    pub(crate) fn spill(&mut self, setup: &Setup, pin: CheckpointPin, whose: Whose) {
        let is_large = |spilling: &&Spilling| {
            self.spilled.is_some() || self.state.entry_count() >= spilling.messages_min
        };
        let Some(spilling) = setup.spilling.as_ref().filter(is_large) else { return };
        let copied = self
            .copy_pages(setup, spilling, pin)
            .and_then(|table| self.leave_table(setup, &pin, table, whose));
        self.spilled.iter_mut().for_each(|spilled| spilled.is_whole = copied.is_some());
        if copied.is_none() {
            let (account, user, file) = (setup.account, &setup.user, spilling.path.display());
            tracing::warn!(%account, user, %file, "the index stays in memory: this node's disk is nearly full, or fails");
        }
    }

    fn copy_pages(&mut self, setup: &Setup, spilling: &Spilling, pin: CheckpointPin) -> Option<Table> {
        let entries = self.state.entry_count();
        let is_good = |Spilled { copy, needed, packed, .. }: &Spilled| {
            // An account that has become a small one leaves no packs behind.
            let has_shrunk =
                entries < needed.entries / 2 || self.links.is_empty() && !packed.packs.is_empty();
            !copy.is_damaged() && copy.file.length() / 2 < needed.length && !has_shrunk
        };
        let begins = !self.spilled.as_ref().is_some_and(is_good);
        let wanted = if begins { entries as u64 * MESSAGE_BYTES } else { 0 };
        spilling.has_room_for(wanted).then_some(())?;
        if begins {
            let file = SpillFile::create(&*spilling.fs, &spilling.path).ok()?;
            let (origin, stamps) = match self.spilled.take() {
                Some(Spilled { copy, stamps, .. }) => (Arc::clone(&copy.origin), stamps),
                None => (Origin::new(setup, spilling, pin), Stamps::new()),
            };
            let (copy, packed) = (Copy::new(file, origin, Vec::new()), Packed::default());
            self.spilled = Some(Spilled { copy, needed: Needed::default(), stamps, is_whole: false, packed });
        }
        let Spilled { copy, packed, .. } = self.spilled.as_mut()?;
        packed.unpacked.get_or_insert(copy.file.length());
        let spill = Arc::clone(copy) as Arc<dyn Spill>;
        let (state, views, rest) =
            (self.state.copy_to(&spill)?, self.building.copy_to(&spill)?, self.encode_rest().ok()?);
        let links = if self.links.is_empty() { vec![Link::whole(pinned(&pin))] } else { self.links.clone() };
        let spilled = self.spilled.as_mut()?;
        if begins {
            spilled.needed = Needed { length: spilled.copy.file.length() + rest.len() as u64, entries };
        }
        let stamped = |Link { file, .. }: &Link| {
            (file.name.clone(), spilled.stamps.remove(&file.name).unwrap_or_else(|| stamp(setup, &file.name)))
        };
        spilled.stamps = links.iter().map(stamped).collect();
        let (release, needed, stamps) = (RELEASE.to_owned(), spilled.needed, spilled.stamps.clone());
        let (packed, lacking) = (spilled.packed.clone(), spilled.copy.lacking().to_vec());
        Some(Table { release, needed, links, stamps, rest, state, views, packed, lacking })
    }

    fn leave_table(
        &mut self,
        setup: &Setup,
        pin: &CheckpointPin,
        mut table: Table,
        whose: Whose,
    ) -> Option<()> {
        let spilled = self.spilled.as_mut()?;
        // Who waits for a number, or for others, is found by going through all.
        let opens = self.building.shows_all();
        if let (Whose::Ours { has_room }, true) = (whose, is_shared(setup)) {
            // A checkpoint on which nothing rests is read in a few milliseconds.
            if opens && has_room && !self.links.is_empty() {
                spilled.pack(setup, pin, &mut table);
            }
            spilled.copy.origin.packs.trim(name_of(pin), &spilled.packed.packs);
        }
        if opens { table.write(&spilled.copy.file) } else { Some(()) }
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

fn is_shared(setup: &Setup) -> bool {
    setup.tenure.volume == Volume::Shared
}

fn name_of(pin: &CheckpointPin) -> packs::Name {
    (pin.name.epoch, pin.name.lsn)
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
        let (is_whole, damage) = (spilled.is_whole, spilled.copy.take_damage().map(garbled));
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
        let is_due =
            damage.is_some() || (is_whole && (sweep.without_copy > CHANGED_PAGES_MAX || self.wants_pack()));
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
}

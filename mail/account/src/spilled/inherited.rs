//! Passes pages to the next owner through packs on the mail volume ([`store::index::packs`]). A node that
//! takes over a large account reads only the table, and loads pages on demand.
//!
//! Invariants:
//! - A pack gets a table only if all of the table's pages are in that pack or in earlier ones that it names.
//! - Sessions should not block on a hung file server, so an account that stays open fetches its remaining
//!   pages a few megabytes at a time. One that is open only briefly does not.

use bincode::Options;
use journal::CheckpointPin;
use serde::{Deserialize, Serialize};
use store::index::packs::{Pack, Packs};
use store::index::spill::{Root, SpillFile};

use super::{IDLE_US, Spilled, Spilling, Table, decode, name_of};
use crate::image::options;
use crate::owner::Owner;
use crate::setup::{Now, Setup};

const FETCHED_AT_ONCE: u64 = 4 << 20;

/// The parts of a page file that are stored on the mail volume.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Packed {
    /// The packs, in offset order.
    pub(super) packs: Vec<Pack>,
    /// The offset of the first page that is in no pack, if there is one.
    pub(super) unpacked: Option<u64>,
}

/// Creates a local page file that holds only the table from another owner's pack for this checkpoint.
pub(super) fn inherit(setup: &Setup, spilling: &Spilling, pin: &CheckpointPin) -> Option<(SpillFile, Table)> {
    let packs = Packs::new(setup.fs.clone(), setup.home.packs());
    let mut table =
        decode::<Table>(&packs.table(name_of(pin))?).filter(|table| table.stands_for(setup, pin))?;
    let end = table.packed.packs.last()?.octets.end;
    spilling.has_room_for(end).then_some(())?;
    table.lacking.clone_from(&table.packed.packs);
    let file = SpillFile::create(&*spilling.fs, &spilling.path).ok()?;
    file.skip_to(end);
    table.write(&file)?;
    Some((file, table))
}

impl Spilled {
    /// Writes a pack with the table and all pages not yet packed. If that fails, the next owner reads the
    /// checkpoint.
    pub(super) fn pack(&mut self, setup: &Setup, pin: &CheckpointPin, table: &mut Table) {
        let (file, packs) = (&self.copy.file, &self.copy.origin.packs);
        let pack =
            Pack { name: name_of(pin), octets: self.packed.unpacked.unwrap_or(file.length())..file.length() };
        table.packed =
            Packed { packs: [&self.packed.packs[..], std::slice::from_ref(&pack)].concat(), unpacked: None };
        let octets = options().serialize(&table).map_err(|error| error.to_string());
        match octets.and_then(|octets| packs.write(&pack, file, &octets).map_err(|error| error.to_string())) {
            Ok(()) => self.packed = table.packed.clone(),
            Err(error) => {
                tracing::debug!(account = %setup.account, error, "cannot write a page pack; another node will have to read the whole checkpoint");
                table.packed = self.packed.clone();
            }
        }
    }
}

impl Owner {
    /// Whether to write a checkpoint only because the current one has no pack. Returns true at most once for
    /// each owner.
    pub(super) fn wants_pack(&mut self) -> bool {
        let length: u64 = self.image.links.iter().map(|link| link.file.length).sum();
        let is_worth = self.is_shared() && length > self.setup.limits.whole_checkpoint_bytes;
        let is_possible = self.has_room() && self.image.building.shows_all();
        let (Some(spilled), Some(pin)) = (&self.image.spilled, self.log.pinned()) else { return false };
        let has_one = spilled.packed.packs.last().is_some_and(|pack| pack.name == name_of(&pin));
        is_worth && is_possible && !has_one && !std::mem::replace(&mut self.timers.has_asked_for_pack, true)
    }

    /// When [`Self::fetch_pages`] is next due.
    pub(crate) fn wants_to_fetch(&self) -> Option<u64> {
        let lacks = self.image.spilled.as_ref().is_some_and(|spilled| !spilled.copy.lacking().is_empty());
        lacks.then(|| self.timers.fetch_unix_us.unwrap_or(0))
    }

    pub(crate) fn fetch_pages(&mut self, now: Now) {
        let Some(Spilled { copy, .. }) =
            self.image.spilled.as_ref().filter(|_| self.wants_to_fetch().is_some())
        else {
            return;
        };
        let later = now.unix_us.saturating_add(IDLE_US);
        let from = self.timers.fetch_unix_us.map_or(later, |from| from.min(later));
        let has_failed = from <= now.unix_us && !copy.fetch(FETCHED_AT_ONCE);
        self.timers.fetch_unix_us = Some(if has_failed { later } else { from });
        // Record for the next owner on this node that all pages are local.
        if copy.lacking().is_empty()
            && let Some(table) = copy.file.root(Root::Table).and_then(|table| decode::<Table>(&table))
        {
            Table { lacking: Vec::new(), ..table }.write(&copy.file);
        }
    }
}

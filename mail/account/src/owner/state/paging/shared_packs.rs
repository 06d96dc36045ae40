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
use store::index::spill::SpillFile;

use super::{IDLE_US, PageTable, PagingOptions, PagingState, decode, pack_name};
use crate::api::now::Now;
use crate::owner::Owner;
use crate::owner::setup::Setup;
use crate::owner::state::options;

const FETCH_BYTES_PER_TICK: u64 = 4 << 20;

/// The parts of a page file that are stored on the mail volume.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct PackedRanges {
    /// The packs, in offset order.
    pub(super) packs: Vec<Pack>,
    /// The offset of the first page that is in no pack, if there is one.
    pub(super) unpacked: Option<u64>,
}

/// Creates a local page file that holds only the table from another owner's pack for this checkpoint.
pub(super) fn open_from_pack(
    setup: &Setup,
    paging: &PagingOptions,
    pin: &CheckpointPin,
) -> Option<(SpillFile, PageTable)> {
    let packs = Packs::new(setup.fs.clone(), setup.home.packs());
    let mut table = decode::<PageTable>(&packs.table(pack_name(pin))?)
        .filter(|table| table.matches_checkpoint(setup, pin))?;
    let end = table.packed.packs.last()?.octets.end;
    if !paging.has_space_for(end) {
        return None;
    }

    table.lacking.clone_from(&table.packed.packs);
    let file = SpillFile::create(&*paging.fs, &paging.path).ok()?;
    file.skip_to(end);
    table.write(&file)?;
    Some((file, table))
}

impl PagingState {
    /// Writes a pack with the table and all pages not yet packed. If that fails, the next owner reads the
    /// checkpoint.
    pub(super) fn pack(&mut self, setup: &Setup, pin: &CheckpointPin, table: &mut PageTable) {
        let file = &self.copy.file;
        let packs = &self.copy.origin.packs;
        let pack = Pack {
            name: pack_name(pin),
            octets: self.packed.unpacked.unwrap_or(file.length())..file.length(),
        };
        table.packed = PackedRanges {
            packs: [&self.packed.packs[..], std::slice::from_ref(&pack)].concat(),
            unpacked: None,
        };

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
        let is_possible = self.has_free_space() && self.image.view_builder.all_visible();
        let Some(paging) = &self.image.paging else { return false };
        let Some(pin) = self.log.pinned() else { return false };
        let has_one = paging.packed.packs.last().is_some_and(|pack| pack.name == pack_name(&pin));
        is_worth && is_possible && !has_one && !std::mem::replace(&mut self.timers.pack_requested, true)
    }

    /// When [`Self::fetch_pages`] is next due.
    pub(crate) fn next_page_fetch(&self) -> Option<u64> {
        let lacks = self.image.paging.as_ref().is_some_and(|paging| !paging.copy.unfetched().is_empty());
        lacks.then(|| self.timers.fetch_unix_us.unwrap_or(0))
    }

    pub(crate) fn fetch_pages(&mut self, now: Now) {
        let Some(PagingState { copy, .. }) = &self.image.paging else { return };
        if self.next_page_fetch().is_none() {
            return;
        }

        let later = now.unix_us.saturating_add(IDLE_US);
        let from = self.timers.fetch_unix_us.map_or(later, |from| from.min(later));
        let has_failed = from <= now.unix_us && !copy.fetch(FETCH_BYTES_PER_TICK);
        self.timers.fetch_unix_us = Some(if has_failed { later } else { from });

        // Record for the next owner on this node that all pages are local.
        if copy.unfetched().is_empty()
            && let Some(table) = copy.file.table().and_then(|table| decode::<PageTable>(&table))
        {
            PageTable { lacking: Vec::new(), ..table }.write(&copy.file);
        }
    }
}

//! Encodes an [`Image`] as a checkpoint. A full checkpoint holds everything. An incremental checkpoint omits
//! unchanged messages.
//!
//! Invariants:
//! - A full checkpoint and its increments decode to the same image as a single full checkpoint would.
//! - The cost of an increment is proportional to the changes. Each has more than twice as many messages as
//!   the next, or the two are rewritten as one. Chains therefore stay short, and a change is written only a
//!   few times.
//! - When the increments cover a quarter of the account, a full checkpoint is written.
//!
//! An increment starts with the ids of the messages that it covers. A listed message that it does not contain
//! was removed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bincode::Options;
use bytes::Bytes;
use model::spill::Spill;
use model::state::{self, Layer, Touched};
use model::{AccountState, EntryId, MailboxId, Record, Uid};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use store::index::checkpoint::{self, CheckpointRef, New};

use crate::building::{self, Building, KeptView};
use crate::dues::{Departed, Dues, KeptDues};
use crate::image::{Image, options};
use crate::log::CheckpointFailure;
use crate::owner::Owner;
use crate::roaming::{self, Roaming};

const PAYLOAD_VERSION: u16 = 2;

type Views = BTreeMap<MailboxId, KeptView>;
/// The UIDNEXT announced to clients for each mailbox.
type Told = BTreeMap<MailboxId, Uid>;

/// One checkpoint of a chain that the next increment can extend.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Link {
    pub(crate) file: CheckpointRef,
    /// The number of messages that an increment covers, or 0 for a full checkpoint.
    entries: usize,
}

impl Link {
    pub(crate) fn whole(file: CheckpointRef) -> Self {
        Self { file, entries: 0 }
    }
}

/// Reads the ids of the messages that an increment covers.
type ToldOf<'a> = &'a dyn Fn(&CheckpointRef) -> Option<BTreeSet<EntryId>>;

/// A checkpoint that is not written yet.
pub(crate) struct Encoded {
    payload: Vec<u8>,
    rests_on: Vec<Link>,
    entries: usize,
}

impl Owner {
    /// Encodes the next checkpoint. The views must have no pending edits. If the result is not written, the
    /// following checkpoint is a full one.
    pub(crate) fn encode(&mut self) -> Result<Encoded, String> {
        // After a failed commit, the image holds operations that the journal lacks.
        self.check_sound().map_err(|refused| refused.to_string())?;
        let (fs, directory) = (&*self.setup.fs, self.setup.home.checkpoints());
        let is_touched =
            |file| self.image.spilled.as_ref().is_some_and(|spilled| spilled.is_touched(&self.setup, file));
        if self
            .image
            .links
            .iter()
            .any(|link| !checkpoint::bears(fs, &directory, &link.file) || is_touched(&link.file))
        {
            self.image.links.clear();
        }
        self.image.encode_next(&|run| more(&mut &checkpoint::read_alone(fs, &directory, run).ok()?[..]).ok())
    }

    /// Commits the checkpoint together with the records in `next`.
    pub(crate) fn write_checkpoint(
        &mut self,
        encoded: Encoded,
        next: &[Record],
    ) -> Result<(), CheckpointFailure> {
        let Encoded { payload, mut rests_on, entries } = encoded;
        let files: Vec<_> = rests_on.iter().map(|link| link.file.clone()).collect();
        let bears = !files.is_empty() || payload.len() as u64 > self.setup.limits.whole_checkpoint_bytes;
        let written = self.log.checkpoint(New { payload: &payload, rests_on: &files, bears }, next)?;
        if let Some(file) = written.filter(|_| bears) {
            rests_on.push(Link { file, entries });
            self.image.links = rests_on;
        }
        if let (Some(spilled), Some(pin)) = (&self.image.spilled, self.log.pinned()) {
            spilled.rests_on(pin);
        }
        Ok(())
    }

    /// Whether a checkpoint is cheap, or replaying the records since the last one would cost more.
    pub(crate) fn is_worth_a_checkpoint(&self) -> bool {
        let length: u64 = self.image.links.iter().map(|link| link.file.length).sum();
        // An increment's other data can be large too, after many removals or while many bodies are pending.
        let last_run = self.image.links.iter().skip(1).next_back().map_or(0, |link| link.file.length);
        length <= self.setup.limits.whole_checkpoint_bytes || self.log.is_worth(last_run)
    }
}

impl Image {
    fn encode_next(&mut self, told_of: ToldOf<'_>) -> Result<Encoded, String> {
        let Some((rests_on, entries)) = self.next_run(told_of) else {
            return Ok(Encoded { payload: self.encode()?, rests_on: Vec::new(), entries: 0 });
        };
        let (layer, views) = (self.state.layer(&entries), self.building.keep_some(&entries));
        let payload = self.write(encoded(Vec::new(), &entries)?, &layer, &views)?;
        Ok(Encoded { payload, rests_on, entries: entries.len() })
    }

    /// The base chain and the covered messages of the next increment. Returns `None` if a full checkpoint is
    /// needed.
    fn next_run(&mut self, told_of: ToldOf<'_>) -> Option<(Vec<Link>, BTreeSet<EntryId>)> {
        let [entries, shown] = [self.state.take_touched(), self.building.take_touched()].map(Touched::few);
        let (mut rests_on, mut entries) = (std::mem::take(&mut self.links), entries?);
        entries.extend(shown?);
        while rests_on.len() > 1
            && let Some(last) = rests_on.pop_if(|last| last.entries <= 2 * entries.len() + 1)
        {
            entries.extend(told_of(&last.file)?);
        }
        let in_runs = entries.len() + rests_on.iter().map(|link| link.entries).sum::<usize>();
        (!rests_on.is_empty() && in_runs <= self.state.entry_count() / Touched::SHARE)
            .then_some((rests_on, entries))
    }

    /// Encodes everything that is not stored in pages ([`crate::spilled`]).
    pub(crate) fn encode_rest(&mut self) -> Result<Vec<u8>, String> {
        let none = BTreeSet::new();
        let layer = self.state.layer(&none);
        self.write(Vec::new(), &layer, &self.building.keep_some(&none))
    }

    /// Restores an image from the output of `encode_rest` and the pages in a spill file.
    pub(crate) fn decode_paged(
        rest: &[u8],
        spill: &Arc<dyn Spill>,
        pages: state::Spilled,
        shown: building::Spilled,
    ) -> Result<Self, String> {
        let Kept { state, views, rest } = Kept::read(rest)?;
        let building =
            |state: &AccountState, hollow, _: Option<&Told>| Building::at(spill, state, views, hollow, shown);
        Self::around(AccountState::at(spill, state, pages), rest, building)
    }

    /// Encodes a full checkpoint.
    pub(crate) fn encode(&self) -> Result<Vec<u8>, String> {
        self.write(Vec::new(), &self.state, &self.building.keep())
    }

    fn write(&self, bytes: Vec<u8>, state: &impl Serialize, views: &Views) -> Result<Vec<u8>, String> {
        let (awaited, roaming) = (&self.building.awaited, &self.roaming);
        let bytes = encoded(bytes, &(PAYLOAD_VERSION, state, views, self.dues.keep(), &awaited.hollow))?;
        // These fields are optional. Checkpoints from earlier builds lack some, and earlier builds ignore
        // those that they do not know.
        encoded(
            bytes,
            &(
                self.building.told(),
                roaming.as_former(),
                roaming,
                &awaited.lost,
                &self.deleted,
                &self.expunged,
            ),
        )
    }

    /// Decodes a full checkpoint.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        Kept::read(bytes)?.into_image()
    }

    /// Decodes a full checkpoint and its increments.
    pub(crate) fn decode_chain(chain: &[(CheckpointRef, Bytes)]) -> Result<Self, String> {
        let ((file, whole), runs) = chain.split_first().ok_or("the checkpoint chain is empty")?;
        let (mut kept, mut links) = (Kept::read(whole)?, vec![Link::whole(file.clone())]);
        for (file, run) in runs {
            let mut run = &run[..];
            let entries: BTreeSet<_> = more(&mut run)?;
            kept = kept.under(Kept::read(run)?, &entries);
            links.push(Link { file: file.clone(), entries: entries.len() });
        }
        Ok(Self { links, ..kept.into_image()? })
    }
}

/// A partly decoded payload. Later increments add to `state` and `views`, and replace `rest`.
struct Kept<'a> {
    state: Layer,
    views: Views,
    rest: &'a [u8],
}

impl<'a> Kept<'a> {
    fn read(mut bytes: &'a [u8]) -> Result<Self, String> {
        match more(&mut bytes)? {
            PAYLOAD_VERSION => Ok(Self { state: more(&mut bytes)?, views: more(&mut bytes)?, rest: bytes }),
            other => Err(format!("unsupported checkpoint version {other}")),
        }
    }

    fn under(mut self, mut run: Self, entries: &BTreeSet<EntryId>) -> Self {
        for (id, view) in &mut run.views {
            view.lay_over(self.views.remove(id).unwrap_or_default());
        }
        Self { state: self.state.under(run.state, entries), ..run }
    }

    fn into_image(self) -> Result<Image, String> {
        let building = |state: &AccountState, hollow, told: Option<&Told>| {
            Building::load(state, self.views, hollow, told)
        };
        Image::around(self.state.into(), self.rest, building)
    }
}

impl Image {
    /// Builds an image from the state and the payload bytes that follow the state and views.
    fn around(
        state: AccountState,
        mut bytes: &[u8],
        building: impl FnOnce(&AccountState, BTreeSet<EntryId>, Option<&Told>) -> Building,
    ) -> Result<Self, String> {
        let (dues, hollow): (KeptDues, _) = more(&mut bytes)?;
        let told = if bytes.is_empty() { None } else { Some(more(&mut bytes)?) };
        if !bytes.is_empty() {
            let _: roaming::Former = more(&mut bytes)?;
        }
        // Earlier builds did not give a new modseq to everything that an operation touched, so their history
        // cannot be translated.
        let unknown = || Roaming::from(state.clock().last().into());
        let roaming = if bytes.is_empty() { unknown() } else { more(&mut bytes)? };
        let mut building = building(&state, hollow, told.as_ref());
        if !bytes.is_empty() {
            building.awaited.lost = more(&mut bytes)?;
        }
        let deleted = if bytes.is_empty() { BTreeMap::new() } else { more(&mut bytes)? };
        let expunged = if bytes.is_empty() { BTreeMap::new() } else { more(&mut bytes)? };
        let mut dues = Dues::load(dues);
        let lies = |(entry, mailbox): (EntryId, MailboxId)| {
            Some((entry, Departed { mailbox, base: Arc::clone(&state.entry(entry)?.header().base) }))
        };
        let twins = state.twinned().filter(|entry| state.twin_shown(*entry).is_some());
        let twins = twins.filter_map(|entry| Some((entry, state.place_of(entry)?.mailbox)));
        let waiting = std::mem::take(&mut building.awaited.hidden);
        dues.hide(waiting.into_iter().chain(twins).filter_map(lies));
        Ok(Self { building, state, dues, roaming, deleted, expunged, links: Vec::new(), spilled: None })
    }
}

/// Appends the encoding of `value`.
fn encoded(mut bytes: Vec<u8>, value: &impl Serialize) -> Result<Vec<u8>, String> {
    options().serialize_into(&mut bytes, value).map_err(|error| error.to_string())?;
    Ok(bytes)
}

fn more<T: DeserializeOwned>(bytes: &mut &[u8]) -> Result<T, String> {
    // Without a limit, bincode allocates a string's declared length before reading it.
    options().with_limit(bytes.len() as u64).deserialize_from(bytes).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_that_says_it_is_longer_than_its_checkpoint_is_an_error_and_takes_no_memory() {
        let payload = encoded(Vec::new(), &(1_u64 << 60)).unwrap();
        assert!(more::<String>(&mut &payload[..]).is_err());
    }
}

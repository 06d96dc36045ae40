//! Encodes an [`AccountImage`] as a checkpoint. A full checkpoint holds everything. An incremental checkpoint omits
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
use model::state::{self, DirtyEntries, StateLayer};
use model::{AccountState, EntryId, MailboxId, Record, Uid};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use store::index::checkpoint::{self, CheckpointRef, NewCheckpoint};

use crate::owner::Owner;
use crate::owner::persist::commit::CheckpointFailure;
use crate::owner::replica::modseq_map;
use crate::owner::state::error::ImageError;
use crate::owner::state::kept_notes::KeptNotes;
use crate::owner::state::removal_notes::RemovalNotes;
use crate::owner::state::view_builder::{self, SavedView, ViewBuilder};
use crate::owner::state::writeback_queue::{FileInMailbox, SavedWriteback, WritebackQueue};
use crate::owner::state::{AccountImage, options};

const PAYLOAD_VERSION: u16 = 2;

type Views = BTreeMap<MailboxId, SavedView>;
/// The UIDNEXT announced to clients for each mailbox.
type AnnouncedUidNext = BTreeMap<MailboxId, Uid>;

/// One checkpoint of a chain that the next increment can extend.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct CheckpointLink {
    pub(crate) file: CheckpointRef,
    /// The number of messages that an increment covers, or 0 for a full checkpoint.
    entries: usize,
}

impl CheckpointLink {
    pub(crate) fn full(file: CheckpointRef) -> Self {
        Self { file, entries: 0 }
    }
}

/// Reads the ids of the messages that an increment covers.
type ReadCoveredIds<'a> = &'a dyn Fn(&CheckpointRef) -> Option<BTreeSet<EntryId>>;

/// A checkpoint that is not written yet.
pub(crate) struct EncodedCheckpoint {
    payload: Vec<u8>,
    depends_on: Vec<CheckpointLink>,
    entries: usize,
}

impl Owner {
    /// Encodes the next checkpoint. The views must have no pending edits. If the result is not written, the
    /// following checkpoint is a full one.
    pub(crate) fn encode_checkpoint(&mut self) -> Result<EncodedCheckpoint, ImageError> {
        // After a failed commit, the image holds operations that the journal lacks.
        self.check_healthy()?;

        let fs = &*self.setup.fs;
        let directory = self.setup.home.checkpoints();
        let is_touched =
            |file| self.image.paging.as_ref().is_some_and(|paging| paging.is_modified(&self.setup, file));
        if self
            .image
            .links
            .iter()
            .any(|link| !checkpoint::is_mirrored(fs, &directory, &link.file) || is_touched(&link.file))
        {
            self.image.links.clear();
        }

        self.image.encode_next(&|run| {
            decode_next(&mut &checkpoint::read_payload(fs, &directory, run).ok()?[..]).ok()
        })
    }

    /// Commits the checkpoint together with the records in `next`.
    pub(crate) fn write_checkpoint(
        &mut self,
        encoded: EncodedCheckpoint,
        next: &[Record],
    ) -> Result<(), CheckpointFailure> {
        let EncodedCheckpoint { payload, mut depends_on, entries } = encoded;
        let files: Vec<_> = depends_on.iter().map(|link| link.file.clone()).collect();
        let bears = !files.is_empty() || payload.len() as u64 > self.setup.limits.whole_checkpoint_bytes;
        let written =
            self.log.checkpoint(NewCheckpoint { payload: &payload, depends_on: &files, bears }, next)?;

        self.image.kept.needs_checkpoint = false;
        self.image.writeback.note_saved();
        if bears && let Some(file) = written {
            depends_on.push(CheckpointLink { file, entries });
            self.image.links = depends_on;
        }
        if let (Some(paging), Some(pin)) = (&self.image.paging, self.log.pinned()) {
            paging.set_checkpoint(pin);
        }
        Ok(())
    }

    /// Whether a checkpoint is cheap, or replaying the records since the last one would cost more.
    pub(crate) fn is_worth_a_checkpoint(&self) -> bool {
        let length: u64 = self.image.links.iter().map(|link| link.file.length).sum();
        // An increment's other data can be large too, after many removals or while many bodies are pending.
        let last_run = self.image.links.iter().skip(1).next_back().map_or(0, |link| link.file.length);
        self.image.kept.needs_checkpoint
            || length <= self.setup.limits.whole_checkpoint_bytes
            || self.log.justifies_checkpoint(last_run)
    }

    /// Whether the next owner replays the latest records for less than a checkpoint costs this one.
    pub(crate) fn is_cheaper_to_replay(&self) -> bool {
        const FEW_RECORDS: u64 = 64;
        /// Writing a smaller checkpoint costs about as much as recording a clean close.
        const SMALL_BYTES: u64 = 16 << 10;

        let length: u64 = self.image.links.iter().map(|link| link.file.length).sum();
        length > SMALL_BYTES
            && self.log.records_since_checkpoint() <= FEW_RECORDS
            && !self.image.kept.needs_checkpoint
            && !self.log.justifies_checkpoint(length)
    }
}

impl AccountImage {
    fn encode_next(&mut self, covered_by: ReadCoveredIds<'_>) -> Result<EncodedCheckpoint, ImageError> {
        let Some((depends_on, entries)) = self.next_increment(covered_by) else {
            return Ok(EncodedCheckpoint { payload: self.encode()?, depends_on: Vec::new(), entries: 0 });
        };
        let layer = self.state.layer(&entries);
        let views = self.view_builder.save_entries(&entries);
        let payload = self.write(append_encoded(Vec::new(), &entries)?, &layer, &views)?;
        Ok(EncodedCheckpoint { payload, depends_on, entries: entries.len() })
    }

    /// The base chain and the covered messages of the next increment. Returns `None` if a full checkpoint is
    /// needed.
    fn next_increment(
        &mut self,
        covered_by: ReadCoveredIds<'_>,
    ) -> Option<(Vec<CheckpointLink>, BTreeSet<EntryId>)> {
        let [entries, shown] =
            [self.state.take_dirty(), self.view_builder.take_touched()].map(DirtyEntries::into_tracked);
        let mut depends_on = std::mem::take(&mut self.links);
        let mut entries = entries?;
        entries.extend(shown?);

        while depends_on.len() > 1
            && let Some(last) = depends_on.pop_if(|last| last.entries <= 2 * entries.len() + 1)
        {
            entries.extend(covered_by(&last.file)?);
        }

        let in_runs = entries.len() + depends_on.iter().map(|link| link.entries).sum::<usize>();
        (!depends_on.is_empty() && in_runs <= self.state.entry_count() / DirtyEntries::SHARE)
            .then_some((depends_on, entries))
    }

    /// Encodes everything that is not stored in pages ([`crate::owner::state::paging`]).
    pub(crate) fn encode_unpaged(&mut self) -> Result<Vec<u8>, ImageError> {
        let none = BTreeSet::new();
        let layer = self.state.layer(&none);
        self.write(Vec::new(), &layer, &self.view_builder.save_entries(&none))
    }

    /// Restores an image from the output of `encode_unpaged` and the pages in a spill file.
    pub(crate) fn decode_paged(
        rest: &[u8],
        spill: &Arc<dyn Spill>,
        pages: state::SpilledAccountState,
        shown: view_builder::SpilledViews,
    ) -> Result<Self, ImageError> {
        let CheckpointPayload { state, views, rest } = CheckpointPayload::read(rest)?;
        let view_builder = |state: &AccountState, without_body, _: &AnnouncedUidNext| {
            ViewBuilder::from_spill(spill, state, views, without_body, shown)
        };
        Self::from_payload(AccountState::from_spill(spill, state, pages), rest, view_builder)
    }

    /// Encodes a full checkpoint.
    pub(crate) fn encode(&self) -> Result<Vec<u8>, ImageError> {
        self.write(Vec::new(), &self.state, &self.view_builder.save())
    }

    fn write(&self, bytes: Vec<u8>, state: &impl Serialize, views: &Views) -> Result<Vec<u8>, ImageError> {
        let pending = &self.view_builder.pending;
        let modseq_map = &self.modseq_map;
        let bytes = append_encoded(
            bytes,
            &(PAYLOAD_VERSION, state, views, self.writeback.save(), &pending.without_body),
        )?;
        // Readers ignore trailing fields, so a new field goes at the end.
        let bytes = append_encoded(
            bytes,
            &(
                self.view_builder.announced_uid_next(),
                modseq_map.to_old_format(),
                modseq_map,
                &pending.lost,
                &self.deleted,
                &self.expunged,
            ),
        )?;
        if let Some(log) = self.view_builder.change_log() {
            return append_encoded(bytes, &(&self.kept, &self.removals, log));
        }
        if !self.removals.is_empty() {
            return append_encoded(bytes, &(&self.kept, &self.removals));
        }
        if self.kept.is_empty() { Ok(bytes) } else { append_encoded(bytes, &self.kept) }
    }

    /// Decodes a full checkpoint.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, ImageError> {
        CheckpointPayload::read(bytes)?.into_image()
    }

    /// Decodes a full checkpoint and its increments.
    pub(crate) fn decode_chain(chain: &[(CheckpointRef, Bytes)]) -> Result<Self, ImageError> {
        let ((file, whole), runs) = chain.split_first().ok_or(ImageError::EmptyChain)?;
        let mut kept = CheckpointPayload::read(whole)?;
        let mut links = vec![CheckpointLink::full(file.clone())];
        for (file, run) in runs {
            let mut run = &run[..];
            let entries: BTreeSet<_> = decode_next(&mut run)?;
            kept = kept.with_increment(CheckpointPayload::read(run)?, &entries);
            links.push(CheckpointLink { file: file.clone(), entries: entries.len() });
        }
        Ok(Self { links, ..kept.into_image()? })
    }
}

/// A partly decoded payload. Later increments add to `state` and `views`, and replace `rest`.
struct CheckpointPayload<'a> {
    state: StateLayer,
    views: Views,
    rest: &'a [u8],
}

impl<'a> CheckpointPayload<'a> {
    fn read(mut bytes: &'a [u8]) -> Result<Self, ImageError> {
        match decode_next(&mut bytes)? {
            PAYLOAD_VERSION => {
                Ok(Self { state: decode_next(&mut bytes)?, views: decode_next(&mut bytes)?, rest: bytes })
            }
            other => Err(ImageError::UnsupportedVersion { other }),
        }
    }

    fn with_increment(mut self, mut run: Self, entries: &BTreeSet<EntryId>) -> Self {
        for (id, view) in &mut run.views {
            view.overlay(self.views.remove(id).unwrap_or_default());
        }
        Self { state: self.state.overlay(run.state, entries), ..run }
    }

    fn into_image(self) -> Result<AccountImage, ImageError> {
        let view_builder = |state: &AccountState, without_body, announced: &AnnouncedUidNext| {
            ViewBuilder::load(state, self.views, without_body, announced)
        };
        AccountImage::from_payload(self.state.into(), self.rest, view_builder)
    }
}

impl AccountImage {
    /// Builds an image from the state and the payload bytes that follow the state and views.
    fn from_payload(
        state: AccountState,
        mut bytes: &[u8],
        view_builder: impl FnOnce(&AccountState, BTreeSet<EntryId>, &AnnouncedUidNext) -> ViewBuilder,
    ) -> Result<Self, ImageError> {
        let (writeback, without_body): (SavedWriteback, _) = decode_next(&mut bytes)?;
        let (announced, _): (AnnouncedUidNext, modseq_map::OldModSeqMap) = decode_next(&mut bytes)?;
        let (modseq_map, lost, deleted, expunged) = decode_next(&mut bytes)?;
        let kept = if bytes.is_empty() { KeptNotes::default() } else { decode_next(&mut bytes)? };
        let removals = if bytes.is_empty() { RemovalNotes::default() } else { decode_next(&mut bytes)? };
        let log = if bytes.is_empty() { None } else { Some(decode_next(&mut bytes)?) };
        let mut view_builder = view_builder(&state, without_body, &announced);
        view_builder.pending.lost = lost;
        view_builder.resume_log(&state, log);

        let mut writeback = WritebackQueue::load(writeback);
        let location = |(entry, mailbox): (EntryId, MailboxId)| {
            Some((entry, FileInMailbox { mailbox, base: Arc::clone(&state.entry(entry)?.header().base) }))
        };
        let duplicates = state.duplicate_candidates().filter(|entry| state.shown_duplicate(*entry).is_some());
        let duplicates = duplicates.filter_map(|entry| Some((entry, state.place_of(entry)?.mailbox)));
        let waiting = std::mem::take(&mut view_builder.pending.hidden);
        writeback.hide(waiting.into_iter().chain(duplicates).filter_map(location));

        Ok(Self {
            view_builder,
            state,
            writeback,
            modseq_map,
            deleted,
            expunged,
            kept,
            removals,
            links: Vec::new(),
            paging: None,
        })
    }
}

/// Appends the encoding of `value`.
fn append_encoded(mut bytes: Vec<u8>, value: &impl Serialize) -> Result<Vec<u8>, ImageError> {
    options().serialize_into(&mut bytes, value)?;
    Ok(bytes)
}

fn decode_next<T: DeserializeOwned>(bytes: &mut &[u8]) -> Result<T, ImageError> {
    // Without a limit, bincode allocates a string's declared length before reading it.
    options().with_limit(bytes.len() as u64).deserialize_from(bytes).map_err(ImageError::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_oversized_string_length_fails_without_allocating() {
        let payload = append_encoded(Vec::new(), &(1_u64 << 60)).unwrap();
        assert!(decode_next::<String>(&mut &payload[..]).is_err());
    }
}

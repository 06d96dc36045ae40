//! Commits the messages of a large folder as one checkpoint, instead of a record for each.
//!
//! The operations are the same either way. Without records they can be applied in the order of the state's pages, and
//! the folder's view is built once.
//!
//! Invariants:
//! - The folder gets all of its messages or none.
//! - No record follows these operations before their checkpoint is committed. If that fails, the owner stops.
//! - The checkpoint is stored twice, because the journal cannot replace it.
//! - A replicated account keeps to records, which a peer takes without comparing states.

use model::op::Append;
use model::{MailboxId, ModSeq, Op, Record, Stamp};

use crate::api::Refused;
use crate::api::high_water::HighWaterMarks;
use crate::api::now::Now;
use crate::owner::Owner;
use crate::owner::persist::commit::CommitFailure;
use crate::owner::state::error::ImageError;
use crate::owner::state::writeback_queue::FlagState;

/// A message takes at least this much of a checkpoint.
const MESSAGE_BYTES_MIN: u64 = 100;

/// A message whose body is in the store already.
pub(crate) struct FoundMessage {
    pub(crate) stamp: Stamp,
    pub(crate) modseq: ModSeq,
    pub(crate) append: Append,
    /// The flags in its file's name, if the other server's index has newer ones.
    pub(crate) named_flags: Option<FlagState>,
}

impl Owner {
    pub(crate) fn issue_found(&mut self, found: FoundMessage) {
        let entry = found.append.entry;
        self.issue_at(found.stamp, found.modseq, Op::Append(found.append));

        // Placing renames the file. The next scan would otherwise treat the name as an external change.
        if found.named_flags.is_none() {
            self.image.writeback.place.remove(&entry);
        }
    }

    /// Whether [`Self::adopt_at_once`] may be used for this many messages.
    pub(crate) fn may_adopt_at_once(&self, id: MailboxId, count: usize) -> bool {
        let is_unused =
            self.uid_validity(id).is_ok_and(|uid_validity| self.greatest_uid(id, uid_validity) == 0);

        count as u64 * MESSAGE_BYTES_MIN > self.setup.limits.whole_checkpoint_bytes
            && is_unused
            && self.is_adopting(id)
            && self.setup.sites.count() == 0
            && !self.recovery.lost_state
            && !self.image.state.has_entries(id)
    }

    /// Each message must have a UID of its own.
    pub(crate) fn adopt_at_once(
        &mut self,
        now: Now,
        id: MailboxId,
        messages: Vec<FoundMessage>,
    ) -> Result<(), Refused> {
        // An interrupted attempt may have left a checkpoint under the present name.
        self.renew_checkpoint_name(now)?;
        self.apply_writeback(now);

        if !self.image.writeback.is_placed() || !self.may_adopt_at_once(id, messages.len()) {
            for found in messages {
                self.issue_found(found);
            }
            return self.commit_now(now);
        }

        if let Err(error) = self.apply_without_records(now, id, messages).and_then(|()| self.checkpoint(now))
        {
            if self.is_healthy() {
                self.stop(&CommitFailure::NotStored { full: false, what: error.to_string() });
            }
            return Err(error.into());
        }

        self.offer_committed(&[]);
        self.publish();
        Ok(())
    }

    fn apply_without_records(
        &mut self,
        now: Now,
        id: MailboxId,
        mut messages: Vec<FoundMessage>,
    ) -> Result<(), ImageError> {
        let modseqs = messages.iter().filter_map(|found| Some((found.append.uid?.1, found.modseq))).collect();

        messages.sort_by_cached_key(|found| found.append.entry);
        for FoundMessage { stamp, modseq, append, named_flags } in messages {
            if let Some(flags) = named_flags {
                self.image.writeback.note_outdated_name(append.entry, flags, modseq);
            }

            let dot = self.next_dot(0).ok_or(ImageError::SequenceExhausted)?;
            self.image.apply_to_state(&Record { dot, stamp, modseq, op: Op::Append(append), kept: None })?;
        }
        self.image.state.end_change();

        let modseq = self.stamp(now).into();
        self.image.view_builder.fill_mailbox(&self.image.state, id, modseqs);
        self.image.view_builder.restart_log(&self.image.state, modseq);
        self.image.writeback.rewrite_list(id);
        self.log.raise_high_water(&HighWaterMarks::from_state(&self.image.state));
        Ok(())
    }
}

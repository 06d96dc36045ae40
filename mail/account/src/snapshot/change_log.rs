//! Which messages and mailboxes have changed at this site, in the order of their mod-sequences.
//!
//! IMAP finds changes by UID within one mailbox. JMAP names messages by id across the account, and needs the ids of
//! those that are gone. Only an account that has used JMAP has a log.
//!
//! Invariants:
//! - The log has every change after [`ChangeLog::begins`]. The rows of one mod-sequence are dropped together.
//! - A message is present once for each visible entry without `\Deleted`. Its rows add up to the change of that count.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::{Dot, MailboxId, MailboxName, MessageId, ModSeq, SpecialUse, Stamp, VersionVector};
use serde::{Deserialize, Serialize};

/// Every checkpoint has all rows, at up to 80 bytes each with their marks.
pub const ROWS_MAX: usize = 16_384;
/// RFC 8620 §5.2.
const KEPT_MS: u64 = 30 * 24 * 3600 * 1000;
const CHUNK_ROWS: usize = 128;

/// A copy shares all chunks with the original.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ChangeLog {
    begins: ModSeq,
    /// No chunk is empty.
    chunks: Vec<Arc<Vec<Row>>>,
    /// One for each mod-sequence that has rows, and for the start. No chunk is empty.
    marks: Vec<Arc<Vec<Mark>>>,
    #[serde(skip)]
    has_unmarked_rows: bool,
    /// The mailboxes after the last row.
    #[serde(skip)]
    pub tree: Arc<MailboxTree>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    pub modseq: ModSeq,
    pub subject: Subject,
    pub effect: Effect,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Subject {
    /// A removed message that this site never showed has no mailbox.
    Message {
        id: MessageId,
        mailbox: Option<MailboxId>,
    },
    Mailbox(MailboxId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Effect {
    Added,
    Removed,
    /// It is as present or absent as before. A client of a peer site may have seen it otherwise.
    Touched,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Mark {
    modseq: ModSeq,
    progress: Arc<Progress>,
}

/// What a client knows at a mod-sequence, in terms that every site understands: the last operation of each replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The client knows no later operation.
    pub applied: Vec<Dot>,
    /// Set if the client may not know all of those, for example because a body was pending.
    pub shown: Option<Vec<Dot>>,
}

impl Progress {
    /// The client knows all operations up to these.
    pub fn known(&self) -> &[Dot] {
        self.shown.as_deref().unwrap_or(&self.applied)
    }

    /// Whether a client with this progress knows all that one with `other` may know.
    fn includes(&self, other: &Self) -> bool {
        let is_known =
            |dot: &Dot| self.known().iter().any(|last| last.rid() == dot.rid() && last.seq() >= dot.seq());
        other.applied.iter().all(is_known)
    }
}

/// Whether a site shows all the operations that it has applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bodies {
    Complete,
    Pending,
}

/// All names of the hierarchy, including implicit parents.
pub type MailboxTree = BTreeMap<MailboxId, TreeNode>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TreeNode {
    pub name: MailboxName,
    pub parent: Option<MailboxId>,
    /// False for an implicit parent.
    pub exists: bool,
    /// If several mailboxes have one special use, only the first by name has it here.
    pub role: Option<SpecialUse>,
    /// Whether its role is `important`. A special use comes first.
    pub is_important: bool,
    pub is_subscribed: bool,
    pub sort_order: u32,
}

impl Effect {
    /// The change of the subject's count.
    pub fn delta(self) -> i64 {
        match self {
            Self::Added => 1,
            Self::Removed => -1,
            Self::Touched => 0,
        }
    }
}

impl ChangeLog {
    pub(crate) fn starting_at(begins: ModSeq) -> Self {
        Self { begins, has_unmarked_rows: true, ..Self::default() }
    }

    /// The changes up to this mod-sequence are unknown.
    pub fn begins(&self) -> ModSeq {
        self.begins
    }

    /// The mod-sequence of the last change.
    pub fn last(&self) -> ModSeq {
        self.rows().next_back().map_or(self.begins, |row| row.modseq)
    }

    pub fn rows(&self) -> impl DoubleEndedIterator<Item = &Row> {
        self.chunks.iter().flat_map(|chunk| chunk.iter())
    }

    /// What [`Self::last`] was at the time of `modseq`, if the log reaches back that far.
    pub fn last_at(&self, modseq: ModSeq) -> Option<ModSeq> {
        let earlier = &self.chunks[..self.chunks.partition_point(|chunk| chunk[0].modseq <= modseq)];
        let found = earlier.last().and_then(|chunk| chunk.iter().rfind(|row| row.modseq <= modseq));
        (modseq >= self.begins).then(|| found.map_or(self.begins, |row| row.modseq))
    }

    /// The changes after `modseq`, if the log reaches back that far.
    pub fn rows_after(&self, modseq: ModSeq) -> Option<Vec<Row>> {
        if modseq < self.begins {
            return None;
        }

        let mut rows: Vec<Row> = self.rows().rev().take_while(|row| row.modseq > modseq).copied().collect();
        rows.reverse();
        Some(rows)
    }

    /// The removal and the return of an entry whose flags change become one row.
    pub(crate) fn push(&mut self, mut row: Row) {
        // A peer's batch can start the log and make more changes at one mod-sequence. The start's mark must include them.
        self.has_unmarked_rows = true;
        if row.modseq <= self.begins {
            return;
        }
        row.modseq = row.modseq.max(self.last());

        let Some(chunk) = self.chunks.last_mut() else { return self.chunks.push(Arc::new(vec![row])) };
        let is_return =
            row.effect == Effect::Added && chunk.last() == Some(&Row { effect: Effect::Removed, ..row });
        if is_return {
            let chunk = Arc::make_mut(chunk);
            chunk.pop();
            chunk.push(Row { effect: Effect::Touched, ..row });
        } else if chunk.len() < CHUNK_ROWS {
            Arc::make_mut(chunk).push(row);
        } else {
            self.chunks.push(Arc::new(vec![row]));
            self.drop_old_rows(row.modseq);
        }
    }

    pub(crate) fn has_unmarked_rows(&self) -> bool {
        self.has_unmarked_rows
    }

    /// Records which operations have led to the last row.
    pub(crate) fn mark(&mut self, version: &VersionVector, bodies: Bodies) {
        let modseq = self.last();
        let applied = version.iter().filter_map(|(rid, head)| Dot::new(rid, head.seq)).collect();
        let shown = (bodies == Bodies::Pending).then(|| self.progress_at(modseq).known().to_vec());
        let mark = Mark { modseq, progress: Arc::new(Progress { applied, shown }) };
        self.has_unmarked_rows = false;

        match self.marks.last_mut().map(Arc::make_mut) {
            Some(chunk) if chunk.last().is_some_and(|last| last.modseq == modseq) => {
                chunk.pop();
                chunk.push(mark);
            }
            Some(chunk) if chunk.len() < CHUNK_ROWS => chunk.push(mark),
            Some(_) | None => self.marks.push(Arc::new(vec![mark])),
        }

        let reaching_back = self.marks.partition_point(|chunk| chunk[0].modseq <= self.begins);
        self.marks.drain(..reaching_back.saturating_sub(1));
    }

    /// What a client knows that has the changes up to `modseq`.
    pub fn progress_at(&self, modseq: ModSeq) -> Arc<Progress> {
        let found = self.last_mark(|mark| mark.modseq <= modseq);
        found.map_or_else(Arc::default, |mark| Arc::clone(&mark.progress))
    }

    /// The last mod-sequence up to which a client of any site knows all changes, if the log reaches back that far.
    pub fn known_with(&self, progress: &Progress) -> Option<ModSeq> {
        self.last_at(self.last_mark(|mark| progress.includes(&mark.progress))?.modseq)
    }

    /// `holds` must accept all marks before one that it accepts.
    fn last_mark(&self, holds: impl Fn(&Mark) -> bool) -> Option<&Mark> {
        let chunk = self.marks[..self.marks.partition_point(|chunk| holds(&chunk[0]))].last()?;
        chunk[..chunk.partition_point(holds)].last()
    }

    fn drop_old_rows(&mut self, now: ModSeq) {
        let time_ms = |modseq: ModSeq| Stamp::from_u64(modseq.0).unix_ms();
        while let Some(oldest) = self.chunks.first().and_then(|chunk| chunk.last()).map(|row| row.modseq)
            && (self.chunks.len() * CHUNK_ROWS > ROWS_MAX || time_ms(oldest) + KEPT_MS < time_ms(now))
        {
            self.begins = oldest;
            self.chunks.retain(|chunk| chunk.last().is_some_and(|row| row.modseq > oldest));
            if let Some(first) = self.chunks.first_mut() {
                Arc::make_mut(first).retain(|row| row.modseq > oldest);
            }
        }
    }

    /// Whether a log from a checkpoint has the invariants that lookups rely on.
    pub(crate) fn is_valid(&self) -> bool {
        self.chunks.iter().all(|chunk| !chunk.is_empty())
            && self.marks.iter().all(|chunk| !chunk.is_empty())
            && self.rows().is_sorted_by_key(|row| row.modseq)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(modseq: u64, effect: Effect) -> Row {
        Row { modseq: ModSeq(modseq), subject: Subject::Mailbox(MailboxId::from_bytes([1; 16])), effect }
    }

    #[test]
    fn a_full_log_drops_all_rows_of_a_mod_sequence_and_keeps_it_as_its_start() {
        let mut log = ChangeLog::starting_at(ModSeq(1));
        for number in 0..2 * ROWS_MAX as u64 {
            log.push(row(2 + number / 100, Effect::Touched));
        }

        assert!((ROWS_MAX / 2..=ROWS_MAX).contains(&log.rows().count()));
        assert_eq!(log.rows().filter(|row| row.modseq.0 == log.begins().0 + 1).count(), 100);
        assert_eq!(log.rows_after(log.begins()).unwrap().len(), log.rows().count());
        assert_eq!(log.rows_after(ModSeq(log.begins().0 - 1)), None);
    }

    #[test]
    fn a_client_of_another_site_resumes_before_the_first_operation_that_it_was_not_shown() {
        let site = model::ReplicaId::new(model::SiteId::new(1).unwrap(), 1);
        let mut version = VersionVector::default();
        let mut log = ChangeLog::starting_at(ModSeq(1));
        for seq in 1..=300 {
            version.advance(Dot::new(site, seq).unwrap(), 0);
            log.push(row(seq, Effect::Touched));
            log.mark(&version, if seq > 200 { Bodies::Pending } else { Bodies::Complete });
        }

        let resumed =
            [1, 128, 129, 200, 300].map(|modseq| log.known_with(&log.progress_at(ModSeq(modseq))).unwrap().0);
        assert_eq!(resumed, [1, 128, 129, 200, 200]);
        assert_eq!(log.known_with(&Progress::default()), None);
    }

    #[test]
    fn a_mod_sequence_between_two_rows_belongs_to_the_earlier_one() {
        let mut log = ChangeLog::starting_at(ModSeq(10));
        log.push(row(20, Effect::Removed));
        log.push(row(20, Effect::Added));
        log.push(row(30, Effect::Removed));

        let found = [9, 10, 19, 20, 29, 99].map(|modseq| log.last_at(ModSeq(modseq)).map(|found| found.0));
        assert_eq!(found, [None, Some(10), Some(10), Some(20), Some(20), Some(30)]);
        assert_eq!(log.rows_after(ModSeq(10)).unwrap(), [row(20, Effect::Touched), row(30, Effect::Removed)]);
    }
}

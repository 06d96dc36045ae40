//! The POP3 maildrop: INBOX as of login, and this session's deletion marks.
//!
//! Messages are numbered in UID order, unless a legacy server used another order. Deleted messages keep their
//! numbers (RFC 1939 §5).

use std::collections::BTreeSet;
use std::sync::Arc;

use account::snapshot::first_uids::FirstUids;
use account::snapshot::metadata::Metadata;
use account::{MailboxView, MessageView};
use model::{EntryId, MailboxId, Uid};

#[derive(Default)]
pub(super) struct Maildrop {
    /// `None` before login or if INBOX does not exist yet. The maildrop then appears empty.
    view: Option<Arc<MailboxView>>,
    /// Each message's rank in the view, if the POP3 order differs from UID order.
    ranks: Option<Vec<u32>>,
    pub(super) first_uids: Arc<FirstUids>,
    /// Bitmap of deleted messages in POP3 order. Empty until the first DELE.
    deleted: Vec<u64>,
    /// The numbers of the messages that get `\Seen` at QUIT.
    retrieved: BTreeSet<u32>,
    count_deleted: u32,
    octets: u64,
    octets_deleted: u64,
}

impl Maildrop {
    pub(super) fn new(view: Option<Arc<MailboxView>>, metadata: &Metadata) -> Self {
        let octets = view.iter().flat_map(|view| view.iter()).map(|message| message.wire_size).sum();
        let ranks = view.as_ref().and_then(|view| metadata.legacy.pop3_ranks(view));
        let first_uids = view.as_ref().map(|view| metadata.first_uids(view.id)).unwrap_or_default();
        Self { view, ranks, first_uids, octets, ..Self::default() }
    }

    pub(super) fn mailbox(&self) -> Option<MailboxId> {
        self.view.as_ref().map(|view| view.id)
    }

    pub(super) fn view(&self) -> Option<&Arc<MailboxView>> {
        self.view.as_ref()
    }

    /// The number of messages, including deleted ones.
    pub(super) fn len(&self) -> u32 {
        self.view.as_ref().map_or(0, |view| view.len())
    }

    /// The number and total size of the messages that are not deleted.
    pub(super) fn remaining(&self) -> (u32, u64) {
        (self.len() - self.count_deleted, self.octets - self.octets_deleted)
    }

    pub(super) fn is_deleted(&self, rank: u32) -> bool {
        let (word, bit) = bit_position(rank);
        self.deleted.get(word).is_some_and(|bits| bits & bit != 0)
    }

    /// Returns the message with this one-based number, or the text for `-ERR`.
    pub(super) fn message(&self, number: u32) -> Result<MessageView, &'static str> {
        let rank = number.checked_sub(1).ok_or(NO_SUCH_MESSAGE)?;
        let message = self.at(rank).ok_or(NO_SUCH_MESSAGE)?;
        if self.is_deleted(rank) { Err("Message is deleted") } else { Ok(message) }
    }

    /// Returns the message at this zero-based position in POP3 order.
    fn at(&self, place: u32) -> Option<MessageView> {
        let rank = self.ranks.as_ref().map_or(Some(&place), |ranks| ranks.get(place as usize))?;
        self.view.as_ref()?.get(*rank)
    }

    pub(super) fn delete(&mut self, number: u32) -> Result<(), &'static str> {
        let octets = self.message(number)?.wire_size;
        let (word, bit) = bit_position(number - 1);
        if self.deleted.len() <= word {
            let words = bit_position(self.len()).0 + 1;
            self.deleted.resize(words, 0);
        }
        if let Some(bits) = self.deleted.get_mut(word) {
            *bits |= bit;
            self.count_deleted += 1;
            self.octets_deleted += octets;
        }
        Ok(())
    }

    /// The numbers of the deleted messages, as inclusive ranges.
    pub(super) fn deleted_runs(&self) -> Vec<(u32, u32)> {
        let mut runs: Vec<(u32, u32)> = Vec::new();
        for number in (1..=self.len()).filter(|number| self.is_deleted(number - 1)) {
            match runs.last_mut() {
                Some((_, last)) if *last + 1 == number => *last = number,
                Some(_) | None => runs.push((number, number)),
            }
        }
        runs
    }

    pub(super) fn note_retrieved(&mut self, number: u32) {
        self.retrieved.insert(number);
    }

    /// The UIDs of the retrieved messages that are not deleted, in ascending order.
    pub(super) fn retrieved(&self) -> Vec<Uid> {
        let messages = self.retrieved.iter().filter_map(|number| self.message(*number).ok());
        let mut uids: Vec<Uid> = messages.map(|message| message.uid).collect();
        uids.sort_unstable();
        uids
    }

    pub(super) fn reset(&mut self) {
        self.retrieved.clear();
        self.deleted = Vec::new();
        self.count_deleted = 0;
        self.octets_deleted = 0;
    }

    /// The entries to expunge at QUIT.
    pub(super) fn deleted(&self) -> Vec<EntryId> {
        if self.count_deleted == 0 {
            return Vec::new();
        }
        let deleted = (0..self.len()).filter(|rank| self.is_deleted(*rank));
        deleted.filter_map(|rank| Some(self.at(rank)?.entry)).collect()
    }
}

const NO_SUCH_MESSAGE: &str = "No such message";

/// The word index and bit mask of a message in the bitmap.
fn bit_position(rank: u32) -> (usize, u64) {
    ((rank / u64::BITS) as usize, 1 << (rank % u64::BITS))
}

//! Records the progress of a Sieve delivery in the account's Sieve history, so that a retry neither repeats
//! nor skips a step.
//!
//! Invariants:
//! - A step has the same key when the MTA resends the message, and no other message has that key.
//! - A script's history entries are committed before any mail is sent, and other messages see them from then
//!   on. An interrupted delivery that is retried is not treated as a duplicate of itself.

use account::api::Append;
use account::snapshot::sieve_history::{SieveHistoryEntry, SieveHistoryKey};
use session::Envelope;
use sieve::{ExpiringKey, Store};

use crate::time;

/// How long a completed step stays recorded in case of a retry. MTAs retry for five days (RFC 5321 §4.5.4.1).
const DONE_S: i64 = 7 * 86_400;
/// The time within which an MTA that has missed the reply tries again.
const FIRST_RETRY_S: i64 = 3600;

/// Derives the history keys for the steps of one delivery.
#[derive(Clone)]
pub(super) struct StepKeys {
    content: String,
    delivery: String,
    recipient: String,
}

impl StepKeys {
    pub(super) fn of(append: &Append, envelope: &Envelope) -> Self {
        let content = append.messages.first().map(|message| message.body.received.to_string());
        let delivery = append.delivery.map(|key| key.0.to_string());
        Self {
            content: content.unwrap_or_default(),
            delivery: delivery.unwrap_or_default(),
            recipient: envelope.recipient.to_string(),
        }
    }

    fn step(&self, what: &str, place: &str) -> SieveHistoryKey {
        sieve::Key::of(&[what, &self.content, &self.delivery, &self.recipient, place]).0
    }

    /// The key of the whole delivery.
    pub(super) fn message(&self) -> SieveHistoryKey {
        self.step("message", "")
    }

    pub(super) fn stored(&self, store: &Store) -> SieveHistoryKey {
        self.step("store", store.mailbox.as_str())
    }

    pub(super) fn redirected(&self, to: &str) -> SieveHistoryKey {
        self.step("redirect", to)
    }

    /// The in-progress marker for `key`. It is stored while this delivery has created `key` but has not
    /// completed its actions.
    pub(super) fn in_progress(&self, key: SieveHistoryKey) -> SieveHistoryKey {
        let mut begun = self.step("begun", &format!("{:x}", u128::from_le_bytes(key)));
        // The first byte selects the history list. Using the same list makes the two writes atomic.
        begun[0] = key[0];
        begun
    }
}

/// The history entries that one evaluation adds.
#[derive(Default)]
pub(super) struct HistoryClaims(Vec<HistoryClaim>);

struct HistoryClaim {
    memory: SieveHistoryEntry,
    /// True if no other message had recorded this key.
    is_new: bool,
}

impl HistoryClaims {
    pub(super) fn add(&mut self, remembered: ExpiringKey, is_new: bool) {
        let seconds = i64::try_from(remembered.seconds).unwrap_or(i64::MAX);
        let memory =
            SieveHistoryEntry { key: remembered.key.0, until_s: time::unix_s().saturating_add(seconds) };
        self.0.push(HistoryClaim { memory, is_new });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn all(&self) -> Vec<SieveHistoryEntry> {
        self.0.iter().map(|claim| claim.memory).collect()
    }

    /// All entries, each new one followed by its in-progress marker. A full history evicts the oldest entry,
    /// so the marker must come second.
    pub(super) fn with_markers(&self, steps: &StepKeys) -> Vec<SieveHistoryEntry> {
        let new = |claim: &HistoryClaim| claim.is_new.then(|| done(steps.in_progress(claim.memory.key)));
        self.0.iter().flat_map(|claim| [Some(claim.memory), new(claim)]).flatten().collect()
    }

    /// Updates that remove the in-progress markers.
    pub(super) fn clear_markers(&self, steps: &StepKeys) -> Vec<SieveHistoryEntry> {
        self.new_keys().map(|key| forgotten(steps.in_progress(key))).collect()
    }

    /// Updates that remove the new entries and their markers after a failure, so that the next message is
    /// evaluated afresh.
    pub(super) fn roll_back(&self, steps: &StepKeys) -> Vec<SieveHistoryEntry> {
        self.new_keys().flat_map(|key| [forgotten(key), forgotten(steps.in_progress(key))]).collect()
    }

    fn new_keys(&self) -> impl Iterator<Item = SieveHistoryKey> {
        self.0.iter().filter(|claim| claim.is_new).map(|claim| claim.memory.key)
    }
}

pub(super) fn done(step: SieveHistoryKey) -> SieveHistoryEntry {
    SieveHistoryEntry { key: step, until_s: time::unix_s() + DONE_S }
}

/// Like [`done`], for a step that every message can have. It must not push other entries out of the history.
pub(super) fn done_recently(step: SieveHistoryKey) -> SieveHistoryEntry {
    SieveHistoryEntry { key: step, until_s: time::unix_s() + FIRST_RETRY_S }
}

pub(super) fn forgotten(key: SieveHistoryKey) -> SieveHistoryEntry {
    SieveHistoryEntry { key, until_s: 0 }
}

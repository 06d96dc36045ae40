//! What is remembered of a message on its way, so that nothing is done twice and nothing is left out.
//!
//! Invariants
//! - A step has the same name when the MTA sends the message again, and no other message has it.
//! - What a script has remembered is written down before anything is sent. Other messages know of it from then on; the message itself,
//!   should it come again because it was broken off, does not take itself for one that came before.

use account::door::Append;
use account::remembered::{Key, Memory};
use session::Envelope;
use sieve::{Remembered, Store};

use crate::time;

/// What was done of a message is not done again for so long, should the rest be tried again. MTAs try for five days
/// (RFC 5321 §4.5.4.1).
const DONE_S: i64 = 7 * 86_400;

/// Names what is done with one message.
#[derive(Clone)]
pub(super) struct Steps {
    content: String,
    delivery: String,
    recipient: String,
}

impl Steps {
    pub(super) fn of(append: &Append, envelope: &Envelope) -> Self {
        let content = append.messages.first().map(|message| message.body.received.to_string());
        let delivery = append.delivery.map(|key| key.0.to_string());
        Self {
            content: content.unwrap_or_default(),
            delivery: delivery.unwrap_or_default(),
            recipient: envelope.recipient.to_string(),
        }
    }

    fn step(&self, what: &str, place: &str) -> Key {
        sieve::Key::of(&[what, &self.content, &self.delivery, &self.recipient, place]).0
    }

    /// All of it.
    pub(super) fn message(&self) -> Key {
        self.step("message", "")
    }

    pub(super) fn stored(&self, store: &Store) -> Key {
        self.step("store", store.mailbox.as_str())
    }

    pub(super) fn sent_on(&self, to: &str) -> Key {
        self.step("redirect", to)
    }

    /// Remembered beside `key` as long as it is this message that had it remembered, and not all is done that was decided.
    pub(super) fn begun(&self, key: Key) -> Key {
        let mut begun = self.step("begun", &format!("{:x}", u128::from_le_bytes(key)));
        // The first octet says in which list it is kept (`account::remembered`): in one list both are written, or none.
        begun[0] = key[0];
        begun
    }
}

/// What a decision has remembered.
#[derive(Default)]
pub(super) struct Claims(Vec<Claim>);

struct Claim {
    memory: Memory,
    /// Nothing else had it remembered.
    is_new: bool,
}

impl Claims {
    pub(super) fn add(&mut self, remembered: Remembered, is_new: bool) {
        let seconds = i64::try_from(remembered.seconds).unwrap_or(i64::MAX);
        let memory = Memory { key: remembered.key.0, until_s: time::unix_s().saturating_add(seconds) };
        self.0.push(Claim { memory, is_new });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn all(&self) -> Vec<Memory> {
        self.0.iter().map(|claim| claim.memory).collect()
    }

    /// All, with the mark that this message is not done with. Of too many memories the oldest is forgotten: the mark comes second.
    pub(super) fn begun(&self, steps: &Steps) -> Vec<Memory> {
        let new = |claim: &Claim| claim.is_new.then(|| done(steps.begun(claim.memory.key)));
        self.0.iter().flat_map(|claim| [Some(claim.memory), new(claim)]).flatten().collect()
    }

    /// Takes the marks away.
    pub(super) fn over(&self, steps: &Steps) -> Vec<Memory> {
        self.new_keys().map(|key| forgotten(steps.begun(key))).collect()
    }

    /// Nothing came of it: another message decides anew.
    pub(super) fn given_up(&self, steps: &Steps) -> Vec<Memory> {
        self.new_keys().flat_map(|key| [forgotten(key), forgotten(steps.begun(key))]).collect()
    }

    fn new_keys(&self) -> impl Iterator<Item = Key> {
        self.0.iter().filter(|claim| claim.is_new).map(|claim| claim.memory.key)
    }
}

pub(super) fn done(step: Key) -> Memory {
    Memory { key: step, until_s: time::unix_s() + DONE_S }
}

pub(super) fn forgotten(key: Key) -> Memory {
    Memory { key, until_s: 0 }
}

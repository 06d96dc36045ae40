//! The simulated network between processes and the coordination service. It drops, delays and reorders
//! messages, and supports one-way partitions.
//!
//! Invariants:
//! - A message arrives at most once.
//! - Proposals from one process arrive in order, if they arrive, as `locking::client` guarantees. All other
//!   messages can be reordered.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use locking::Record;
use rand::RngExt;
use rand::rngs::StdRng;

/// Latency on a healthy network.
const QUICK_US: std::ops::Range<u64> = 100..3_000;
const SLOW_US: std::ops::Range<u64> = 3_000..4_000_000;

#[derive(Clone, Debug)]
pub enum Message {
    /// A lease renewal. `sent` is measured on the sender's clock.
    Renew {
        process: u64,
        sent: Duration,
    },
    Renewed {
        process: u64,
        sent: Duration,
        is_live: bool,
    },
    /// A proposal whose sender has timed out.
    Proposal {
        process: u64,
        proposal: Proposal,
    },
}

#[derive(Clone, Debug)]
pub enum Proposal {
    Witness(Record),
    /// Transfers the bucket to its drain target.
    HandOver(model::Epoch),
}

/// Direction of a message: `Out` from a process to the service, or `Back`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NetDirection {
    Out,
    Back,
}

#[derive(Default)]
pub struct Network {
    /// Percentage of messages that are lost.
    pub lossy: u32,
    /// Percentage of messages that are slow.
    pub slow: u32,
    cuts: BTreeSet<(u64, NetDirection)>,
    /// Messages in flight, ordered by arrival time and then by send order.
    in_flight: BTreeMap<(u64, u64), Message>,
    sent: u64,
}

impl Network {
    pub fn cut(&mut self, process: u64, direction: NetDirection) {
        self.cuts.insert((process, direction));
    }

    pub fn reconnect(&mut self, process: u64) {
        self.cuts.retain(|(cut, _)| *cut != process);
    }

    pub fn heal(&mut self) {
        (self.lossy, self.slow) = (0, 0);
        self.cuts.clear();
    }

    /// Draws the latency of a message. Returns `None` if the message is lost.
    pub fn delay(&self, rng: &mut StdRng, process: u64, direction: NetDirection) -> Option<u64> {
        let is_lost = self.lossy > 0 && rng.random_ratio(self.lossy.min(100), 100);
        if is_lost || self.cuts.contains(&(process, direction)) {
            return None;
        }
        let is_slow = self.slow > 0 && rng.random_ratio(self.slow.min(100), 100);
        Some(rng.random_range(if is_slow { SLOW_US } else { QUICK_US }))
    }

    pub fn send(&mut self, at_us: u64, message: Message) {
        self.sent += 1;
        self.in_flight.insert((at_us, self.sent), message);
    }

    pub fn next_at(&self) -> Option<u64> {
        self.in_flight.first_key_value().map(|((at_us, _), _)| *at_us)
    }

    /// The next message that has arrived by now.
    pub fn arrived(&mut self, now_us: u64) -> Option<Message> {
        let first = self.in_flight.first_entry().filter(|entry| entry.key().0 <= now_us)?;
        Some(first.remove())
    }

    /// Removes and returns the process's proposals that are still in flight. A later proposal is about to be
    /// applied, so to keep the order these must be applied first or dropped.
    pub fn overtaken(&mut self, process: u64) -> Vec<Proposal> {
        let is_it =
            |message: &Message| matches!(message, Message::Proposal { process: by, .. } if *by == process);
        let mut keys: Vec<_> =
            self.in_flight.iter().filter(|(_, message)| is_it(message)).map(|(key, _)| *key).collect();
        keys.sort_by_key(|(_, sent)| *sent);
        let proposals = keys.iter().filter_map(|key| self.in_flight.remove(key));
        proposals
            .filter_map(
                |message| {
                    if let Message::Proposal { proposal, .. } = message { Some(proposal) } else { None }
                },
            )
            .collect()
    }
}

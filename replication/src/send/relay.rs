//! Delays the relaying of a third site's operations, because the peer normally receives them from their
//! origin.
//!
//! Invariants:
//! - A peer that is in contact with the origin is not sent a second copy of its messages while they keep
//!   arriving directly.
//! - If they stop arriving, relaying starts once the backoff exceeds [`LAST_WAIT`]. Everything that is missing
//!   is then sent without further delay.

use std::time::Duration;

use account::api::replication::OutgoingRecord;
use model::{ReplicaId, VersionVector};

const FIRST_WAIT: Duration = Duration::from_millis(25);
/// The last and longest wait before relaying starts. Each wait is twice the previous one.
const LAST_WAIT: Duration = Duration::from_millis(800);

/// The relay backoff of one stream.
pub(crate) struct RelayBackoff {
    /// The origin being waited for, and the peer's sequence number for it at the last check.
    waiting_for: Option<(ReplicaId, u64)>,
    next: Duration,
}

impl Default for RelayBackoff {
    fn default() -> Self {
        Self { waiting_for: None, next: FIRST_WAIT }
    }
}

impl RelayBackoff {
    /// Resets the backoff once the peer has caught up.
    pub(crate) fn reset(&mut self) {
        *self = Self::default();
    }

    /// Truncates `records` at the first message that the peer should receive from its origin.
    pub(crate) fn hold_back(
        &mut self,
        records: &mut Vec<OutgoingRecord>,
        seen_there: &VersionVector,
        hears: impl Fn(ReplicaId) -> bool,
    ) {
        // Operations without a body are cheap, so they are not held back.
        let comes = |outgoing: &OutgoingRecord| outgoing.bytes.is_some() && hears(outgoing.record.dot.rid());
        let Some(first) = records.iter().position(comes) else { return };
        if self.next > LAST_WAIT {
            return;
        }

        if first == 0 {
            let replica = records[0].record.dot.rid();
            let waiting_for = Some((replica, seen_there.seq(replica)));
            if self.waiting_for != waiting_for {
                *self = Self { waiting_for, next: FIRST_WAIT };
            }
        }
        records.truncate(first);
    }

    /// The delay before the peer is asked for its version again.
    pub(crate) fn wait(&mut self) -> Duration {
        let wait = self.next;
        self.next *= 2;
        wait
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use account::api::replication::BodyRef;
    use model::{Dot, EntryId, MailboxId, ModSeq, Op, Record, SiteId, Stamp};

    use super::*;

    fn replica(site: u8) -> ReplicaId {
        ReplicaId::new(SiteId::new(site).unwrap(), 1)
    }

    /// An operation from `site`, with or without a message body.
    fn done(site: u8, seq: u64, has_bytes: bool) -> OutgoingRecord {
        let dot = Dot::new(replica(site), seq).unwrap();
        let (entry, mailbox) = (EntryId::from_bytes([1; 16]), MailboxId::from_bytes([2; 16]));
        let op = Op::Filled { entries: Vec::new() };
        let record = Record { dot, stamp: Stamp::ZERO, modseq: ModSeq(0), op, kept: None };
        let held = BodyRef { entry, mailbox, base: Arc::from("x"), size: 1 };
        OutgoingRecord { record, bytes: has_bytes.then_some(held) }
    }

    fn sendable(relaying: &mut RelayBackoff, records: &[OutgoingRecord], seen: &VersionVector) -> usize {
        let mut records = records.to_vec();
        relaying.hold_back(&mut records, seen, |did| did == replica(1));
        records.len()
    }

    #[test]
    fn messages_are_relayed_only_if_they_do_not_arrive_from_their_origin() {
        let (mut relaying, mut seen) = (RelayBackoff::default(), VersionVector::default());
        let records =
            [done(0, 1, true), done(2, 1, true), done(1, 1, false), done(1, 2, true), done(0, 2, true)];
        assert_eq!(sendable(&mut relaying, &records, &seen), 3, "what comes before it goes at once");
        let records = &records[3..];
        let wait = |relaying: &mut RelayBackoff, seen: &_| {
            let mut waited = Duration::ZERO;
            while sendable(relaying, records, seen) == 0 {
                waited += relaying.wait();
            }
            waited
        };
        assert!(relaying.wait() < LAST_WAIT);
        seen.advance(Dot::new(replica(1), 1).unwrap(), 0);
        let waited = wait(&mut relaying, &seen);
        assert!(waited >= LAST_WAIT && waited < 2 * LAST_WAIT, "{waited:?}");
        assert_eq!(sendable(&mut relaying, records, &seen), 2, "and the rest goes with it");
        relaying.reset();
        assert_eq!(sendable(&mut relaying, records, &seen), 0);
    }
}

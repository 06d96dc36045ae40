//! Semi-synchronous replication: delays the acknowledgement of a new message until a peer site has it.
//!
//! Invariants:
//! - A waiter is woken only after the peer has reported that it committed both the operation and the message
//!   body.
//! - For an account without waiters, only the latest receipt of its stream is kept.

use std::collections::HashMap;

use account::owner::replica::inbound::PENDING_BODIES_MAX;
use model::{Dot, EntryId, VersionVector};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::host::GenerationId;

/// One peer's acknowledgements and the requests that wait for them.
#[derive(Default)]
pub(crate) struct PeerAcks(Mutex<State>);

#[derive(Default)]
struct State {
    acked: HashMap<GenerationId, AckedState>,
    waiting: Vec<AckWaiter>,
}

/// A peer's state of an account, as reported in a receipt.
#[derive(Clone, Debug, Default)]
pub(crate) struct AckedState {
    pub(crate) seen: VersionVector,
    /// Messages whose bodies the peer lacks. The list is complete only if it is shorter than [`PENDING_BODIES_MAX`].
    pub(crate) pending_bodies: Vec<EntryId>,
    /// Messages that have a waiter and whose bodies the peer has.
    pub(crate) whole: Vec<EntryId>,
}

impl AckedState {
    /// Whether the peer may lack the body of a message whose operation it has.
    pub(crate) fn may_lack(&self, entry: &EntryId) -> bool {
        let names_all = self.pending_bodies.len() < PENDING_BODIES_MAX;
        !self.whole.contains(entry) && (!names_all || self.pending_bodies.contains(entry))
    }

    fn covers(&self, waiting: &AckWaiter) -> bool {
        self.seen.covers(waiting.until) && !waiting.entries.iter().any(|entry| self.may_lack(entry))
    }
}

struct AckWaiter {
    account: GenerationId,
    until: Dot,
    entries: Vec<EntryId>,
    done: oneshot::Sender<()>,
}

impl PeerAcks {
    /// Records the peer's committed state and wakes the waiters that it satisfies.
    pub(crate) fn record(&self, account: GenerationId, has: &AckedState) {
        let mut state = self.0.lock();
        state.acked.insert(account, has.clone());
        let covered = |one: &mut AckWaiter| one.account == account && has.covers(one);
        for AckWaiter { done, .. } in state.waiting.extract_if(.., covered) {
            // The waiter may have timed out.
            let _ = done.send(());
        }
    }

    /// Drops the account's latest receipt when its stream ends.
    pub(crate) fn forget(&self, account: GenerationId) {
        self.0.lock().acked.remove(&account);
    }

    /// The account's messages that have a waiter.
    pub(crate) fn waiting_entries(&self, account: GenerationId) -> Vec<EntryId> {
        let state = self.0.lock();
        let waiting = state.waiting.iter().filter(|one| one.account == account && !one.done.is_closed());
        waiting.flat_map(|one| one.entries.iter().copied()).collect()
    }

    /// Waits until the peer has all operations up to `until` and the bodies of `entries`.
    pub(crate) async fn wait_for(&self, account: GenerationId, until: Dot, entries: Vec<EntryId>) {
        let (done, confirmed) = oneshot::channel();
        {
            let mut state = self.0.lock();
            let waiting = AckWaiter { account, until, entries, done };
            if state.acked.get(&account).is_some_and(|has| has.covers(&waiting)) {
                return;
            }
            state.waiting.retain(|one| !one.done.is_closed());
            state.waiting.push(waiting);
        }
        // The sender stays in the list until it is used, so this cannot fail.
        let _ = confirmed.await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use model::{ReplicaId, SiteId};

    use super::*;

    /// A replica's first three operations, and a function that builds the state of a peer with the first
    /// `count` of them.
    fn operations() -> ([Dot; 3], impl Fn(usize) -> AckedState) {
        let replica = ReplicaId::new(SiteId::new(0).unwrap(), 1);
        let dots = [1, 2, 3].map(|seq| Dot::new(replica, seq).unwrap());
        let has = move |count| {
            let mut seen = VersionVector::default();
            dots.iter().take(count).for_each(|dot| _ = seen.advance(*dot, 0));
            AckedState { seen, ..AckedState::default() }
        };
        (dots, has)
    }

    #[tokio::test]
    async fn a_waiter_wakes_when_the_peer_acknowledges_its_operation() {
        let (one, other) = (GenerationId::from_bytes([1; 16]), GenerationId::from_bytes([2; 16]));
        let (dots, has) = operations();
        let confirmed = PeerAcks::default();
        confirmed.record(one, &has(1));
        confirmed.wait_for(one, dots[0], Vec::new()).await;
        let mut waits = std::pin::pin!(confirmed.wait_for(one, dots[2], Vec::new()));
        assert_eq!(waits.as_mut().now_or_never(), None);
        confirmed.record(other, &has(3));
        confirmed.record(one, &has(1));
        assert_eq!(waits.as_mut().now_or_never(), None, "it has less, or it is another account");
        confirmed.record(one, &has(3));
        waits.await;
        assert!(confirmed.0.lock().waiting.is_empty());
    }

    #[tokio::test]
    async fn a_message_is_unconfirmed_until_the_peer_has_its_body() {
        let account = GenerationId::from_bytes([1; 16]);
        let entry = |number: usize| EntryId::from_bytes((number as u128).to_be_bytes());
        let (dots, has) = operations();
        let confirmed = PeerAcks::default();
        let mut waits = std::pin::pin!(confirmed.wait_for(account, dots[0], vec![entry(7)]));
        assert_eq!(waits.as_mut().now_or_never(), None);
        assert_eq!(confirmed.waiting_entries(account), [entry(7)]);
        confirmed.record(account, &AckedState { pending_bodies: vec![entry(7)], ..has(1) });
        assert_eq!(waits.as_mut().now_or_never(), None);
        // The list is full, so the peer may lack other bodies too.
        let much: Vec<_> = (100..100 + PENDING_BODIES_MAX).map(entry).collect();
        confirmed.record(account, &AckedState { pending_bodies: much.clone(), ..has(1) });
        assert_eq!(waits.as_mut().now_or_never(), None);
        confirmed.record(account, &AckedState { pending_bodies: much, whole: vec![entry(7)], ..has(1) });
        waits.await;
        confirmed.record(account, &AckedState { pending_bodies: vec![entry(8)], ..has(1) });
        confirmed.wait_for(account, dots[0], vec![entry(7)]).await;
    }
}

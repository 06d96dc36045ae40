//! Renews the lease: at intervals, and sooner while reads need it (L-LE5). Replaces a session that is lost.
//!
//! The leader expires a node that seems to have crashed long before its lease ends. A read therefore needs a recent
//! renewal. An idle node makes no extra ones, so its first read waits for a round trip.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::{Inner, Locking, open_session};
use crate::clock::boottime;
use crate::command::SessionId;
use crate::lease::Lease;

#[derive(Default)]
pub(super) struct RenewalSignals {
    is_wanted: Arc<Notify>,
    /// Signals each renewal, and each new session.
    done: watch::Sender<()>,
    lost_sessions: AtomicU64,
}

impl Locking {
    /// Whether a read that begins now needs no [confirmation](Self::confirm_read).
    pub fn is_read_confirmed(&self) -> bool {
        // A node without peers is never a suspect.
        if self.0.lease_tracker.is_none() {
            return true;
        }

        let lease = self.0.lease();
        let now = boottime();
        if lease.is_stale_soon(now) {
            self.0.renewals.is_wanted.notify_one();
        }
        lease.vouches_for(now) || !lease.may_read(now)
    }

    /// Waits until [`Self::may_read`] and [`Self::held`] can be trusted for a read that begins now. That is so after a
    /// renewal, and once the lease has ended.
    pub async fn confirm_read(&self) {
        let began = boottime();
        if self.is_read_confirmed() {
            return;
        }

        let mut done = self.0.renewals.done.subscribe();
        loop {
            let lease = self.0.lease();
            if lease.vouches_for(began) || !lease.may_read(boottime()) {
                return;
            }
            self.0.renewals.is_wanted.notify_one();
            let _ = timeout(lease.remaining(boottime()), done.changed()).await;
        }
    }

    /// How often this node has lost its session, and opened another.
    pub fn lost_sessions(&self) -> u64 {
        self.0.renewals.lost_sessions.load(Ordering::Relaxed)
    }
}

impl Inner {
    fn lease(&self) -> Lease {
        self.session_lease.lock().lease
    }

    /// A renewal succeeds if a quorum confirms the leader and the session is live in the committed state.
    async fn renew_once(&self) {
        if self.is_unreachable.load(Ordering::Relaxed) {
            return;
        }

        let sent = boottime();
        let session = self.session_lease.lock().session;
        self.renewal_pending_since.set(self.renewal_pending_since.at().or(Some(sent)));

        // This attempt times out when the next one is due.
        let acknowledged = match self.voter.renew(session, self.length.renew_every()).await {
            Ok(live) => {
                self.renewal_pending_since.set(None);
                live
            }
            Err(error) => {
                tracing::warn!(%error, "the lease was not renewed");
                if self.lease().may_read(boottime()) {
                    return;
                }
                false
            }
        };
        if acknowledged && self.session_lease.lock().lease.renewed(sent, boottime()) {
            return self.renewals.done.send_replace(());
        }

        if self.replace_session(session).await {
            tracing::error!(%session, "the session expired; its buckets are released");
            self.renewals.lost_sessions.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Opens a new session, unless `old` has been replaced already. Returns whether it did. A lost session is never
    /// resumed, and its buckets must be granted again under higher epochs (L-LE2, L-LE3).
    pub(super) async fn replace_session(&self, old: SessionId) -> bool {
        let mut requests = self.requests.lock().await;
        if self.session_lease.lock().session != old {
            return false;
        }

        let session_lease = match open_session(&self.voter, &mut requests, self.node, self.length).await {
            Ok(session_lease) => session_lease,
            Err(error) => {
                tracing::error!(%error, "cannot open a new session");
                return false;
            }
        };

        // Reset the holdings before installing the new lease, so that no old epoch is used under it.
        self.holdings.reset(session_lease.session);
        for shard in &self.shards {
            shard.refresh_holdings(&self.holdings);
        }

        *self.session_lease.lock() = session_lease;
        self.renewal_pending_since.set(None);
        self.sessions.send_replace(session_lease.session);
        self.renewals.done.send_replace(());
        true
    }
}

/// Renews the lease until the service is dropped.
pub(super) async fn run(inner: Weak<Inner>) {
    let Some((every, is_wanted)) =
        inner.upgrade().map(|inner| (inner.length.renew_every(), Arc::clone(&inner.renewals.is_wanted)))
    else {
        return;
    };

    let mut next = Instant::now() + every;
    loop {
        let is_due = timeout_at(next, is_wanted.notified()).await.is_err();
        let Some(inner) = inner.upgrade() else { return };
        // Reads go on asking during a renewal. After the lease, they do not wait for one.
        let lease = inner.lease();
        if is_due || (lease.is_stale_soon(boottime()) && lease.may_read(boottime())) {
            // Schedule before renewing, because a failed attempt takes the whole interval.
            next = Instant::now() + every;
            inner.renew_once().await;
        }
    }
}

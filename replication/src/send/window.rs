//! Limits the streams that are connected to a peer site, because each costs memory and work at both sites.
//!
//! Invariants:
//! - A stream connects only with a [`Place`], or while a client waits for it.
//! - Accounts with new changes never wait behind a backlog, because each lane has its own places.
//! - A stream that has caught up leaves its lane. It stays connected only if it gets one of the standing places.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub(crate) const BACKLOG_MAX: usize = 64;
const LIVE_MAX: usize = 64;
/// Streams that stay connected for the account's next change.
const STANDING_MAX: usize = 512;

/// Why an account's stream is wanted. The most urgent comes last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Changes from an outage, retries, and checks of accounts that nobody uses.
    #[default]
    Backlog,
    /// A change that was made while the peer was up, or that the peer has asked for.
    Live,
    /// A client is waiting. The limits on connections bound these streams.
    Awaited,
}

pub(crate) struct StreamWindow {
    backlog: Arc<Semaphore>,
    live: Arc<Semaphore>,
    standing: Arc<Semaphore>,
    backlog_waiting: AtomicUsize,
}

/// A connected stream's place in the window.
pub(crate) enum Place {
    InLane { lane: Lane, _permit: Option<OwnedSemaphorePermit> },
    Standing { _permit: OwnedSemaphorePermit },
}

impl Default for StreamWindow {
    fn default() -> Self {
        Self {
            backlog: Arc::new(Semaphore::new(BACKLOG_MAX)),
            live: Arc::new(Semaphore::new(LIVE_MAX)),
            standing: Arc::new(Semaphore::new(STANDING_MAX)),
            backlog_waiting: AtomicUsize::new(0),
        }
    }
}

impl StreamWindow {
    /// Waits for a place. The streams of a lane get theirs in the order of arrival.
    pub(crate) async fn enter(&self, lane: Lane) -> Place {
        // The semaphores are never closed.
        let permit = match lane {
            Lane::Backlog => {
                let _waiting = Waiting::begin(&self.backlog_waiting);
                Arc::clone(&self.backlog).acquire_owned().await.ok()
            }
            Lane::Live => Arc::clone(&self.live).acquire_owned().await.ok(),
            Lane::Awaited => None,
        };
        Place::InLane { lane, _permit: permit }
    }

    /// Exchanges a place in a lane for a standing one. Returns false if none is free.
    pub(crate) fn try_stand(&self, place: &mut Place) -> bool {
        let Place::InLane { lane, .. } = place else { return true };
        // An account from the backlog may have no next change, so most standing places are left to the others.
        let taken = STANDING_MAX - self.standing.available_permits();
        if *lane == Lane::Backlog && taken >= BACKLOG_MAX {
            return false;
        }

        let Ok(permit) = Arc::clone(&self.standing).try_acquire_owned() else { return false };
        *place = Place::Standing { _permit: permit };
        true
    }

    /// Whether enough accounts are waiting to keep the backlog's places in use.
    pub(crate) fn is_backlog_full(&self) -> bool {
        self.backlog_waiting.load(Ordering::Relaxed) >= BACKLOG_MAX
    }
}

/// Counts one waiter for as long as it lives.
struct Waiting<'a>(&'a AtomicUsize);

impl<'a> Waiting<'a> {
    fn begin(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn fill(window: &StreamWindow, lane: Lane) -> Vec<Place> {
        std::iter::from_fn(|| window.enter(lane).now_or_never()).take(1000).collect()
    }

    #[test]
    fn a_full_backlog_delays_neither_new_changes_nor_clients() {
        let window = StreamWindow::default();
        let mut places = [Lane::Backlog, Lane::Live, Lane::Awaited].map(|lane| fill(&window, lane));
        assert_eq!(places.each_ref().map(Vec::len), [BACKLOG_MAX, LIVE_MAX, 1000]);

        places[0].pop();
        assert_eq!(fill(&window, Lane::Backlog).len(), 1);
    }

    #[test]
    fn a_backlog_takes_few_of_the_standing_places() {
        let window = StreamWindow::default();
        let stand = |lane| {
            let next = || {
                let mut place = window.enter(lane).now_or_never()?;
                window.try_stand(&mut place).then_some(place)
            };
            std::iter::from_fn(next).take(1000).collect::<Vec<_>>()
        };

        let places = [Lane::Backlog, Lane::Live].map(stand);
        assert_eq!(places.each_ref().map(Vec::len), [BACKLOG_MAX, STANDING_MAX - BACKLOG_MAX]);
    }
}

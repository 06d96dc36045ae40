//! Decides which login gets the next processor for its password hash.
//!
//! Invariants:
//! - Under a backlog the newest login goes first, because its client is the most likely to be still waiting. Otherwise
//!   they go in the order of arrival.
//! - A full queue refuses its oldest login.
//! - A login whose future is dropped leaves the queue, and costs no hash.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use crate::passdb::Unavailable;

/// This many waiting logins are a backlog.
const BACKLOG_MIN: usize = 8;

pub(super) struct HashQueue {
    running_max: usize,
    /// Includes the running ones.
    logins_max: usize,
    state: Mutex<QueueState>,
    has_backlog: watch::Sender<bool>,
}

#[derive(Default)]
struct QueueState {
    running: usize,
    arrivals: u64,
    /// By the order of arrival.
    waiting: BTreeMap<u64, (Instant, oneshot::Sender<HashTurn>)>,
}

#[derive(Clone, Copy, Debug)]
pub struct HashQueueStatus {
    pub waiting: usize,
    pub running: usize,
    pub longest_wait: Duration,
}

/// The right to compute one hash. Dropping it passes it on.
pub(super) struct HashTurn(Option<Arc<HashQueue>>);

/// Takes a login out of the queue when its future is dropped.
struct Waiting<'a> {
    queue: &'a HashQueue,
    number: u64,
}

impl HashQueue {
    pub(super) fn new(running_max: usize, logins_max: usize) -> Arc<Self> {
        Arc::new(Self {
            running_max,
            logins_max,
            state: Mutex::default(),
            has_backlog: watch::Sender::new(false),
        })
    }

    pub(super) async fn take_turn(self: &Arc<Self>, now: Instant) -> Result<HashTurn, Unavailable> {
        let (sender, turn) = oneshot::channel();
        let _waiting = {
            let mut state = self.state.lock();
            if state.running < self.running_max {
                state.running += 1;
                return Ok(HashTurn(Some(Arc::clone(self))));
            }

            state.arrivals += 1;
            let number = state.arrivals;
            state.waiting.insert(number, (now, sender));
            if state.running + state.waiting.len() > self.logins_max {
                state.waiting.pop_first();
            }
            self.publish(&state);
            Waiting { queue: self, number }
        };
        turn.await.map_err(|_| Unavailable("too many logins at once".to_owned()))
    }

    pub(super) async fn wait_for_backlog(&self) {
        // This cannot fail, because `self` holds the sender.
        let _ = self.has_backlog.subscribe().wait_for(|has_backlog| *has_backlog).await;
    }

    pub(super) fn status(&self, now: Instant) -> HashQueueStatus {
        let state = self.state.lock();
        let oldest = state.waiting.first_key_value().map_or(now, |(_, (since, _))| *since);
        HashQueueStatus {
            waiting: state.waiting.len(),
            running: state.running,
            longest_wait: now.saturating_duration_since(oldest),
        }
    }

    fn publish(&self, state: &QueueState) {
        let has_backlog = state.waiting.len() >= BACKLOG_MIN;
        self.has_backlog.send_if_modified(|had| std::mem::replace(had, has_backlog) != has_backlog);
    }

    /// Takes the next login out of the queue. Without one, the turn ends.
    fn next_login(&self) -> Option<oneshot::Sender<HashTurn>> {
        let mut state = self.state.lock();
        let next = if state.waiting.len() >= BACKLOG_MIN {
            state.waiting.pop_last()
        } else {
            state.waiting.pop_first()
        };
        if next.is_none() {
            state.running -= 1;
        }

        self.publish(&state);
        next.map(|(_, (_, sender))| sender)
    }
}

impl Drop for HashTurn {
    fn drop(&mut self) {
        let Some(queue) = self.0.take() else { return };
        while let Some(login) = queue.next_login() {
            let Err(mut unused) = login.send(Self(Some(Arc::clone(&queue)))) else { return };
            // That login has just left. This loop passes its turn on.
            unused.0 = None;
        }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut state = self.queue.state.lock();
        state.waiting.remove(&self.number);
        self.queue.publish(&state);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use futures::future::BoxFuture;

    use super::*;
    use crate::authenticator::tests::start;

    type Login<'a> = BoxFuture<'a, Result<HashTurn, Unavailable>>;

    /// Takes the only turn, and queues `count` logins behind it.
    fn queue_up(queue: &Arc<HashQueue>, count: usize) -> (HashTurn, Vec<Login<'_>>) {
        let turn = queue.take_turn(start()).now_or_never().unwrap().unwrap();
        let mut logins: Vec<_> = (0..count).map(|_| queue.take_turn(start()).boxed()).collect();
        for login in &mut logins {
            assert!(login.now_or_never().is_none());
        }
        (turn, logins)
    }

    fn first_finished(logins: &mut [Login<'_>]) -> Option<(usize, bool)> {
        logins.iter_mut().enumerate().find_map(|(place, login)| Some((place, login.now_or_never()?.is_ok())))
    }

    #[test]
    fn the_newest_login_goes_first_only_under_a_backlog() {
        for (count, first) in [(BACKLOG_MIN - 1, 0), (BACKLOG_MIN, BACKLOG_MIN - 1)] {
            let queue = HashQueue::new(1, 100);
            let (turn, mut logins) = queue_up(&queue, count);
            assert_eq!(queue.wait_for_backlog().now_or_never().is_some(), first > 0);

            drop(turn);
            assert_eq!(first_finished(&mut logins), Some((first, true)));
        }
    }

    #[test]
    fn a_full_queue_refuses_its_oldest_login() {
        let queue = HashQueue::new(1, 4);
        let (_turn, mut logins) = queue_up(&queue, 4);
        assert_eq!(first_finished(&mut logins), Some((0, false)));
    }

    #[test]
    fn logins_that_have_left_take_no_turn_and_lose_none() {
        let queue = HashQueue::new(1, 100);
        let (turn, mut logins) = queue_up(&queue, 20);
        logins.truncate(2);
        assert_eq!(queue.status(start()).waiting, 2);

        drop(turn);
        drop(logins);
        assert_eq!(queue.status(start()).running, 0);
    }
}

//! Budgets that keep one user from taking the node: for searches, for memory and for read bandwidth.
//!
//! Invariants:
//! - A user over budget waits, and holds no thread meanwhile.
//! - A session takes a search slot before memory, and frees its memory before it waits. Sessions therefore
//!   cannot block each other for ever.
//! - The limits on rate and processors apply only while another user is active, so an otherwise idle node runs at full speed.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use model::AccountId;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::time;

/// A user counts as active for this long after a command or a delivery.
const ACTIVE_FOR: Duration = Duration::from_secs(2);
/// A user may be this far ahead of the read rate.
const BURST: Duration = Duration::from_secs(1);
/// One user's concurrent reads, not counting searches. The other threads stay free for other users.
const READS_MAX: usize = 4;

pub struct Shares {
    searches: usize,
    memory_kib: u32,
    bytes_per_second: u64,
    processors: usize,
    waits: Counter,
    users: Mutex<HashMap<String, Weak<UserBudget>>>,
    /// The last two distinct accounts that were active, the later one first.
    active: Mutex<[Option<(AccountId, Instant)>; 2]>,
}

struct UserBudget {
    searches: Arc<Semaphore>,
    memory_kib: Arc<Semaphore>,
    reads: Arc<Semaphore>,
    /// While another user is active, body searches take turns, one batch at a time.
    scan: Arc<Semaphore>,
    /// A Sieve script's regular expressions can take as much memory as all reads, so uploads take turns.
    compiler: Arc<Semaphore>,
    /// The time at which the bytes read so far are within the rate.
    paid_until: Mutex<Instant>,
}

/// An estimate of what one read needs.
#[derive(Clone, Copy)]
pub struct ReadCost {
    pub is_search: bool,
    pub memory_bytes: u64,
    pub volume_bytes: u64,
}

/// The part of a user's budget that one session holds.
pub struct SessionShare {
    shares: Arc<Shares>,
    account: AccountId,
    budget: Arc<UserBudget>,
    search: Mutex<Option<OwnedSemaphorePermit>>,
    memory: Mutex<Option<OwnedSemaphorePermit>>,
}

impl Shares {
    pub fn new(limits: &config::Limits, waits: Counter) -> Arc<Self> {
        Arc::new(Self {
            searches: limits.user_searches as usize,
            memory_kib: (limits.user_memory.0 >> 10) as u32,
            bytes_per_second: limits.user_read_rate.0,
            processors: std::thread::available_parallelism().map_or(1, usize::from),
            waits,
            users: Mutex::default(),
            active: Mutex::default(),
        })
    }

    /// `user` pays for the session, also if the account belongs to another user.
    pub fn join(self: &Arc<Self>, user: &str, account: AccountId) -> Arc<SessionShare> {
        let mut users = self.users.lock();
        let budget = users.get(user).and_then(Weak::upgrade).unwrap_or_else(|| {
            if users.len() == users.capacity() {
                users.retain(|_, budget| budget.strong_count() > 0);
                let live = users.len();
                users.reserve(live);
            }

            let [searches, memory_kib, reads, scan] = [self.searches, self.memory_kib as usize, READS_MAX, 1]
                .map(|count| Arc::new(Semaphore::new(count)));
            let budget = Arc::new(UserBudget {
                searches,
                memory_kib,
                reads,
                scan,
                compiler: Arc::new(Semaphore::new(1)),
                paid_until: Mutex::new(time::now()),
            });
            users.insert(user.to_owned(), Arc::downgrade(&budget));
            budget
        });

        Arc::new(SessionShare {
            shares: Arc::clone(self),
            account,
            budget,
            search: Mutex::default(),
            memory: Mutex::default(),
        })
    }

    pub fn note_activity(&self, account: AccountId) {
        let mut active = self.active.lock();
        if let Some(previous) =
            active[0].replace((account, time::now())).filter(|(other, _)| *other != account)
        {
            active[1] = Some(previous);
        }
    }

    /// Whether an account other than this one is active.
    pub fn is_contended(&self, account: AccountId) -> bool {
        self.active.lock().iter().flatten().any(|(other, at)| *other != account && at.elapsed() < ACTIVE_FOR)
    }

    async fn take(&self, from: &Arc<Semaphore>, count: u32) -> Option<OwnedSemaphorePermit> {
        self.waits.inc_by((from.available_permits() < count as usize).into());
        Arc::clone(from).acquire_many_owned(count).await.ok()
    }
}

impl SessionShare {
    /// Waits for the budget, then runs the read. Its memory stays reserved until the session's next read, because
    /// the result may be waiting for a slow client.
    pub async fn run<T>(&self, cost: ReadCost, read: impl Future<Output = T>) -> T {
        let shares = &self.shares;
        let budget = &self.budget;
        shares.note_activity(self.account);
        *self.memory.lock() = None;

        let mut search = self.search.lock().take();
        if !cost.is_search {
            search = None;
        } else if search.is_none() {
            search = shares.take(&budget.searches, 1).await;
        }

        if cost.volume_bytes > 0 && shares.bytes_per_second > 0 && shares.is_contended(self.account) {
            let wait = budget.charge(
                Duration::from_secs_f64(cost.volume_bytes as f64 / shares.bytes_per_second as f64),
                time::now(),
            );
            if !wait.is_zero() {
                shares.waits.inc();
                tokio::time::sleep(wait).await;
            }
        }

        let memory = shares
            .take(&budget.memory_kib, cost.memory_bytes.div_ceil(1024).min(shares.memory_kib.into()) as u32)
            .await;
        let _thread = shares.take(&budget.reads, (!cost.is_search).into()).await;
        let takes_turns = cost.is_search && cost.volume_bytes > 0 && shares.is_contended(self.account);
        let _turn = shares.take(&budget.scan, takes_turns.into()).await;

        let result = read.await;
        *self.search.lock() = search;
        *self.memory.lock() = memory;
        result
    }

    /// Waits until no other session of the user compiles a script. Keep the result while compiling.
    pub async fn compiler_turn(&self) -> Option<OwnedSemaphorePermit> {
        self.shares.take(&self.budget.compiler, 1).await
    }

    /// Leaves half of the processors to other users. A low priority is not enough, because the kernel lets a
    /// thread finish its time slice.
    pub fn search_threads(&self) -> usize {
        if self.shares.is_contended(self.account) { self.shares.processors.div_ceil(2) } else { usize::MAX }
    }

    /// Returns what the session holds, once its command no longer reads.
    pub fn release(&self) {
        *self.search.lock() = None;
        *self.memory.lock() = None;
    }
}

impl UserBudget {
    /// Books a read that takes `length` at the allowed rate. Returns how long it must wait for the earlier ones.
    fn charge(&self, length: Duration, now: Instant) -> Duration {
        let mut paid_until = self.paid_until.lock();
        let start = now.max(*paid_until);
        *paid_until = start + length;
        start.saturating_duration_since(now + BURST)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn sessions<const N: usize>(users: [&str; N]) -> [Arc<SessionShare>; N] {
        let shares =
            Shares::new(&config::Limits { user_searches: 1, ..Default::default() }, Counter::default());
        users.map(|user| shares.join(user, AccountId::from_bytes([user.as_bytes()[0]; 16])))
    }

    fn starts(session: &SessionShare, cost: ReadCost) -> bool {
        session.run(cost, async {}).now_or_never().is_some()
    }

    #[test]
    fn searches_and_memory_wait_only_for_the_same_user() {
        for (is_search, memory_bytes) in [(true, 0), (false, 40 << 20), (false, u64::MAX)] {
            let ([first, second, other], cost) =
                (sessions(["ada", "ada", "grace"]), ReadCost { is_search, memory_bytes, volume_bytes: 0 });
            assert_eq!(
                [&first, &first, &second, &other].map(|session| starts(session, cost)),
                [true, true, false, true]
            );
            first.release();
            assert!(starts(&second, cost));
        }
    }

    #[tokio::test]
    async fn the_read_rate_applies_only_beside_another_user() {
        let ([ada, grace], cost) = (
            sessions(["ada", "grace"]),
            ReadCost { is_search: false, memory_bytes: 0, volume_bytes: 1 << 40 },
        );
        assert_eq!(
            [&ada, &ada, &grace, &ada, &ada].map(|session| starts(session, cost)),
            [true, true, true, true, false]
        );
    }
}

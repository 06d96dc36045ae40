//! Group commit across files. When many files are synced at once, one sync of the whole filesystem (a round)
//! replaces their individual syncs.
//!
//! Invariants:
//! - A request is satisfied by a round that started after it, or by a sync of its own file.
//! - A failed round does not identify the affected file, and later rounds do not repeat the error. After a
//!   failure, group commit therefore stays off, and each file's own sync reports its error (L-FS2).
//! - Under light load, files are synced individually without waiting.
//! - A round also writes other programs' data, so it can be slow. Rounds run on their own thread, callers
//!   stop waiting for a slow one, and group commit then pauses.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

/// The number of concurrent syncs that turns group commit on. Each round also waits for this many members.
const GROUP_SIZE: usize = 16;
/// Group commit turns off after this many consecutive rounds below `GROUP_SIZE`. A busy machine has occasional
/// small rounds, and reaching the threshold again without group commit takes a long time.
const SMALL_ROUNDS_MAX: usize = 8;
/// A round of this size or less saves no syncs, and turns group commit off at once.
const BREAK_EVEN: usize = 2;
/// The longest time that a round waits for members.
const GATHER: Duration = Duration::from_millis(8);

#[derive(Clone, Copy)]
pub(crate) struct RoundTimeouts {
    /// How long a caller waits for a round before syncing its own file.
    slow: Duration,
    /// How long group commit stays off after a slow round.
    pause: Duration,
}

impl Default for RoundTimeouts {
    fn default() -> Self {
        Self { slow: Duration::from_millis(250), pause: Duration::from_secs(30) }
    }
}

/// Coordinates group commit for one filesystem. Dropping it stops its thread.
pub(crate) struct GroupCommit(Arc<Shared>);

#[derive(Default)]
struct Shared {
    timeouts: RoundTimeouts,
    state: Mutex<State>,
    /// Wakes the group commit thread.
    wanted: Condvar,
    /// Signals the end of even and odd rounds separately, so that members of the next round are not woken.
    ended: [Condvar; 2],
}

#[derive(Default)]
struct State {
    /// The number of individual syncs in progress.
    individual: usize,
    is_crowded: bool,
    /// The zero-based index of the round that is accepting members.
    open: usize,
    members: usize,
    /// The number of consecutive rounds with fewer than `GROUP_SIZE` members.
    thin: usize,
    /// How many rounds have ended.
    ended: usize,
    has_failed: bool,
    is_paused: bool,
    is_closed: bool,
}

impl GroupCommit {
    /// Starts the thread. `whole` must make all writes to the filesystem durable.
    pub(crate) fn start(
        whole: impl Fn() -> io::Result<()> + Send + 'static,
        timeouts: RoundTimeouts,
    ) -> io::Result<Self> {
        let shared = Arc::new(Shared { timeouts, ..Shared::default() });
        let together = Self(Arc::clone(&shared));
        std::thread::Builder::new().name("group-commit".to_owned()).spawn(move || shared.run(&whole))?;
        Ok(together)
    }

    /// Makes a file durable, either in a round or by calling `own`, which syncs only that file.
    pub(crate) fn sync(&self, own: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let mut state = self.0.lock();
        if state.is_crowded {
            return if self.0.join(state) { Ok(()) } else { own() };
        }
        state.individual += 1;
        state.is_crowded = state.individual >= GROUP_SIZE && !state.has_failed && !state.is_paused;
        drop(state);
        let synced = own();
        self.0.lock().individual -= 1;
        synced
    }
}

impl Drop for GroupCommit {
    fn drop(&mut self) {
        self.0.lock().is_closed = true;
        self.0.wanted.notify_one();
    }
}

impl State {
    /// Closes the round to new members, and decides whether group commit stays on.
    fn close_round(&mut self) {
        let members = std::mem::take(&mut self.members);
        self.thin = if members >= GROUP_SIZE { 0 } else { self.thin + 1 };
        if members <= BREAK_EVEN || self.thin == SMALL_ROUNDS_MAX {
            self.is_crowded = false;
            self.thin = 0;
        }
    }
}

impl Shared {
    /// Joins the open round and waits. Returns true if it succeeded in time.
    fn join(&self, mut state: MutexGuard<'_, State>) -> bool {
        let round = state.open;
        state.members += 1;
        if [1, GROUP_SIZE].contains(&state.members) {
            self.wanted.notify_one();
        }
        self.ended[round % 2].wait_while_for(&mut state, |state| state.ended <= round, self.timeouts.slow);
        if state.ended <= round {
            state.is_paused = true;
            state.is_crowded = false;
        }
        state.ended > round && !state.has_failed
    }

    fn run(&self, whole: &dyn Fn() -> io::Result<()>) {
        let mut state = self.lock();
        while !state.is_closed {
            if state.members > 0 {
                state = self.round(state, whole);
            } else if state.is_paused {
                self.wanted.wait_while_for(&mut state, |state| !state.is_closed, self.timeouts.pause);
                state.is_paused = false;
            } else {
                self.wanted.wait(&mut state);
            }
        }
    }

    fn round<'a>(
        &'a self,
        mut state: MutexGuard<'a, State>,
        whole: &dyn Fn() -> io::Result<()>,
    ) -> MutexGuard<'a, State> {
        self.wanted.wait_while_for(&mut state, |state| state.members < GROUP_SIZE, GATHER);
        let round = state.open;
        state.open += 1;
        state.close_round();
        drop(state);

        let synced = whole();
        if let Err(error) = &synced {
            tracing::warn!(%error, "cannot sync the whole mail volume; from now on files are synced individually");
        }

        let mut state = self.lock();
        state.has_failed |= synced.is_err();
        state.is_crowded &= synced.is_ok();
        state.ended = round + 1;
        self.ended[round % 2].notify_all();
        state
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
    use std::sync::{Barrier, mpsc};

    use super::*;

    const LONG: Duration = Duration::from_secs(600);
    const PATIENT: RoundTimeouts = RoundTimeouts { slow: LONG, pause: LONG };

    /// Runs `files` individual syncs concurrently. Returns true if that turns group commit on.
    fn sync_many(together: &GroupCommit, files: usize) -> bool {
        let all = Barrier::new(files);
        let own = || {
            all.wait();
            Ok(())
        };
        std::thread::scope(|scope| {
            (0..files).for_each(|_| drop(scope.spawn(|| together.sync(own).unwrap())))
        });
        together.0.lock().is_crowded
    }

    /// True if the next sync is served by a round. Its individual sync is rigged to fail.
    fn is_in_a_round(together: &GroupCommit) -> bool {
        together.sync(|| Err(io::Error::other("by itself"))).is_ok()
    }

    #[test]
    fn group_commit_turns_on_and_off_with_concurrency() {
        let together = GroupCommit::start(|| Ok(()), PATIENT).unwrap();
        assert!(!sync_many(&together, GROUP_SIZE - 1) && !is_in_a_round(&together));
        assert!(sync_many(&together, GROUP_SIZE) && is_in_a_round(&together));
        assert!(!is_in_a_round(&together));
    }

    #[test]
    fn group_commit_survives_brief_drops_in_load_but_not_long_ones() {
        let mut state = State { is_crowded: true, ..State::default() };
        let mut goes_on = |members: usize, rounds: usize| {
            (0..rounds).all(|_| {
                state.members = members;
                state.close_round();
                state.is_crowded
            })
        };
        assert!(
            goes_on(GROUP_SIZE - 1, SMALL_ROUNDS_MAX - 1)
                && goes_on(GROUP_SIZE, 1)
                && goes_on(BREAK_EVEN + 1, SMALL_ROUNDS_MAX - 1)
        );
        assert!(!goes_on(GROUP_SIZE - 1, 1));
    }

    #[test]
    fn a_failed_round_turns_group_commit_off_permanently() {
        let together = GroupCommit::start(|| Err(io::Error::other("planted")), PATIENT).unwrap();
        assert!(sync_many(&together, GROUP_SIZE) && !is_in_a_round(&together));
        assert!(!sync_many(&together, GROUP_SIZE));
    }

    #[test]
    fn a_slow_round_times_out_and_pauses_group_commit() {
        let (end, ended) = mpsc::channel::<()>();
        let slow = move || ended.recv().map_err(io::Error::other);
        let together =
            GroupCommit::start(slow, RoundTimeouts { slow: Duration::ZERO, pause: GATHER }).unwrap();
        assert!(sync_many(&together, GROUP_SIZE) && !is_in_a_round(&together));
        assert!(!sync_many(&together, GROUP_SIZE));
        end.send(()).unwrap();
        assert!((0..100_000).any(|_| sync_many(&together, GROUP_SIZE)));
    }

    #[test]
    fn a_sync_is_never_satisfied_by_a_round_that_began_before_its_write() {
        const FILES: usize = 40;
        static WRITTEN: [AtomicUsize; FILES] = [const { AtomicUsize::new(0) }; FILES];
        static DURABLE: [AtomicUsize; FILES] = [const { AtomicUsize::new(0) }; FILES];
        let whole = || {
            let found = WRITTEN.each_ref().map(|octets| octets.load(SeqCst));
            std::thread::yield_now();
            DURABLE.iter().zip(found).for_each(|(file, octets)| file.store(octets, SeqCst));
            Ok(())
        };
        let together = GroupCommit::start(whole, PATIENT).unwrap();
        let write = |file: usize| {
            for octets in 1..200 {
                WRITTEN[file].store(octets, SeqCst);
                assert!(together.0.join(together.0.lock()));
                assert_eq!(DURABLE[file].load(SeqCst), octets);
            }
        };
        std::thread::scope(|scope| (0..FILES).for_each(|file| drop(scope.spawn(move || write(file)))));
    }
}

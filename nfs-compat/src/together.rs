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
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The number of concurrent syncs that turns group commit on. Each round also waits for this many members.
const CROWD: usize = 16;
/// Group commit turns off after this many consecutive rounds below `CROWD`. A busy machine has occasional
/// small rounds, and reaching the threshold again without group commit takes a long time.
const THIN_ROUNDS: usize = 8;
/// A round of this size or less saves no syncs, and turns group commit off at once.
const FEW: usize = 2;
/// The longest time that a round waits for members.
const GATHER: Duration = Duration::from_millis(8);

#[derive(Clone, Copy)]
pub(crate) struct Patience {
    /// How long a caller waits for a round before syncing its own file.
    slow: Duration,
    /// How long group commit stays off after a slow round.
    pause: Duration,
}

impl Default for Patience {
    fn default() -> Self {
        Self { slow: Duration::from_millis(250), pause: Duration::from_secs(30) }
    }
}

/// Coordinates group commit for one filesystem. Dropping it stops its thread.
pub(crate) struct Together(Arc<Shared>);

#[derive(Default)]
struct Shared {
    patience: Patience,
    state: Mutex<State>,
    /// Wakes the group commit thread.
    wanted: Condvar,
    /// Signals the end of even and odd rounds separately, so that members of the next round are not woken.
    ended: [Condvar; 2],
}

#[derive(Default)]
struct State {
    /// The number of individual syncs in progress.
    alone: usize,
    is_crowded: bool,
    /// The zero-based index of the round that is accepting members.
    open: usize,
    members: usize,
    /// The number of consecutive rounds with fewer than `CROWD` members.
    thin: usize,
    /// How many rounds have ended.
    ended: usize,
    has_failed: bool,
    is_paused: bool,
    is_closed: bool,
}

impl Together {
    /// Starts the thread. `whole` must make all writes to the filesystem durable.
    pub(crate) fn start(
        whole: impl Fn() -> io::Result<()> + Send + 'static,
        patience: Patience,
    ) -> io::Result<Self> {
        let shared = Arc::new(Shared { patience, ..Shared::default() });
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
        state.alone += 1;
        state.is_crowded = state.alone >= CROWD && !state.has_failed && !state.is_paused;
        drop(state);
        let synced = own();
        self.0.lock().alone -= 1;
        synced
    }
}

impl Drop for Together {
    fn drop(&mut self) {
        self.0.lock().is_closed = true;
        self.0.wanted.notify_one();
    }
}

impl State {
    /// Closes the round to new members, and decides whether group commit stays on.
    fn close_round(&mut self) {
        let members = std::mem::take(&mut self.members);
        self.thin = if members >= CROWD { 0 } else { self.thin + 1 };
        if members <= FEW || self.thin == THIN_ROUNDS {
            (self.is_crowded, self.thin) = (false, 0);
        }
    }
}

impl Shared {
    /// Joins the open round and waits. Returns true if it succeeded in time.
    fn join(&self, mut state: MutexGuard<'_, State>) -> bool {
        let round = state.open;
        state.members += 1;
        if [1, CROWD].contains(&state.members) {
            self.wanted.notify_one();
        }
        let mut state = wait(&self.ended[round % 2], state, self.patience.slow, |state| state.ended > round);
        if state.ended <= round {
            (state.is_paused, state.is_crowded) = (true, false);
        }
        state.ended > round && !state.has_failed
    }

    fn run(&self, whole: &dyn Fn() -> io::Result<()>) {
        let mut state = self.lock();
        while !state.is_closed {
            if state.members > 0 {
                state = self.round(state, whole);
            } else if state.is_paused {
                state = wait(&self.wanted, state, self.patience.pause, |state| state.is_closed);
                state.is_paused = false;
            } else {
                state = self.wanted.wait(state).unwrap_or_else(PoisonError::into_inner);
            }
        }
    }

    fn round<'a>(
        &'a self,
        state: MutexGuard<'a, State>,
        whole: &dyn Fn() -> io::Result<()>,
    ) -> MutexGuard<'a, State> {
        let mut state = wait(&self.wanted, state, GATHER, |state| state.members >= CROWD);
        let round = state.open;
        state.open += 1;
        state.close_round();
        drop(state);
        let synced = whole().inspect_err(|error| {
            tracing::warn!(%error, "cannot sync the whole mail volume; from now on files are synced individually");
        });
        let mut state = self.lock();
        state.has_failed |= synced.is_err();
        state.is_crowded &= synced.is_ok();
        state.ended = round + 1;
        self.ended[round % 2].notify_all();
        state
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn wait<'a>(
    on: &Condvar,
    state: MutexGuard<'a, State>,
    at_most: Duration,
    until: impl Fn(&State) -> bool,
) -> MutexGuard<'a, State> {
    on.wait_timeout_while(state, at_most, |state| !until(state)).unwrap_or_else(PoisonError::into_inner).0
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
    use std::sync::{Barrier, mpsc};

    use super::*;

    const LONG: Duration = Duration::from_secs(600);
    const PATIENT: Patience = Patience { slow: LONG, pause: LONG };

    /// Runs `files` individual syncs concurrently. Returns true if that turns group commit on.
    fn crowd(together: &Together, files: usize) -> bool {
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
    fn is_in_a_round(together: &Together) -> bool {
        together.sync(|| Err(io::Error::other("by itself"))).is_ok()
    }

    #[test]
    fn few_files_are_synced_by_themselves_and_many_together_until_they_are_few_again() {
        let together = Together::start(|| Ok(()), PATIENT).unwrap();
        assert!(!crowd(&together, CROWD - 1) && !is_in_a_round(&together));
        assert!(crowd(&together, CROWD) && is_in_a_round(&together));
        assert!(!is_in_a_round(&together));
    }

    #[test]
    fn a_crowd_that_is_late_now_and_then_keeps_its_rounds_and_one_that_has_thinned_does_not() {
        let mut state = State { is_crowded: true, ..State::default() };
        let mut goes_on = |members: usize, rounds: usize| {
            (0..rounds).all(|_| {
                state.members = members;
                state.close_round();
                state.is_crowded
            })
        };
        assert!(
            goes_on(CROWD - 1, THIN_ROUNDS - 1) && goes_on(CROWD, 1) && goes_on(FEW + 1, THIN_ROUNDS - 1)
        );
        assert!(!goes_on(CROWD - 1, 1));
    }

    #[test]
    fn after_a_failure_each_file_hears_of_its_own_and_there_is_no_round_again() {
        let together = Together::start(|| Err(io::Error::other("planted")), PATIENT).unwrap();
        assert!(crowd(&together, CROWD) && !is_in_a_round(&together));
        assert!(!crowd(&together, CROWD));
    }

    #[test]
    fn a_slow_round_is_not_waited_for_and_there_is_none_until_a_while_after_it() {
        let (end, ended) = mpsc::channel::<()>();
        let slow = move || ended.recv().map_err(io::Error::other);
        let together = Together::start(slow, Patience { slow: Duration::ZERO, pause: GATHER }).unwrap();
        assert!(crowd(&together, CROWD) && !is_in_a_round(&together));
        assert!(!crowd(&together, CROWD));
        end.send(()).unwrap();
        assert!((0..100_000).any(|_| crowd(&together, CROWD)));
    }

    #[test]
    fn nobody_is_answered_by_a_round_that_began_before_he_had_written() {
        const FILES: usize = 40;
        static WRITTEN: [AtomicUsize; FILES] = [const { AtomicUsize::new(0) }; FILES];
        static DURABLE: [AtomicUsize; FILES] = [const { AtomicUsize::new(0) }; FILES];
        let whole = || {
            let found = WRITTEN.each_ref().map(|octets| octets.load(SeqCst));
            std::thread::yield_now();
            DURABLE.iter().zip(found).for_each(|(file, octets)| file.store(octets, SeqCst));
            Ok(())
        };
        let together = Together::start(whole, PATIENT).unwrap();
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

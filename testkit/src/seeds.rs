//! Seeds of randomized tests: fixed in the gate, fresh in the soak.

use std::ops::Range;

/// Replaces the fixed seed of a test.
pub const SEED_VARIABLE: &str = "ROOST_SEED";
/// Starts the line that names the seed at which [`seeds`] saw a panic.
pub const FAILED_SEED: &str = "failed with ROOST_SEED=";

/// Returns the seed of a test that makes one random run: `ROOST_SEED` if it is set, otherwise `fixed`.
pub fn seed(fixed: u64) -> u64 {
    let seed = crate::number(SEED_VARIABLE).unwrap_or(fixed);
    println!("{SEED_VARIABLE}={seed}");
    seed
}

/// Returns `count` consecutive seeds, starting at `ROOST_SEED` or at 0.
///
/// If the loop over them panics, the current seed is printed. A run that starts at that seed fails in its first round.
pub fn seeds(count: u64) -> Seeds {
    let first = seed(0);
    Seeds { remaining: first..first.saturating_add(count), current: None }
}

/// The iterator that [`seeds`] returns.
#[derive(Clone)]
pub struct Seeds {
    remaining: Range<u64>,
    current: Option<u64>,
}

impl Iterator for Seeds {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        self.current = self.remaining.next();
        self.current
    }
}

impl Drop for Seeds {
    fn drop(&mut self) {
        if let Some(seed) = self.current.filter(|_| std::thread::panicking()) {
            eprintln!("{FAILED_SEED}{seed}");
        }
    }
}

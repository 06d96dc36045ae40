//! Runs many histories in parallel. Each thread takes its own seeds, and histories share no state.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::SimPlan;
use crate::schedule::{self, SimOutcome};

/// Number of trailing history lines in a failure report.
const TAIL: usize = 150;

/// A history that violated an invariant or panicked.
#[derive(Debug)]
pub struct FailedHistory {
    pub seed: u64,
    pub what: String,
    pub report: String,
}

/// Runs one seed. A panic is reported as a failure.
pub fn run_seed(seed: u64, plan: SimPlan) -> Result<SimOutcome, FailedHistory> {
    let played = catch_unwind(AssertUnwindSafe(|| schedule::run(seed, plan)));
    let (what, tail) = match played {
        Ok(SimOutcome { wrong: None, history }) => return Ok(SimOutcome { wrong: None, history }),
        Ok(SimOutcome { wrong: Some(what), history }) => (what, last_lines(&history)),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("?");
            (format!("panic: {text}"), String::new())
        }
    };
    let mode = plan.mode();
    let lease = plan.lease.get().as_secs();
    let report = format!(
        "{tail}\n\nseed {seed} ({mode} volume): {what}\nreplay: cargo run -p cluster-tests --release -- --seed {seed} --mode {mode} --lease {lease}\n"
    );
    Err(FailedHistory { seed, what, report })
}

fn last_lines(history: &str) -> String {
    let lines: Vec<_> = history.lines().collect();
    lines[lines.len().saturating_sub(TAIL)..].join("\n")
}

/// Runs `count` seeds starting at `first`. Returns the first failure of each thread, ordered by seed.
pub fn run_seeds(first: u64, count: u64, plan: SimPlan, threads: usize) -> Vec<FailedHistory> {
    let next = AtomicU64::new(first);
    let stop = AtomicBool::new(false);
    let work = || {
        while !stop.load(Ordering::Relaxed) {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= first.saturating_add(count) {
                break;
            }
            if let Err(found) = run_seed(seed, plan) {
                stop.store(true, Ordering::Relaxed);
                return Some(found);
            }
        }
        None
    };
    let mut found: Vec<_> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads.max(1)).map(|_| scope.spawn(work)).collect();
        workers.into_iter().filter_map(|worker| worker.join().ok().flatten()).collect()
    });
    found.sort_by_key(|found| found.seed);
    found
}

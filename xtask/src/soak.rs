//! The soak: the tests that draw a seed, at full size and with fresh seeds.
//!
//! Invariant: a round that has begun runs all its tests. Their sizes are chosen so that it ends within 30 minutes on two
//! cores, and it needs nothing that the gate does not install.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::runner::{self, Limits, Report, Selection, Suite};
use crate::suites::Seeded;
use crate::{ci, seeds};

const MINUTES_MAX: u64 = 7 * 24 * 60;

pub(crate) fn minutes(text: &str) -> Result<Duration> {
    let minutes = text.parse().ok().filter(|minutes| (1..=MINUTES_MAX).contains(minutes));
    let minutes =
        minutes.with_context(|| format!("--minutes takes a number from 1 to {MINUTES_MAX}, not {text:?}"))?;
    Ok(Duration::from_secs(minutes * 60))
}

/// Runs one round, and begins more until `length` has passed or a test has failed.
pub(crate) fn run(root: &Path, length: Duration) -> Result<()> {
    let mut tests = ci::with_packages(root, || runner::build_tests(root, &Selection::All))?;
    let mut replays = seeds::replays(root, &tests, Suite::Soak)?;
    let seeded = Seeded::find(root)?;
    tests.retain(|test| seeded.is_in_soak(test));

    let start = Instant::now();
    let mut report = Report::default();
    for round in 1.. {
        println!("=== round {round}: {} tests", tests.len());
        // The recorded seeds run in the first round only.
        let jobs = tests.iter().map(seeds::fresh_at_full_size).chain(replays.drain(..)).collect();
        runner::run(root, jobs, Limits::gate(), |outcome| report.add(outcome))?;

        println!("=== round {round} ended after {} s", start.elapsed().as_secs());
        if report.failures().next().is_some() || start.elapsed() >= length {
            break;
        }
    }

    print!("{}", report.costs);
    seeds::record(root, &report)?;
    println!("\nthe soak took {} s after the build", start.elapsed().as_secs());
    report.conclude()
}

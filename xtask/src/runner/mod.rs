//! Runs tests and checks side by side, each in a process of its own.
//!
//! Server tests mostly wait, and simulations only compute. The runner overlaps the two kinds, which
//! `cargo test` cannot do. It needs no tool beyond the Rust toolchain.
//!
//! Invariants
//! - Work that only computes runs at a low priority, so that it does not delay a server's lease renewals.
//! - A failed test is never retried.

mod costs;
mod discovery;
mod job;
mod report;
mod selection;

use std::collections::VecDeque;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context, Result};

pub(crate) use discovery::{MOVED_SUFFIX, build_tests};
pub(crate) use job::{Job, Lane, Outcome, Suite};
pub(crate) use report::Report;
pub(crate) use selection::Selection;

/// How much runs at once, and for how long.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    /// The number of processors to fill. With 0, one job runs at a time.
    processors: usize,
    /// A job that runs for longer is killed and fails.
    timeout: Duration,
}

impl Limits {
    pub(crate) fn gate() -> Self {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        Self { processors, timeout: Duration::from_secs(30 * 60) }
    }

    pub(crate) fn qualification() -> Self {
        Self { timeout: Duration::from_secs(90 * 60), ..Self::gate() }
    }

    pub(crate) fn one_at_a_time() -> Self {
        Self { processors: 0, ..Self::gate() }
    }

    /// Whether a job of `lane` may start beside the `running` ones.
    fn admits(self, lane: Lane, running: &[Lane]) -> bool {
        let count = |lane: Lane| running.iter().filter(|other| **other == lane).count();
        // A cluster run has up to six nodes or four guest kernels, and twenty clients.
        let server_load = count(Lane::Server) + CLUSTER_LOAD * count(Lane::Cluster);
        match lane {
            _ if self.processors == 0 => running.is_empty(),
            _ if count(Lane::Alone) > 0 => false,
            Lane::Alone => running.is_empty(),
            Lane::Cargo => count(Lane::Cargo) == 0,
            Lane::Compute => count(Lane::Compute) < self.processors,
            Lane::Cluster => count(Lane::Cluster) == 0,
            Lane::Server => server_load <= SERVER_TESTS_PER_PROCESSOR * self.processors,
        }
    }
}

const SERVER_TESTS_PER_PROCESSOR: usize = 2;
/// A cluster run counts as this many server tests.
const CLUSTER_LOAD: usize = 3;

/// Runs the jobs of each lane in order, and passes each outcome to `finished`.
pub(crate) fn run(
    root: &Path,
    jobs: Vec<Job>,
    limits: Limits,
    mut finished: impl FnMut(Outcome),
) -> Result<()> {
    static STARTED: AtomicUsize = AtomicUsize::new(0);
    let logs = crate::cargo::target_directory(root).join("test-logs");
    std::fs::create_dir_all(&logs).with_context(|| format!("cannot create {}", logs.display()))?;
    let mut waiting = VecDeque::from(jobs);
    // Cluster runs are long and follow each other, so they start first.
    waiting.make_contiguous().sort_by_key(|job| (job.lane != Lane::Alone, job.lane != Lane::Cluster));
    let mut running: Vec<Lane> = Vec::new();
    let (sender, outcomes) = mpsc::channel();
    loop {
        while let Some(index) = waiting.iter().position(|job| limits.admits(job.lane, &running))
            && let Some(job) = waiting.remove(index)
        {
            running.push(job.lane);
            let log =
                logs.join(format!("{}-{}.log", std::process::id(), STARTED.fetch_add(1, Ordering::Relaxed)));
            let sender = sender.clone();
            // On a busy machine, low-priority work barely advances until the server tests have ended.
            let timeout =
                limits.timeout * if matches!(job.lane, Lane::Cargo | Lane::Compute) { 2 } else { 1 };
            std::thread::spawn(move || sender.send(job.run(&log, timeout)).is_ok());
        }
        if running.is_empty() {
            return Ok(());
        }
        let outcome = outcomes.recv()?;
        if let Some(index) = running.iter().position(|lane| *lane == outcome.job.lane) {
            running.swap_remove(index);
        }
        finished(outcome);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn script(text: &str) -> Job {
        Job::new(text, Lane::Server, "sh".into(), ["-c", text], Path::new("."), format!("again {text}"))
    }

    fn run_jobs(jobs: Vec<Job>, limits: Limits) -> Report {
        let mut report = Report::default();
        run(&crate::root(), jobs, limits, |outcome| report.add(outcome)).unwrap();
        report
    }

    #[test]
    fn a_failure_does_not_stop_the_run_and_is_named_at_the_end_with_its_command() {
        let report = run_jobs(
            ["exit 3", "true", "echo 'SKIPPED: no disk'"].map(script).into(),
            Limits::one_at_a_time(),
        );
        assert_eq!(report.counts(), "1 passed, 1 failed, 1 skipped");
        let error = report.conclude().unwrap_err().to_string();
        assert!(error.ends_with("FAILED exit 3\n  repeat: again exit 3"), "{error}");
    }

    #[test]
    fn a_job_that_runs_alone_overlaps_with_no_other() {
        let limits = Limits::gate();
        assert!(limits.admits(Lane::Alone, &[]));
        for other in [Lane::Cargo, Lane::Compute, Lane::Server, Lane::Cluster, Lane::Alone] {
            assert!(!limits.admits(Lane::Alone, &[other]) && !limits.admits(other, &[Lane::Alone]));
        }
    }

    #[test]
    fn the_cpu_time_of_a_job_includes_its_children() {
        // The kernel kills the subshell after a second of CPU time.
        let report = run_jobs(vec![script("(ulimit -t 1; while :; do :; done); false")], Limits::gate());
        assert!(report.failures().next().unwrap().cpu >= Duration::from_millis(100));
    }

    #[test]
    fn a_job_that_hangs_is_killed_and_fails() {
        let report = run_jobs(
            ["exec sleep 600"].map(script).into(),
            Limits { timeout: Duration::ZERO, ..Limits::gate() },
        );
        assert!(report.failures().next().unwrap().output.contains("killed after"));
    }
}

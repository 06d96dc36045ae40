//! Runs the benchmark of an optimized build against Debian's Dovecot, and the time limits that the gate does
//! not enforce.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::cargo;
use crate::runner::{self, Limits, Report, Selection};
use crate::unpacked::{self, CYRUS};

/// Environment variable that names an existing binary to use instead of building one.
const SERVER: &str = "ROOST_BIN";
/// Name prefixes of the tests that call `testkit::time_limit`.
const TIMED: [&str; 16] = [
    "jepsen/lib::checker::lock::",
    "jepsen/suite::garbage::",
    "jepsen/suite::nfs::a_site",
    "jepsen/suite::site::a_site",
    "jepsen/suite::site::an_unfit_node",
    "jepsen/suite::site::two_sites",
    "locking/site::failover::",
    "locking/site::frozen::",
    "locking/site::giving::",
    "roost/proxying::frozen::",
    "roost/proxying::hangs::",
    "roost/proxying::moves::the_median_planned_move",
    "roost/proxying::stops::",
    "roost/commands::sites::lag::",
    "roost/commands::sites::modes::semi_prefer_",
    "roost/commands::storage::volume_moves::the_pause",
];

pub(crate) fn run(root: &Path, options: &[&str]) -> Result<()> {
    let server = given_server().map_or_else(|| build(root, profile(options), "roost"), Ok)?;
    if options.iter().any(|option| option.trim_start_matches("--only=") == "jmap") {
        unpacked::unpack_if_possible(root, &CYRUS)?;
    }

    let status = Command::new(build(root, "release", "bench")?)
        .args(options)
        .current_dir(root)
        .env(SERVER, server)
        .env("ROOST_CYRUS", unpacked::directory(root, &CYRUS))
        .status();
    let status = status.context("cannot run the benchmark")?;
    ensure!(status.success(), "the benchmark failed ({status})");
    Ok(())
}

fn profile(options: &[&str]) -> &'static str {
    if options.iter().any(|option| option.starts_with("--profile")) { "profiling" } else { "release" }
}

/// Runs the timed tests one at a time, prints their times, and fails if one reaches its limit.
pub(crate) fn time_limits(root: &Path) -> Result<()> {
    let tests = runner::build_tests(root, &Selection::All)?;
    let mut jobs = Vec::new();
    for prefix in TIMED {
        let before = jobs.len();
        let timed = tests.iter().filter(|test| test.name.starts_with(prefix));
        jobs.extend(timed.map(|test| test.clone().with(testkit::TIME_LIMITS_VARIABLE, "1")));
        ensure!(jobs.len() > before, "no test starts with {prefix}");
    }
    let mut report = Report::default();
    runner::run(root, jobs, Limits::one_at_a_time(), |outcome| {
        outcome
            .output
            .lines()
            .filter_map(|line| line.strip_prefix(testkit::MEASURED))
            .for_each(|line| println!("{line}"));
        report.add(outcome);
    })?;
    report.conclude()
}

/// The binary that the caller has named in place of a build.
pub(crate) fn given_server() -> Option<PathBuf> {
    std::env::var_os(SERVER).map(PathBuf::from)
}

fn build(root: &Path, profile: &str, package: &str) -> Result<PathBuf> {
    cargo::run(root, &["build", "--profile", profile, "--package", package, crate::features::SELECT])?;
    Ok(cargo::target_directory(root).join(profile).join(package))
}

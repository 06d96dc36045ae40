//! The gate: everything that must pass before a change lands.
//!
//! The checks, the lints and the build come first, and a failure there ends the run. The tests then run side by side,
//! and one run reports all of their failures.

use std::path::Path;

use anyhow::{Context, Result};

use crate::runner::{self, Job, Report, Selection, Suite};
use crate::steps::Steps;
use crate::{cargo, licences, packages, readme, seeds, suites, tidy, trixie, unpacked};

/// `--all-targets` would analyse each target that has no tests a second time, as a benchmark.
const CLIPPY: &str = "clippy --workspace --lib --bins --tests --examples -- -D warnings";

pub(crate) fn run(root: &Path) -> Result<()> {
    let mut steps = Steps::default();
    steps.run("formatting", || cargo::run(root, &["fmt", "--all", "--check"]))?;
    steps.run("tidy", || tidy::run(root))?;
    steps.run("licences", || licences::run(root))?;
    steps.run("clippy", || lint(root))?;

    let build = || runner::build_tests(root, &Selection::All);
    let tests = steps.run("packages and build", || with_packages(root, build))?;
    suites::check_prefixes(&tests)?;

    // This step runs alone, because the demos that tests start would take the README's ports.
    steps.run("README commands", || readme::run(root).context("repeat: cargo xtask readme"))?;

    let mut jobs = seeds::replays(root, &tests, Suite::Gate)?;
    // These show that a field which is not thread-safe does not compile.
    jobs.push(Job::cargo(root, "thread-safe/doc", "test --doc --package=features --package=thread-safe"));
    jobs.extend(tests.into_iter().filter(suites::is_in_gate));
    finish(root, steps, jobs)
}

/// `cargo xtask ci --changed`: the part of the gate that the differences from `base` can affect.
pub(crate) fn run_changed(root: &Path, base: Option<&str>) -> Result<()> {
    let packages = crate::changed::packages(root, base)?;

    let mut steps = Steps::default();
    steps.run("formatting", || cargo::run(root, &["fmt", "--all", "--check"]))?;
    steps.run("tidy", || tidy::run(root))?;
    if packages.is_empty() {
        println!("no crate has changed, so no test ran; name a revision to compare with an earlier commit");
        return Ok(());
    }
    steps.run("clippy", || lint(root))?;

    println!("testing {}", Vec::from_iter(packages.iter().map(String::as_str)).join(", "));
    let build = || runner::build_tests(root, &Selection::Packages(&packages));
    let mut jobs = steps.run("packages and build", || with_packages(root, build))?;
    jobs.retain(suites::is_in_gate);
    finish(root, steps, jobs)
}

/// Runs the tests, and prints where the time went and what failed.
fn finish(root: &Path, mut steps: Steps, jobs: Vec<Job>) -> Result<()> {
    let report = steps.run("tests", || run_jobs(root, jobs))?;

    print!("{}", report.costs);
    steps.print();
    report.conclude()
}

/// Builds tests while the packages that they use are installed.
pub(crate) fn with_packages(root: &Path, build: impl FnOnce() -> Result<Vec<Job>>) -> Result<Vec<Job>> {
    std::thread::scope(|scope| {
        let installing = scope.spawn(|| {
            packages::install_if_possible(root)?;
            crate::registries::install_for_gate(root);
            unpacked::unpack_if_possible(root, &unpacked::EXIM)?;
            trixie::unpack_if_possible(root, &trixie::DOVECOT)
        });

        let tests = build();
        installing.join().ok().context("installing the packages panicked")??;
        tests
    })
}

pub(crate) fn run_jobs(root: &Path, jobs: Vec<Job>) -> Result<Report> {
    let seeded = suites::Seeded::find(root)?;
    let mut report = Report::default();
    runner::run(root, jobs, runner::Limits::gate(), |mut outcome| {
        let is_seeded = outcome.output.lines().any(|line| line.starts_with(testkit::SEED_VARIABLE));
        if is_seeded && !seeded.is_in_soak(&outcome.job) && !suites::is_in_qualification(&outcome.job) {
            outcome.passed = false;
            outcome.output.push_str(
                "\nthis test has a seed, but never gets a fresh one; add it to xtask/src/suites.rs\n",
            );
        }
        report.add(outcome);
    })?;
    Ok(report)
}

fn lint(root: &Path) -> Result<()> {
    cargo::run(root, &Vec::from_iter(CLIPPY.split(' ')))
}

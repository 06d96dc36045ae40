//! The gate: everything that must pass before a change lands.
//!
//! The cheap checks and the build come first, and a failure there ends the run. The lints, the docs and the tests then
//! run side by side, and one run reports all of their failures.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use crate::runner::{self, Job, Report};
use crate::{cargo, dovecot, licences, packages, readme, release, seeds, soak, tidy, unpacked};

const CLIPPY: &str = "clippy --workspace --all-targets -- -D warnings";

pub(crate) fn run(root: &Path) -> Result<()> {
    let start = Instant::now();
    step("formatting", || cargo::run(root, &["fmt", "--all", "--check"]))?;
    step("tidy", || tidy::run(root))?;
    step("licences", || licences::run(root))?;
    let tests = prepare(root)?;
    // This step runs alone, because the demos that tests start would take the README's ports.
    step("README commands", || readme::run(root).context("repeat: cargo xtask readme"))?;
    let mut jobs = checks(root);
    jobs.extend(seeds::replays(root, &tests)?);
    jobs.extend(tests.into_iter().filter(|test| !test.is_soak_only));
    release::provide_previous(root, &mut jobs)?;
    let report = step("lints, docs and tests", || run_jobs(root, jobs))?;
    println!("\nthe gate took {} s", start.elapsed().as_secs());
    report.conclude()
}

/// `cargo xtask ci --changed`: the part of the gate that the differences from `base` can affect.
pub(crate) fn run_changed(root: &Path, base: Option<&str>) -> Result<()> {
    let packages = crate::changed::packages(root, base)?;
    step("formatting", || cargo::run(root, &["fmt", "--all", "--check"]))?;
    step("tidy", || tidy::run(root))?;
    if packages.is_empty() {
        println!("no crate has changed, so no test ran; name a revision to compare with an earlier commit");
        return Ok(());
    }
    println!("testing {}", Vec::from_iter(packages.iter().map(String::as_str)).join(", "));

    // Selecting packages in cargo would change the features of their dependencies, and build those again.
    let mut jobs = prepare(root)?;
    jobs.retain(|job| {
        !job.is_soak_only && job.name.split_once('/').is_some_and(|(package, _)| packages.contains(package))
    });
    jobs.push(Job::cargo(root, "clippy", CLIPPY));
    step("lints and tests", || run_jobs(root, jobs))?.conclude()
}

/// `cargo xtask test`: runs the tests whose names contain a filter, on the gate's build.
pub(crate) fn run_matching(root: &Path, filters: &[&str]) -> Result<()> {
    let mut jobs = runner::build_tests(root)?;
    jobs.retain(|job| filters.iter().any(|filter| job.name.contains(filter)));
    ensure!(!jobs.is_empty(), "no test has {} in its name", filters.join(" or "));
    release::provide_previous(root, &mut jobs)?;
    run_jobs(root, jobs)?.conclude()
}

/// Builds the tests while the Debian packages that they use are installed.
pub(crate) fn prepare(root: &Path) -> Result<Vec<Job>> {
    step("packages and build", || {
        std::thread::scope(|scope| {
            let installing = scope.spawn(|| {
                packages::install_if_possible(root)?;
                crate::registries::install_for_gate(root);
                unpacked::unpack_if_possible(root, &unpacked::EXIM)?;
                dovecot::unpack_if_possible(root)
            });
            let tests = runner::build_tests(root);
            installing.join().ok().context("installing the packages panicked")??;
            tests
        })
    })
}

fn run_jobs(root: &Path, jobs: Vec<Job>) -> Result<Report> {
    let mut report = Report::default();
    runner::run(root, jobs, runner::Limits::gate(), |mut outcome| {
        let is_seeded = outcome.output.lines().any(|line| line.starts_with(testkit::SEED_VARIABLE));
        if is_seeded && !soak::includes(&outcome.job) {
            outcome.passed = false;
            outcome.output.push_str(
                "\nthis test has a seed, but the soak leaves it out; add it to xtask/src/soak.rs\n",
            );
        }
        report.add(outcome);
    })?;
    Ok(report)
}

/// The checks that are not Rust tests.
fn checks(root: &Path) -> Vec<Job> {
    // `--examples` turns on the features of dev-dependencies, so the docs build reuses the crates that clippy checked.
    let documented = "--lib --examples --bin bench --bin simulate --bin xtask";
    // Private items are documented too, so a link to one has a target.
    let docs =
        Job::cargo(root, "docs", &format!("doc --workspace --no-deps --document-private-items {documented}"))
            .with("RUSTDOCFLAGS", "-D warnings -A rustdoc::private_intra_doc_links");
    vec![Job::cargo(root, "clippy", CLIPPY), docs]
}

fn step<T>(name: &str, work: impl FnOnce() -> Result<T>) -> Result<T> {
    println!("=== {name}");
    let start = Instant::now();
    let done = work().with_context(|| format!("step `{name}`"))?;
    println!("=== {name}: {} s", start.elapsed().as_secs());
    Ok(done)
}

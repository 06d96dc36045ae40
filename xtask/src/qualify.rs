//! Qualification: the checks before a release that take hours, or need more than the gate installs.
//!
//! They are other filesystems, NFS guests, containers, outside clients, earlier releases, and the long tests that do the
//! same on every run. Rustdoc, the doc tests and the seeded bugs' lint and tests are here too.

use std::path::Path;

use anyhow::{Result, ensure};

use crate::runner::{self, Job, Limits, Report, Selection, Suite};
use crate::{ci, packages, registries, release, seeds, suites, trixie, unpacked};

/// `--examples` turns on the features of dev-dependencies, so this reuses the crates that clippy checked.
const RUSTDOC: &str = "doc --workspace --no-deps --document-private-items --lib --examples --bin bench --bin simulate --bin xtask";
/// Private items are documented too, so a link to one has a target.
const RUSTDOC_FLAGS: &str = "-D warnings -A rustdoc::private_intra_doc_links";
const SEEDED_BUGS: &str =
    "clippy --workspace --lib --bins --tests --examples --features roost/seeded-bugs -- -D warnings";
/// The build has its own directory, because other jobs run the server meanwhile.
const SEEDED_BUG_TESTS: &str = "test --target-dir target/seeded-bugs --package roost --features seeded-bugs --test commands seeded_bugs::";

/// Installs what only qualification uses.
pub(crate) fn install(root: &Path) -> Result<()> {
    packages::install_for_qualification()?;
    unpacked::unpack_if_possible(root, &unpacked::FILESYSTEMS)?;
    registries::install_for_qualification(root);
    trixie::unpack_if_possible(root, &trixie::JMAP_APPLICATIONS)
}

/// Runs the jobs whose names contain `filter`. An empty one selects all.
pub(crate) fn run(root: &Path, filter: &str) -> Result<()> {
    ensure!(!filter.starts_with('-'), "unknown option {filter}; give a part of a test's name, or nothing");

    let mut jobs = checks(root);
    if !jobs.iter().any(|check| check.name == filter) {
        let tests = ci::with_packages(root, || runner::build_tests(root, &Selection::All))?;
        jobs.extend(with_seeds(&tests, seeds::replays(root, &tests)?));
    }
    let mut jobs = matching(jobs, filter)?;

    if jobs.iter().any(|job| job.suite == Suite::Qualify) {
        install(root)?;
    }
    release::provide_previous(root, &mut jobs)?;

    let mut report = Report::default();
    runner::run(root, jobs, Limits::qualification(), |outcome| report.add(outcome))?;

    print!("{}", report.costs);
    seeds::record(root, &report)?;
    report.conclude()
}

fn checks(root: &Path) -> Vec<Job> {
    vec![
        Job::cargo(root, "cargo/rustdoc", RUSTDOC).with("RUSTDOCFLAGS", RUSTDOC_FLAGS),
        Job::cargo(root, "cargo/doc-tests", "test --workspace --doc"),
        Job::cargo(root, "cargo/seeded-bugs", SEEDED_BUGS),
        Job::cargo(root, "cargo/safety-net", SEEDED_BUG_TESTS),
    ]
}

/// Each test of qualification with a fresh seed, and then the recorded seeds that the gate does not replay.
fn with_seeds(tests: &[Job], replays: Vec<Job>) -> Vec<Job> {
    let fresh = tests.iter().filter(|test| suites::is_in_qualification(test)).map(seeds::fresh_at_full_size);
    fresh.chain(replays.into_iter().filter(|replay| !seeds::is_replayed_by_gate(replay))).collect()
}

fn matching(mut jobs: Vec<Job>, filter: &str) -> Result<Vec<Job>> {
    jobs.retain(|job| job.name.contains(filter));
    ensure!(
        !jobs.is_empty(),
        "no test of qualification has {filter} in its name; `cargo xtask test` runs any test"
    );
    Ok(jobs)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runner::Lane;

    fn selected(filter: &str) -> Result<Vec<Job>> {
        let test = |(name, suite)| {
            let mut test = Job::new(name, Lane::Server, "true".into(), [], Path::new("."), String::new());
            test.suite = suite;
            test
        };
        let tests =
            [("a::short", Suite::Gate), ("a::random", Suite::Soak), ("a::long", Suite::Qualify)].map(test);
        let replays =
            tests.iter().map(|test| test.clone().with(testkit::SEED_VARIABLE, "recorded")).collect();

        let mut jobs = checks(Path::new("."));
        jobs.extend(with_seeds(&tests, replays));
        matching(jobs, filter)
    }

    fn names(filter: &str) -> Vec<String> {
        selected(filter).unwrap().into_iter().map(|job| job.name).collect()
    }

    #[test]
    fn without_a_filter_the_checks_and_only_the_tests_of_qualification_run() {
        assert_eq!(
            names(""),
            [
                "cargo/rustdoc",
                "cargo/doc-tests",
                "cargo/seeded-bugs",
                "cargo/safety-net",
                "a::long",
                "a::long"
            ]
        );
    }

    #[test]
    fn a_test_runs_at_full_size_with_a_fresh_seed_and_again_with_each_recorded_one() {
        let [fresh, replay] = selected("a::").unwrap().try_into().unwrap();
        assert_eq!(fresh.environment[testkit::SOAK_VARIABLE], "1");
        assert!(fresh.environment[testkit::SEED_VARIABLE].parse::<u64>().is_ok());
        assert_eq!(replay.environment[testkit::SEED_VARIABLE], "recorded");
    }

    #[test]
    fn a_filter_selects_checks_too_and_must_match() {
        assert_eq!(names("rustdoc"), ["cargo/rustdoc"]);
        assert!(selected("a::short").is_err() && selected("a::random").is_err());
    }
}

//! Qualification: the checks before a release that take hours, or need more than the gate installs.
//!
//! They are other filesystems, NFS guests, containers, outside clients, earlier releases, fuzzing, and the long tests that do
//! the same on every run. Rustdoc, the doc tests and the seeded bugs' lint and tests are here too.
//!
//! A job that has passed on the present state of the product's code does not run again.

mod fuzz;
mod ledger;
mod parts;

use std::path::Path;

use anyhow::{Result, bail, ensure};

use self::ledger::Ledger;
use crate::runner::{self, Job, Limits, Report, Selection, Suite};
use crate::{cargo, ci, features, packages, registries, release, seeds, suites, trixie, unpacked};

/// `--examples` turns on the features of dev-dependencies, so this reuses the crates that clippy checked.
const RUSTDOC: &str = "doc --workspace --no-deps --document-private-items --lib --examples --bin bench --bin simulate --bin xtask";
/// Private items are documented too, so a link to one has a target.
const RUSTDOC_FLAGS: &str = "-D warnings -A rustdoc::private_intra_doc_links";
const SEEDED_BUGS: &str =
    "clippy --workspace --lib --bins --tests --examples --features roost/seeded-bugs -- -D warnings";
/// The build has its own directory, because other jobs run the server meanwhile.
const SEEDED_BUG_TESTS: &str = "test --target-dir target/seeded-bugs --package roost --features roost/seeded-bugs --test commands seeded_bugs::";

/// Installs what only qualification uses.
pub(crate) fn install(root: &Path) -> Result<()> {
    packages::install_for_qualification()?;
    unpacked::unpack_if_possible(root, &unpacked::FILESYSTEMS)?;
    registries::install_for_qualification(root);
    trixie::unpack_if_possible(root, &trixie::JMAP_APPLICATIONS)
}

/// Runs the selected jobs that have not passed yet. Without a filter, it selects all.
pub(crate) fn run(root: &Path, filters: &[&str]) -> Result<()> {
    if let Some(option) = filters.iter().find(|filter| filter.starts_with('-')) {
        bail!("unknown option {option}; name parts or tests, or nothing");
    }

    let state = ledger::product_state(root)?;
    let mut ledger = open_ledger(root, &state)?;
    let all = all_jobs(root)?;
    let mut jobs = matching(&all, filters)?;
    jobs.retain(|job| !ledger.has_passed(job));

    if jobs.iter().any(|job| job.suite == Suite::Qualify) {
        install(root)?;
    }
    if jobs.iter().any(|job| job.name.starts_with(fuzz::PREFIX)) {
        fuzz::build(root)?;
    }
    release::provide_previous(root, &mut jobs)?;

    let mut report = Report::default();
    runner::run(root, jobs, Limits::qualification(), |outcome| {
        // Tests start programs from the working tree, and some build them.
        let is_same_state = ledger::product_state(root).is_ok_and(|now| now == state);
        if !is_same_state {
            println!("the product's code has changed, so this result is not recorded:");
        } else if let Err(error) = ledger.add(&outcome) {
            println!("this result is not recorded: {error:#}");
        }
        report.add(outcome);
    })?;

    print!("{}", report.costs);
    seeds::record(root, &report)?;
    let concluded = report.conclude();
    let status = conclude(&all, &ledger, &state);

    concluded.and(if filters.is_empty() { status } else { Ok(()) })
}

/// Reports what has passed, and fails unless that is everything.
pub(crate) fn status(root: &Path) -> Result<()> {
    let state = ledger::product_state(root)?;
    conclude(&all_jobs(root)?, &open_ledger(root, &state)?, &state)
}

fn conclude(jobs: &[Job], ledger: &Ledger, state: &str) -> Result<()> {
    println!("\nqualification of the product's code in state {state}\n{}", parts::table(jobs, ledger));

    let open = jobs.iter().filter(|job| !ledger.has_passed(job)).count();
    ensure!(open == 0, "{open} of {} jobs have yet to pass; `cargo xtask qualify` runs them", jobs.len());
    println!("all jobs have passed");
    Ok(())
}

fn open_ledger(root: &Path, state: &str) -> Result<Ledger> {
    let commit = release::git(root, &["describe", "--always", "--dirty", "--exclude=*"])?;
    Ledger::open(&cargo::target_directory(root).join("qualification"), state, commit)
}

fn all_jobs(root: &Path) -> Result<Vec<Job>> {
    let tests = ci::with_packages(root, || runner::build_tests(root, &Selection::All))?;

    let mut jobs = checks(root);
    jobs.extend(with_seeds(&tests, seeds::replays(root, &tests, Suite::Qualify)?));
    jobs.extend(fuzz::jobs(root)?);
    Ok(jobs)
}

fn checks(root: &Path) -> Vec<Job> {
    vec![
        Job::cargo(root, "cargo/rustdoc", RUSTDOC).with("RUSTDOCFLAGS", RUSTDOC_FLAGS),
        Job::cargo(root, "cargo/doc-tests", "test --workspace --doc"),
        Job::cargo(root, "cargo/seeded-bugs", SEEDED_BUGS),
        Job::cargo(root, "cargo/safety-net", &format!("{SEEDED_BUG_TESTS} {}", features::SELECT)),
    ]
}

/// Each test of qualification with a fresh seed, and then with its recorded ones.
fn with_seeds(tests: &[Job], replays: Vec<Job>) -> Vec<Job> {
    let fresh = tests.iter().filter(|test| suites::is_in_qualification(test)).map(seeds::fresh_at_full_size);
    fresh.chain(replays).collect()
}

fn matching(jobs: &[Job], filters: &[&str]) -> Result<Vec<Job>> {
    for filter in filters {
        ensure!(
            jobs.iter().any(|job| parts::is_selected(job, filter)),
            "{filter} is no part of qualification, and in the name of none of its tests; `cargo xtask test` runs any test"
        );
    }

    let is_selected =
        |job: &&Job| filters.is_empty() || filters.iter().any(|filter| parts::is_selected(job, filter));
    Ok(jobs.iter().filter(is_selected).cloned().collect())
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
        let replays = vec![tests[2].clone().with(testkit::SEED_VARIABLE, "recorded")];

        let mut jobs = checks(Path::new("."));
        jobs.extend(with_seeds(&tests, replays));
        matching(&jobs, &[filter])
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
        assert_eq!(names("long-tests"), ["a::long", "a::long"]);
        assert!(selected("a::short").is_err() && selected("a::random").is_err());
    }
}

//! Fresh seeds, and those that have failed. The soak and qualification append these to `xtask/seeds.txt` to be replayed.

use std::hash::{BuildHasher as _, RandomState};
use std::io::Write as _;
use std::path::Path;

use anyhow::{Context, Result};

use crate::runner::{Job, Report, Suite};

/// The seed of all property tests in a process.
const PROPTEST_VARIABLE: &str = "PROPTEST_RNG_SEED";
const LIST: &str = "xtask/seeds.txt";

pub(crate) fn fresh_at_full_size(test: &Job) -> Job {
    let seed = (RandomState::new().hash_one(&test.name) % 1_000_000_000).to_string();
    test.clone()
        .with(testkit::SOAK_VARIABLE, "1")
        .with(testkit::SEED_VARIABLE, &seed)
        .with(PROPTEST_VARIABLE, &seed)
}

/// Returns one job for each line of the list whose test is in `suite`. The gate lacks the time or the packages for the
/// tests of the other commands.
pub(crate) fn replays(root: &Path, tests: &[Job], suite: Suite) -> Result<Vec<Job>> {
    let text = std::fs::read_to_string(root.join(LIST)).with_context(|| format!("cannot read {LIST}"))?;
    parse(&text, tests, suite)
}

/// Appends the seeds of the failed tests to the list. A test that used no seed adds nothing.
pub(crate) fn record(root: &Path, report: &Report) -> Result<()> {
    for line in report.failures().filter_map(|failure| line(&failure.job, &failure.output)) {
        let mut list = std::fs::File::options().append(true).open(root.join(LIST))?;
        writeln!(list, "{line}").with_context(|| format!("cannot write {LIST}"))?;
        println!("added to {LIST}, to be committed with the fix: {line}");
    }
    Ok(())
}

fn parse(text: &str, tests: &[Job], suite: Suite) -> Result<Vec<Job>> {
    let mut jobs = Vec::new();
    for line in text.lines() {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        let Some(name) = words.next() else { continue };
        let test = tests.iter().find(|test| test.name == name);
        let mut job =
            test.with_context(|| format!("{LIST} names {name}, but there is no such test"))?.clone();
        job.is_replay = true;
        for word in words {
            let (variable, value) =
                word.split_once('=').with_context(|| format!("{LIST}: {word} is not VARIABLE=VALUE"))?;
            job = job.with(variable, value);
        }
        jobs.push(job);
    }

    jobs.retain(|job| job.suite == suite);
    Ok(jobs)
}

fn line(job: &Job, output: &str) -> Option<String> {
    let given = |variable: &str| Some(format!("{variable}={}", job.environment.get(variable)?));
    let settings = match output.lines().find_map(|line| line.strip_prefix(testkit::FAILED_SEED)) {
        // The test loops over seeds and has named the one that failed, so the gate's size reproduces it.
        Some(seed) => format!("{}={seed}", testkit::SEED_VARIABLE),
        None if output.contains("minimal failing input") => given(PROPTEST_VARIABLE)?,
        None if output.contains(&given(testkit::SEED_VARIABLE)?) => {
            format!("{} {}", given(testkit::SEED_VARIABLE)?, given(testkit::SOAK_VARIABLE)?)
        }
        None => return None,
    };
    Some(format!("{} {settings}", job.name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runner::Lane;

    fn test() -> Job {
        Job::new("a/lib::b", Lane::Compute, "true".into(), [], Path::new("."), "again".into())
    }

    #[test]
    fn a_failed_seed_is_recorded_with_the_settings_that_reproduce_it() {
        let job = test().with("ROOST_SEED", "7").with("ROOST_SOAK", "1").with("PROPTEST_RNG_SEED", "7");
        let recorded = |output| line(&job, output);
        assert_eq!(recorded("ROOST_SEED=7\nfailed with ROOST_SEED=9\n").unwrap(), "a/lib::b ROOST_SEED=9");
        assert_eq!(recorded("ROOST_SEED=7\nlost mail\n").unwrap(), "a/lib::b ROOST_SEED=7 ROOST_SOAK=1");
        assert_eq!(recorded("minimal failing input: x\n").unwrap(), "a/lib::b PROPTEST_RNG_SEED=7");
        assert_eq!(recorded("assertion failed\n"), None);
    }

    #[test]
    fn a_recorded_line_replays_its_test_and_an_unknown_test_is_an_error() {
        let jobs = parse("# comment\n\na/lib::b ROOST_SEED=9 # why\n", &[test()], Suite::Gate).unwrap();
        assert_eq!(jobs.iter().map(Job::repeat_command).collect::<Vec<_>>(), ["ROOST_SEED=9 again"]);
        assert!(parse("a/lib::gone ROOST_SEED=9\n", &[test()], Suite::Gate).is_err());
    }

    #[test]
    fn a_seed_is_replayed_only_by_the_command_that_its_test_names() {
        let suites = [Suite::Gate, Suite::Soak, Suite::Qualify];
        for own in suites {
            let mut tests = [test()];
            tests[0].suite = own;

            for command in suites {
                let jobs = parse("a/lib::b ROOST_SEED=9\n", &tests, command).unwrap();
                assert_eq!(jobs.len(), usize::from(command == own));
            }
        }
    }
}

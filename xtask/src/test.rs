//! `cargo xtask test`: builds and runs some of the tests, once or many times.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};

use crate::runner::{self, Job, Selection};
use crate::{ci, release, suites};

const REPEAT_MAX: usize = 1000;

struct Options<'a> {
    filters: Vec<&'a str>,
    repeat: usize,
    scope: Scope,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Gate,
    All,
}

pub(crate) fn run(root: &Path, arguments: &[&str]) -> Result<()> {
    let options = Options::parse(arguments)?;
    let selection = match options.filters.as_slice() {
        [] => Selection::Libraries,
        filters => Selection::Matching(filters),
    };

    let mut jobs = options.jobs(runner::build_tests(root, &selection)?)?;
    release::provide_previous(root, &mut jobs)?;

    let report = ci::run_jobs(root, jobs)?;
    print!("{}", report.costs);
    report.conclude()
}

impl<'a> Options<'a> {
    fn parse(arguments: &[&'a str]) -> Result<Self> {
        let mut options = Self { filters: Vec::new(), repeat: 1, scope: Scope::All };
        let mut arguments = arguments.iter().copied();
        while let Some(argument) = arguments.next() {
            match argument {
                "--gate" => options.scope = Scope::Gate,
                "--repeat" => {
                    let count = arguments.next().and_then(|count| count.parse().ok());
                    options.repeat = count
                        .filter(|count| (1..=REPEAT_MAX).contains(count))
                        .with_context(|| format!("--repeat takes a number from 1 to {REPEAT_MAX}"))?;
                }
                _ if argument.starts_with('-') => {
                    bail!("unknown option {argument}; use --gate or --repeat N")
                }
                filter => options.filters.push(filter),
            }
        }

        if options.filters.is_empty() {
            options.scope = Scope::Gate;
        }
        Ok(options)
    }

    /// The copies of a test are neighbours, so they run side by side as far as their lane allows.
    fn jobs(&self, mut tests: Vec<Job>) -> Result<Vec<Job>> {
        if self.scope == Scope::Gate {
            tests.retain(suites::is_in_gate);
        }

        for filter in &self.filters {
            ensure!(tests.iter().any(|test| test.name.contains(filter)), "no test has {filter} in its name");
        }
        if !self.filters.is_empty() {
            tests.retain(|test| self.filters.iter().any(|filter| test.name.contains(filter)));
        }

        Ok(tests.into_iter().flat_map(|test| std::iter::repeat_n(test, self.repeat)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runner::{Lane, Suite};

    fn selected(line: &str) -> Result<Vec<String>> {
        let job = |name| Job::new(name, Lane::Server, "true".into(), [], Path::new("."), String::new());
        let mut tests = Vec::from(["a::short", "a::long", "b::short", "b::long"].map(job));
        tests[1].suite = Suite::Soak;
        tests[3].suite = Suite::Qualify;

        let options = Options::parse(&Vec::from_iter(line.split_whitespace()))?;
        Ok(options.jobs(tests)?.into_iter().map(|job| job.name).collect())
    }

    #[test]
    fn each_matching_test_is_repeated() {
        assert_eq!(selected("a:: --repeat 2").unwrap(), ["a::short", "a::short", "a::long", "a::long"]);
    }

    #[test]
    fn ignored_tests_run_only_if_asked_for() {
        assert_eq!(selected("").unwrap(), ["a::short", "b::short"]);
        assert_eq!(selected("--gate a::").unwrap(), ["a::short"]);
        assert_eq!(selected("long").unwrap(), ["a::long", "b::long"]);
    }

    #[test]
    fn a_bad_option_or_a_filter_that_matches_nothing_is_refused() {
        for line in ["--repeat", "--repeat 0", "--repeat a::", "--retry", "a:: c::"] {
            assert!(selected(line).is_err(), "{line}");
        }
    }
}

//! Which tests the gate, the soak and qualification run.
//!
//! An ignored test names its command: `#[ignore = "soak: REASON"]` or `#[ignore = "qualify: REASON"]`. Any other test is
//! in the gate. If it draws a seed, the soak runs it again with a fresh one, unless it is too long for that.
//!
//! Invariant: each test is in at least one command, and none is in both the soak and qualification.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::runner::{Job, MOVED_SUFFIX, Suite};
use crate::tidy;

/// Name prefixes of the gate's tests that get their seed from another function.
const SEEDED_INDIRECTLY: [&str; 8] = [
    "account/lib::owner::tests::sites::",
    "cluster-tests/random::",
    "jepsen/suite::bystander::",
    "jepsen/suite::operator::",
    "jepsen/suite::site::",
    "roost/commands::clients::text_index::",
    "roost/commands::corpus::mutated_",
    "roost/commands::recovery::faults::",
];

/// Name prefixes of the gate's tests that qualification runs at full size. They need guests or outside clients, or then
/// take every step, which leaves a seed nothing to choose.
const QUALIFIED_AT_FULL_SIZE: [&str; 7] = [
    "account/lib::owner::tests::steps::storage::a_fault_at_any_step_of_a_conversion",
    "jepsen/suite::clients::",
    "jepsen/suite::nfs::",
    "roost/commands::migration::killed::",
    "roost/commands::storage::killed_changes::",
    "roost/commands::storage::places::a_killed_",
    "roost/commands::storage::volume_moves::a_kill_",
];

/// The functions that draw a seed. A compiled test does not say so, and a property test prints no seed, so the sources are read.
pub(crate) struct Seeded {
    functions: BTreeSet<String>,
}

impl Seeded {
    pub(crate) fn find(root: &Path) -> Result<Self> {
        let mut functions = BTreeSet::new();
        for file in rust_files(root)? {
            // A deleted file is listed until its deletion is staged.
            let text = std::fs::read_to_string(root.join(file)).unwrap_or_default();
            functions.extend(seeded_functions(&text).into_iter().map(str::to_owned));
        }
        Ok(Self { functions })
    }

    pub(crate) fn is_in_soak(&self, test: &Job) -> bool {
        match test.suite {
            Suite::Gate => self.includes(test) && !is_in_qualification(test),
            Suite::Soak => true,
            Suite::Qualify => false,
        }
    }

    fn includes(&self, test: &Job) -> bool {
        let path = test.name.strip_suffix(MOVED_SUFFIX).unwrap_or(&test.name);
        let function = path.rsplit("::").next().unwrap_or(path);
        self.functions.contains(function) || starts_with_any(test, &SEEDED_INDIRECTLY)
    }
}

pub(crate) fn is_in_gate(test: &Job) -> bool {
    test.suite == Suite::Gate
}

pub(crate) fn is_in_qualification(test: &Job) -> bool {
    match test.suite {
        Suite::Gate => starts_with_any(test, &QUALIFIED_AT_FULL_SIZE),
        Suite::Soak => false,
        Suite::Qualify => true,
    }
}

/// Fails if a rename has left a prefix without a test. `tests` must be those of the whole workspace.
pub(crate) fn check_prefixes(tests: &[Job]) -> Result<()> {
    for prefix in SEEDED_INDIRECTLY.iter().chain(&QUALIFIED_AT_FULL_SIZE) {
        let is_used = tests.iter().any(|test| test.name.starts_with(prefix));
        ensure!(is_used, "no test starts with {prefix}; correct it in xtask/src/suites.rs");
    }
    Ok(())
}

fn starts_with_any(test: &Job, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| test.name.starts_with(prefix))
}

/// With the new files that are not staged yet.
fn rust_files(root: &Path) -> Result<Vec<String>> {
    let arguments = ["ls-files", "--cached", "--others", "--exclude-standard", "*.rs"];
    let list = crate::release::git(root, &arguments).context("cannot list the sources")?;
    Ok(list.lines().map(str::to_owned).collect())
}

/// The functions in `proptest!` blocks, and those that call `testkit::seed` or `testkit::seeds`. It relies on rustfmt's
/// indentation: a block ends at the next closing brace in the same column.
fn seeded_functions(text: &str) -> BTreeSet<&str> {
    let mut seeded = BTreeSet::new();
    let mut function = None;
    let mut block_column = None;
    for line in text.lines() {
        let code = line.trim_start();
        let column = line.len() - code.len();
        if code.ends_with("proptest! {") {
            block_column = Some(column);
        } else if code.starts_with('}') && block_column == Some(column) {
            block_column = None;
        }

        let name = tidy::function_name(code);
        function = name.or(function);
        if block_column.is_some() {
            seeded.extend(name);
        } else if code.contains("testkit::seed") && !code.starts_with("//") {
            seeded.extend(function);
        }
    }
    seeded
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runner::Lane;

    fn test(name: &str, suite: Suite) -> Job {
        let mut test = Job::new(name, Lane::Server, "true".into(), [], Path::new("."), String::new());
        test.suite = suite;
        test
    }

    fn commands(name: &str, suite: Suite) -> String {
        let seeded = Seeded { functions: ["draws".to_owned(), "a_kill_draws".to_owned()].into() };
        let test = test(name, suite);

        let mut commands = Vec::new();
        for (command, has_it) in [
            ("gate", is_in_gate(&test)),
            ("soak", seeded.is_in_soak(&test)),
            ("qualify", is_in_qualification(&test)),
        ] {
            if has_it {
                commands.push(command);
            }
        }
        commands.join(" ")
    }

    #[test]
    fn the_soak_repeats_only_those_tests_of_the_gate_that_draw_a_seed() {
        assert_eq!(commands("model/lib::computes", Suite::Gate), "gate");
        assert_eq!(commands("model/lib::draws::computes", Suite::Gate), "gate");
        for name in ["model/lib::draws", "session/imap::draws::moved", "jepsen/suite::site::runs"] {
            assert_eq!(commands(name, Suite::Gate), "gate soak", "{name}");
        }
    }

    #[test]
    fn a_test_of_the_gate_that_is_long_at_full_size_is_qualified_and_not_soaked() {
        for name in ["jepsen/suite::nfs::draws", "roost/commands::storage::volume_moves::a_kill_draws"] {
            assert_eq!(commands(name, Suite::Gate), "gate qualify", "{name}");
        }
    }

    #[test]
    fn an_ignored_test_is_only_in_the_command_that_it_names() {
        for name in ["a/lib::computes", "a/lib::draws", "jepsen/suite::site::runs", "jepsen/suite::nfs::runs"]
        {
            assert_eq!(commands(name, Suite::Soak), "soak", "{name}");
            assert_eq!(commands(name, Suite::Qualify), "qualify", "{name}");
        }
    }

    #[test]
    fn property_tests_and_the_callers_of_seed_are_found() {
        let text = "fn plain() {\n    // testkit::seed\n}\nasync fn loops() {\n    testkit::seeds(3);\n}\n\
            mod tests {\n    proptest! {\n        fn first(a in any()) {\n        }\n        fn second(\n        ) {}\n    }\n\
            \n    fn after() {}\n}\n";
        assert_eq!(Vec::from_iter(seeded_functions(text)), ["first", "loops", "second"]);
    }

    #[test]
    fn the_workspace_has_tests_of_both_kinds() {
        let seeded = Seeded::find(&crate::root()).unwrap();
        for function in
            ["acknowledged_changes_survive_kill_9", "three_sites_converge_in_any_order_of_arrival"]
        {
            assert!(seeded.functions.contains(function), "{function}");
        }
    }

    #[test]
    fn a_prefix_without_a_test_is_an_error() {
        let prefixes = SEEDED_INDIRECTLY.iter().chain(&QUALIFIED_AT_FULL_SIZE);
        let tests: Vec<Job> = prefixes.map(|prefix| test(&format!("{prefix}x"), Suite::Gate)).collect();
        check_prefixes(&tests).unwrap();
        assert!(check_prefixes(&tests[1..]).is_err());
    }
}

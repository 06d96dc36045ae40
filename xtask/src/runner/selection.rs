//! Which test programs a run builds. Every selection has the same features, so each reuses what another has built.

use std::collections::BTreeSet;

use crate::features;
use crate::workspace::{Package, Target};

pub(crate) enum Selection<'a> {
    All,
    /// The packages whose tests need neither the server nor root.
    Libraries,
    Packages(&'a BTreeSet<String>),
    /// The programs that can have a test whose name contains one of these filters.
    Matching(&'a [&'a str]),
}

/// Builds the programs that the tests of other packages start.
const SERVERS: [&str; 4] = ["build", "--workspace", "--bin=roost", "--example=lock_node"];

impl Selection<'_> {
    /// The cargo commands that build the selection. There are none if it is empty.
    pub(super) fn builds(&self, packages: &[Package]) -> Vec<Vec<String>> {
        let mut options = BTreeSet::new();
        let mut targets = BTreeSet::new();
        let mut is_partial = false;
        let mut needs_servers = false;
        for package in packages {
            let tested = package.targets.iter().filter(|target| target.is_tested);
            let (included, omitted): (Vec<_>, Vec<_>) =
                tested.partition(|target| self.includes(package, target));
            if included.is_empty() {
                continue;
            }

            options.insert(format!("--package={}", package.name));
            targets.extend(included.into_iter().map(Target::option));
            is_partial |= !omitted.is_empty();
            needs_servers |= package.runs_the_server();
        }
        if options.is_empty() {
            return Vec::new();
        }

        let mut tests = Vec::from(["test", "--no-run", features::SELECT].map(str::to_owned));
        tests.extend(options);
        if is_partial {
            tests.extend(targets);
        } else {
            // Unlike `--lib`, this obeys `test = false`.
            tests.push("--tests".to_owned());
        }

        let mut builds = vec![tests];
        if needs_servers {
            builds.push(SERVERS.map(str::to_owned).into());
        }
        builds
    }

    fn includes(&self, package: &Package, target: &Target) -> bool {
        match self {
            Self::All => true,
            Self::Libraries => package.is_library(),
            Self::Packages(names) => names.contains(&package.name),
            Self::Matching(filters) => filters.iter().any(|filter| can_match(filter, package, target)),
        }
    }
}

/// A test's name is `PACKAGE/TARGET::PATH`, so only a filter that includes the slash rules out a program.
fn can_match(filter: &str, package: &Package, target: &Target) -> bool {
    let Some((before, after)) = filter.split_once('/') else { return true };

    let start = format!("{}::", target.label());
    package.name.ends_with(before) && (start.starts_with(after) || after.starts_with(&start))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn builds(selection: Selection<'_>) -> String {
        let packages = crate::workspace::packages(&crate::root()).unwrap();
        let builds: Vec<String> = selection.builds(&packages).iter().map(|build| build.join(" ")).collect();
        builds.join("; ").replace("test --no-run --package=features ", "")
    }

    #[test]
    fn a_filter_builds_only_the_programs_that_it_can_match() {
        let matching = |filter| builds(Selection::Matching(&[filter]));

        assert_eq!(matching("account/lib::owner"), "--package=account --tests");
        assert_eq!(matching("session/lib"), "--package=session --lib");
        assert_eq!(matching("oost/comm"), "--package=roost --test=commands");
        assert_eq!(matching("roost/comm::"), "");
        assert_eq!(matching("quota::"), builds(Selection::All));
    }

    #[test]
    fn the_server_is_built_only_for_tests_that_start_it() {
        assert!(builds(Selection::Matching(&["jepsen/suite"])).contains("--bin=roost"));

        let libraries = builds(Selection::Libraries);
        assert!(libraries.contains("--package=account") && !libraries.contains("roost"), "{libraries}");
    }
}

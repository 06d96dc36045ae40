//! Builds the workspace's test programs and lists their tests.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::{Job, Lane, Selection, Suite};
use crate::cargo;
use crate::workspace::{self, Target};

/// Name prefixes of the tests in each lane. The first match counts, and any other test is a server test.
const LANES: [(&str, Lane); 28] = [
    ("bench/quick::both_pairs_", Lane::Cluster),
    ("jepsen/suite::filesystems::", Lane::Cluster),
    ("jepsen/suite::load::", Lane::Cluster),
    ("jepsen/suite::nfs::", Lane::Cluster),
    ("jepsen/suite::site::", Lane::Cluster),
    ("roost/commands::joining::", Lane::Cluster),
    ("roost/commands::helpdesk::activity::any_node_", Lane::Cluster),
    ("roost/commands::helpdesk::console::an_administrator_", Lane::Cluster),
    ("roost/commands::setup::containers::the_chart_refuses", Lane::Cluster),
    ("jepsen/suite::versions::the_last_release", Lane::Alone),
    ("account/", Lane::Compute),
    ("cluster-tests/", Lane::Compute),
    ("codec/", Lane::Compute),
    ("config/", Lane::Compute),
    ("dsync/", Lane::Compute),
    ("jepsen/lib::checker::", Lane::Compute),
    ("jmap/", Lane::Compute),
    ("journal/", Lane::Compute),
    ("locking/accounts::", Lane::Compute),
    ("locking/voter::state_", Lane::Compute),
    ("message/", Lane::Compute),
    ("model/", Lane::Compute),
    ("replication/", Lane::Compute),
    ("roost/commands::corpus::", Lane::Compute),
    ("roost-serving/lib::rebalance::tests::", Lane::Compute),
    ("session/", Lane::Compute),
    ("sieve/", Lane::Compute),
    ("store/", Lane::Compute),
];

/// These tests of `roost/commands` share one expensive set-up, so they run as one job in one process.
const SHARED: (&str, [&str; 2]) = ("conflicts::rows", ["conflicts::mailboxes::", "conflicts::messages::"]);

/// The tests of this program run a second time, with sessions that move between nodes.
const MOVED: &str = "session/imap";
/// Ends the name of such a second run.
pub(crate) const MOVED_SUFFIX: &str = "::moved";
/// These are exempt, because they choose the moment of each move.
const MOVE_BY_THEMSELVES: &str = "moves::";

/// Builds the selected tests with the programs that they start, and returns one job for each test.
pub(crate) fn build_tests(root: &Path, selection: &Selection<'_>) -> Result<Vec<Job>> {
    let mut jobs = Vec::new();
    for build in selection.builds(&workspace::packages(root)?) {
        let arguments = build.iter().map(String::as_str).chain(["--message-format=json-render-diagnostics"]);
        let messages = cargo::output(root, &Vec::from_iter(arguments))?;

        let messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        for program in messages.filter_map(|message| Program::from_message(&message)) {
            jobs.extend(program.tests()?);
        }
    }
    ensure!(!jobs.is_empty(), "no test program is selected; a test's name is PACKAGE/TARGET::PATH");

    jobs.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(jobs)
}

struct Program {
    /// `PACKAGE/TARGET`, where the target of unit tests is `lib` or `bin`.
    name: String,
    executable: PathBuf,
    /// The package's directory, in which cargo would run it.
    directory: PathBuf,
}

impl Program {
    fn from_message(message: &Value) -> Option<Self> {
        let executable = message["executable"].as_str().filter(|_| message["profile"]["test"] == true)?;
        let directory = Path::new(message["manifest_path"].as_str()?).parent()?;
        // The id ends in `#NAME@VERSION`, or in `#VERSION` if the package is named like its directory.
        let (_, fragment) = message["package_id"].as_str()?.rsplit_once('#')?;
        let package = fragment.split_once('@').map(|(name, _)| name).or(directory.file_name()?.to_str())?;
        let target = Target::parse(&message["target"])?;
        Some(Self {
            name: format!("{package}/{}", target.label()),
            executable: executable.into(),
            directory: directory.to_owned(),
        })
    }

    fn tests(&self) -> Result<Vec<Job>> {
        let ignored = self.ignored()?;
        let (shared_name, prefixes) = SHARED;
        let is_shared = |test: &String| {
            self.name == "roost/commands" && prefixes.iter().any(|prefix| test.starts_with(prefix))
        };
        let (shared, single): (Vec<_>, Vec<_>) = self.list(&[])?.into_iter().partition(is_shared);
        let mut jobs = Vec::new();
        for test in single {
            let mut job = self.job(&test, std::slice::from_ref(&test));
            job.suite = ignored.get(&test).copied().unwrap_or(Suite::Gate);

            if self.name == MOVED && !test.starts_with(MOVE_BY_THEMSELVES) {
                let mut moved = job.clone().with("ROOST_MOVE_SESSIONS", "1");
                moved.name.push_str(MOVED_SUFFIX);
                jobs.push(moved);
            }
            jobs.push(job);
        }
        jobs.extend((!shared.is_empty()).then(|| self.job(shared_name, &shared)));
        Ok(jobs)
    }

    fn job(&self, name: &str, tests: &[String]) -> Job {
        let name = format!("{}::{name}", self.name);
        let lane =
            LANES.iter().find(|(prefix, _)| name.starts_with(prefix)).map_or(Lane::Server, |(_, lane)| *lane);
        let options = ["--exact", "--include-ignored", "--nocapture", "--quiet"];
        let arguments = options.into_iter().chain(tests.iter().map(String::as_str));
        Job::new(
            &name,
            lane,
            self.executable.clone(),
            arguments,
            &self.directory,
            format!("cargo xtask test {name}"),
        )
    }

    /// The ignored tests. Only a run prints their reasons, so this makes a run in which all tests are ignored.
    fn ignored(&self) -> Result<BTreeMap<String, Suite>> {
        let tests = self.list(&["--ignored"])?;
        if tests.is_empty() {
            return Ok(BTreeMap::new());
        }

        let run = Command::new(&self.executable).args(["--exact", "--color=never"]).args(&tests).output();
        let run = run.with_context(|| format!("cannot run {}", self.executable.display()))?;
        let output = String::from_utf8_lossy(&run.stdout);
        tests.into_iter().map(|test| suite_of(&test, &output).map(|suite| (test, suite))).collect()
    }

    fn list(&self, options: &[&str]) -> Result<Vec<String>> {
        let listed =
            Command::new(&self.executable).args(["--list", "--format", "terse"]).args(options).output();
        let listed = listed.with_context(|| format!("cannot run {}", self.executable.display()))?;
        ensure!(listed.status.success(), "{} does not list its tests ({})", self.name, listed.status);
        let lines = String::from_utf8_lossy(&listed.stdout);
        Ok(lines.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
    }
}

fn suite_of(test: &str, output: &str) -> Result<Suite> {
    let start = format!("test {test} ... ignored, ");
    let reason = output.lines().find_map(|line| line.strip_prefix(&start)).unwrap_or_default();
    match reason.split_once(": ") {
        Some(("soak", _)) => Ok(Suite::Soak),
        Some(("qualify", _)) => Ok(Suite::Qualify),
        _ => bail!("no command runs {test}; begin the reason of its #[ignore] with `soak: ` or `qualify: `"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ignored_test_must_name_its_command() {
        let output = "test a ... ignored, soak: random\ntest ab ... ignored, qualify: soak: long\n\
            test c ... ignored, slow: very\ntest d ... ignored\n";
        let suites = ["a", "ab", "c", "d", "e"].map(|test| suite_of(test, output).ok());
        assert_eq!(suites, [Some(Suite::Soak), Some(Suite::Qualify), None, None, None]);
    }
}

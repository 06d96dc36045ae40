//! The results of qualification so far, so that it can be run in parts and resumed.
//!
//! Invariant: a result counts only for the state of the product's code on which it was obtained.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::release::git;
use crate::runner::{Job, Outcome};

/// Git's pathspecs for what does not go into the package: the manual, the tests and their tools.
const NOT_PRODUCT: &str =
    "*.md docs book book.toml */tests/* */tests.rs .ci bench cluster-tests compat fuzz jepsen testkit xtask";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Passed,
    /// A test that lacks a tool has shown nothing, so it runs again.
    Skipped,
    Failed,
}

impl Verdict {
    fn word(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Skipped => "skipped",
            Self::Failed => "failed",
        }
    }
}

pub(super) struct Entry {
    pub(super) verdict: Verdict,
    pub(super) commit: String,
    pub(super) seconds: u64,
}

/// A file with a line for each finished job. The last line of a job counts.
pub(super) struct Ledger {
    file: PathBuf,
    commit: String,
    entries: BTreeMap<String, Entry>,
}

impl Ledger {
    pub(super) fn open(directory: &Path, state: &str, commit: String) -> Result<Self> {
        fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))?;
        let file = directory.join(format!("{state}.tsv"));
        let entries = fs::read_to_string(&file).unwrap_or_default().lines().filter_map(parse).collect();
        Ok(Self { file, commit, entries })
    }

    pub(super) fn get(&self, job: &Job) -> Option<&Entry> {
        self.entries.get(&key(job))
    }

    pub(super) fn has_passed(&self, job: &Job) -> bool {
        self.get(job).is_some_and(|entry| entry.verdict == Verdict::Passed)
    }

    pub(super) fn add(&mut self, outcome: &Outcome) -> Result<()> {
        let verdict = match outcome.passed {
            false => Verdict::Failed,
            true if outcome.skip_reasons().is_empty() => Verdict::Passed,
            true => Verdict::Skipped,
        };
        let entry = Entry { verdict, commit: self.commit.clone(), seconds: outcome.took.as_secs() };
        let key = key(&outcome.job);

        let line = format!("{}\t{}\t{}\t{key}\n", verdict.word(), entry.commit, entry.seconds);
        let file = File::options().append(true).create(true).open(&self.file);
        file.and_then(|mut file| file.write_all(line.as_bytes()))
            .with_context(|| format!("cannot write {}", self.file.display()))?;

        self.entries.insert(key, entry);
        Ok(())
    }
}

/// A fresh seed differs in each run, but a recorded one makes a job of its own.
fn key(job: &Job) -> String {
    if job.is_replay { job.repeat_command() } else { job.name.clone() }
}

fn parse(line: &str) -> Option<(String, Entry)> {
    let [word, commit, seconds, key] = line.split('\t').collect::<Vec<_>>().try_into().ok()?;
    let verdicts = [Verdict::Passed, Verdict::Skipped, Verdict::Failed];
    let verdict = verdicts.into_iter().find(|verdict| verdict.word() == word)?;
    Some((key.to_owned(), Entry { verdict, commit: commit.to_owned(), seconds: seconds.parse().ok()? }))
}

/// A digest of the product's files as they are in the working tree.
pub(super) fn product_state(root: &Path) -> Result<String> {
    let excluded: Vec<String> = NOT_PRODUCT.split(' ').map(|pattern| format!(":!{pattern}")).collect();
    let mut arguments = vec!["ls-files", "--cached", "--others", "--exclude-standard", "--"];
    arguments.extend(excluded.iter().map(String::as_str));

    let list = git(root, &arguments)?;
    let mut names: Vec<&str> = list.lines().collect();
    names.sort_unstable();

    let mut digest = blake3::Hasher::new();
    for name in names {
        // A deleted file is listed until its deletion is staged.
        let Ok(bytes) = fs::read(root.join(name)) else { continue };
        digest.update(name.as_bytes()).update(blake3::hash(&bytes).as_bytes());
    }
    Ok(digest.finalize().to_hex()[..12].to_owned())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::runner::Lane;

    fn job(name: &str) -> Job {
        Job::new(name, Lane::Server, "true".into(), [], Path::new("."), format!("again {name}"))
    }

    fn outcome(job: Job, passed: bool, output: &str) -> Outcome {
        Outcome { job, passed, took: Duration::from_secs(7), cpu: Duration::ZERO, output: output.to_owned() }
    }

    #[test]
    fn only_what_has_passed_on_the_same_state_is_left_out_of_the_next_run() {
        let directory = tempfile::tempdir().unwrap();
        let open = |state| Ledger::open(directory.path(), state, "abc".to_owned()).unwrap();
        let mut first = open("one");
        for outcome in [
            outcome(job("passes").with("ROOST_SEED", "1"), true, ""),
            outcome(job("fails"), false, ""),
            outcome(job("skips"), true, "SKIPPED: no guest\n"),
            outcome(job("mended"), false, ""),
            outcome(job("mended"), true, ""),
        ] {
            first.add(&outcome).unwrap();
        }

        let resumed = open("one");
        let passed = ["passes", "fails", "skips", "mended", "new"].map(|name| resumed.has_passed(&job(name)));
        assert_eq!(passed, [true, false, false, true, false]);

        let mut replay = job("passes").with("ROOST_SEED", "1");
        replay.is_replay = true;
        assert!(!resumed.has_passed(&replay));
        assert!(!open("other").has_passed(&job("passes")));
    }

    #[test]
    fn the_state_follows_the_product_and_not_its_tests_or_manual() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        git(root, &["init", "--quiet"]).unwrap();
        let state_after = |name: &str, text: &str| {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), text).unwrap();
            product_state(root).unwrap()
        };

        let first = state_after("node/src/main.rs", "one");
        for name in ["README.md", "docs/a.png", "node/tests/a.rs", "node/src/a/tests.rs", "jepsen/src/a.rs"] {
            assert_eq!(state_after(name, "text"), first, "{name}");
        }

        let second = state_after("node/src/main.rs", "two");
        assert_ne!(second, first);
        assert_ne!(state_after("packaging/roost.service", "text"), second);
    }
}

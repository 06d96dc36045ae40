//! What a binary was seen to do, as a set of lines.
//!
//! A later build must show every fact of a release and may show more. So an addition passes, and a removal, a rename
//! or a changed value fails.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};

const SHOWN_MAX: usize = 25;

#[derive(Debug, Default)]
pub struct Facts(BTreeSet<String>);

impl Facts {
    pub(crate) fn add(&mut self, fact: String) {
        self.0.insert(fact.replace('\r', "\\r").replace('\n', "\\n").trim_end().to_owned());
    }

    /// Returns whether there was such a fact.
    pub(crate) fn remove(&mut self, fact: &str) -> bool {
        self.0.remove(fact)
    }

    pub(crate) fn read(file: &Path) -> Result<Self> {
        let text = fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
        ensure!(!text.trim().is_empty(), "{} is empty", file.display());
        Ok(Self(text.lines().map(str::to_owned).collect()))
    }

    pub(crate) fn write(&self, file: &Path) -> Result<()> {
        fs::create_dir_all(file.parent().context("the file has no directory")?)?;
        let text: String = self.0.iter().flat_map(|fact| [fact, "\n"]).collect();
        fs::write(file, text).with_context(|| format!("cannot write {}", file.display()))
    }

    /// Fails unless this set contains every fact of `released`.
    pub(crate) fn ensure_includes(&self, released: &Self) -> Result<()> {
        let missing: Vec<&String> = released.0.difference(&self.0).collect();
        ensure!(
            missing.is_empty(),
            "{} facts of the release no longer hold:{}\nthese facts are new:{}",
            missing.len(),
            list(missing),
            list(self.0.difference(&released.0).collect()),
        );
        Ok(())
    }

    /// Fails if this set has a fact that `released` lacks.
    pub(crate) fn ensure_adds_nothing(&self, released: &Self) -> Result<()> {
        let added: Vec<&String> = self.0.difference(&released.0).collect();
        ensure!(added.is_empty(), "these facts are new, which here is a change:{}", list(added));
        Ok(())
    }
}

fn list(facts: Vec<&String>) -> String {
    facts.iter().take(SHOWN_MAX).flat_map(|fact| ["\n  ", fact]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_addition_passes_and_a_removal_or_a_rename_fails() {
        let facts = |lines: &[&str]| Facts(lines.iter().map(|line| (*line).to_owned()).collect());
        let released = facts(&["--all", "--user"]);
        facts(&["--all", "--new", "--user"]).ensure_includes(&released).unwrap();
        assert!(facts(&["--all"]).ensure_includes(&released).is_err());
        let renamed = facts(&["--all", "--login"]).ensure_includes(&released).unwrap_err().to_string();
        assert!(renamed.contains("hold:\n  --user") && renamed.contains("new:\n  --login"), "{renamed}");
    }

    #[test]
    fn an_addition_can_be_forbidden() {
        let facts = |lines: &[&str]| Facts(lines.iter().map(|line| (*line).to_owned()).collect());
        facts(&["a"]).ensure_adds_nothing(&facts(&["a"])).unwrap();
        assert!(facts(&["a", "b"]).ensure_adds_nothing(&facts(&["a"])).is_err());
    }
}

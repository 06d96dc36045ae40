//! The deliberate changes to released interfaces, which `changes.txt` lists.
//!
//! Invariant: the guard accepts a change only if the changelog announces it under "Before you upgrade".

use anyhow::{Context, Result, bail, ensure};

use crate::facts::Facts;
use crate::interface::{InterfacePart, PARTS};
use crate::last_release;

const LIST: &str = include_str!("../changes.txt");
const CHANGELOG: &str = include_str!("../../CHANGELOG.md");

struct Change<'a> {
    /// The commit of the last release without the change.
    after: &'a str,
    /// Words from the changelog.
    announcement: &'a str,
    ended: Vec<PartFact<'a>>,
    begun: Vec<PartFact<'a>>,
}

struct PartFact<'a> {
    part: &'a str,
    fact: &'a str,
}

/// Turns the facts of the last release into those that this build must show.
pub(crate) fn apply(facts: &mut Facts, part: &str) -> Result<()> {
    for change in parse(LIST)? {
        change.apply(facts, part);
    }
    Ok(())
}

/// Fails unless each change is announced, and agrees with the recorded facts.
pub fn check() -> Result<()> {
    for change in parse(LIST)? {
        change.ensure_announced(CHANGELOG)?;
        change.ensure_recorded()?;
    }
    Ok(())
}

fn parse(list: &str) -> Result<Vec<Change<'_>>> {
    let mut changes = Vec::new();
    for line in list.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (label, text) = line.split_once(": ").unwrap_or_default();
        match (label.split_once(' '), changes.last_mut()) {
            _ if text.trim().is_empty() => bail!("a line of changes.txt lacks its text: {line}"),
            (Some(("after", after)), _) => {
                changes.push(Change { after, announcement: text, ended: Vec::new(), begun: Vec::new() });
            }
            (Some(("-", part)), Some(Change { ended, .. })) => ended.push(PartFact { part, fact: text }),
            (Some(("+", part)), Some(Change { begun, .. })) => begun.push(PartFact { part, fact: text }),
            _ => bail!("a line of changes.txt belongs to no change: {line}"),
        }
    }
    Ok(changes)
}

impl Change<'_> {
    fn apply(&self, facts: &mut Facts, part: &str) {
        for ended in self.ended.iter().filter(|ended| ended.part == part) {
            facts.remove(ended.fact);
        }
        for begun in self.begun.iter().filter(|begun| begun.part == part) {
            facts.add(begun.fact.to_owned());
        }
    }

    fn ensure_announced(&self, changelog: &str) -> Result<()> {
        let Self { after, announcement, .. } = self;
        let sections: Vec<&str> = changelog.split("\n## ").skip(1).collect();
        let names_commit = |section: &&str| section.lines().next().is_some_and(|title| title.contains(after));
        let next = sections.iter().position(names_commit).and_then(|position| position.checked_sub(1));
        let next = next.with_context(|| format!("the changelog has no release after {after}"))?;

        let preparation = sections[next].split("\n### ").find(|part| part.starts_with("Before you upgrade"));
        ensure!(
            plain(preparation.unwrap_or_default()).contains(&plain(announcement)),
            "\"Before you upgrade\" of the release after {after} lacks these words: {announcement}"
        );
        Ok(())
    }

    fn ensure_recorded(&self) -> Result<()> {
        let release = last_release()?;
        ensure!(release.ends_with(self.after), "{} is not the last release: remove its changes", self.after);

        for PartFact { part, fact } in &self.ended {
            let file = find_part(part)?.file(&release);
            ensure!(Facts::read(&file)?.remove(fact), "{} has no such fact: {fact}", file.display());
        }
        self.begun.iter().try_for_each(|begun| find_part(begun.part).map(drop))
    }
}

fn find_part(name: &str) -> Result<&'static InterfacePart> {
    PARTS.iter().find(|part| part.name == name).with_context(|| format!("there is no part {name}"))
}

/// Without line breaks and bold type.
fn plain(text: &str) -> String {
    text.replace("**", "").split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_preparation_for_the_next_release_announces_a_change() {
        let changelog = "# Log\n\n## 3\n\n### Before you upgrade\n\n- **It is\n  blue.** Really.\n\n### Added\n\n- Green\n\n\
            ## 2 (commit `bbb`)\n\n### Before you upgrade\n\n- Red\n\n## 1 (commit `aaa`)\n";
        let is_announced = |line| parse(line).unwrap()[0].ensure_announced(changelog).is_ok();

        assert!(is_announced("after bbb: It is blue. Really") && is_announced("after aaa: Red"));
        for line in ["after bbb: Green", "after bbb: Red", "after aaa: It is blue", "after ccc: Red"] {
            assert!(!is_announced(line), "{line}");
        }
    }

    #[test]
    fn a_change_replaces_only_the_facts_of_its_part() {
        let changes =
            parse("after aaa: words\n- one: x: 78\n+ one: x: 75\n- other: y\n+ other: z\n").unwrap();
        let mut facts = Facts::default();
        facts.add("x: 78".to_owned());
        facts.add("y".to_owned());

        changes[0].apply(&mut facts, "one");
        assert_eq!(["x: 78", "x: 75", "y", "z"].map(|fact| facts.remove(fact)), [false, true, true, false]);
    }

    #[test]
    fn a_fact_needs_an_announcement() {
        for list in ["- one: x\n", "after aaa: \n- one: x\n", "after aaa: words\none: x\n"] {
            assert!(parse(list).is_err(), "{list}");
        }
    }
}

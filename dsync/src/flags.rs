//! A message's flag set, and the three-way merge of source, local and last synced flags.

use account::MessageView;
use model::{Flag, Keyword, SystemFlag, SystemFlags};
use serde::{Deserialize, Serialize};

/// The flags of one message. Excludes `\Recent`, which is session state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flags {
    system: SystemFlags,
    /// Sorted and deduplicated.
    keywords: Vec<Keyword>,
}

impl FromIterator<Flag> for Flags {
    fn from_iter<I: IntoIterator<Item = Flag>>(flags: I) -> Self {
        let mut made = Self::default();
        for flag in flags {
            match flag {
                Flag::System(flag) => made.system.set(flag, true),
                Flag::Keyword(keyword) => made.keywords.push(keyword),
            }
        }
        made.keywords.sort();
        made.keywords.dedup();
        made
    }
}

impl Flags {
    pub fn of(message: &MessageView) -> Self {
        let keywords = message.keywords.iter().flat_map(|keywords| keywords.iter().cloned());
        message.flags.iter().map(Flag::System).chain(keywords.map(Flag::Keyword)).collect()
    }

    pub fn iter(&self) -> impl Iterator<Item = Flag> {
        let keywords = self.keywords.iter().cloned().map(Flag::Keyword);
        self.system.iter().map(Flag::System).chain(keywords)
    }

    pub fn has(&self, flag: &Flag) -> bool {
        match flag {
            Flag::System(flag) => self.system.contains(*flag),
            Flag::Keyword(keyword) => self.keywords.contains(keyword),
        }
    }

    /// The flags that are in `self` but not in `other`.
    pub fn difference(&self, other: &Self) -> Vec<Flag> {
        self.iter().filter(|flag| !other.has(flag)).collect()
    }

    /// Merges the source's flags and the local flags against their common base, `before`. A local change
    /// wins.
    ///
    /// Without a base the result is the union of both sets, except that the source's `\Deleted` is ignored.
    pub fn merged(before: Option<&Self>, theirs: &Self, ours: &Self) -> Self {
        let Some(before) = before else {
            let deleted = Flag::System(SystemFlag::Deleted);
            return ours.iter().chain(theirs.iter().filter(|flag| *flag != deleted)).collect();
        };
        let is_set = |flag: &Flag| {
            let changed_here = ours.has(flag) != before.has(flag);
            if changed_here { ours.has(flag) } else { theirs.has(flag) }
        };
        theirs.iter().chain(ours.iter()).filter(is_set).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(text: &str) -> Flags {
        text.split_whitespace().map(|flag| Flag::parse(flag).unwrap()).collect()
    }

    #[test]
    fn a_merge_prefers_local_flag_changes() {
        for (before, theirs, ours, merged) in [
            ("", "\\Seen", "", "\\Seen"),
            ("\\Seen", "", "\\Seen", ""),
            ("\\Seen", "", "\\Seen \\Flagged", "\\Flagged"),
            ("\\Seen", "\\Seen \\Answered", "", "\\Answered"),
            ("work", "work", "", ""),
            ("", "WORK", "work", "work"),
            ("a", "b", "c", "b c"),
        ] {
            let came_to = Flags::merged(Some(&flags(before)), &flags(theirs), &flags(ours));
            assert_eq!(came_to, flags(merged), "{before} | {theirs} | {ours}");
        }
        assert_eq!(
            Flags::merged(None, &flags("\\Seen \\Deleted"), &flags("work")),
            flags("\\Seen work"),
            "without a common state, changes cannot be attributed"
        );
    }
}

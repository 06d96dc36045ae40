//! Times in the arguments of commands.

use model::period;

use crate::admin::AdminError;
use crate::time::{self, typed};

/// The options and search keys that take an age, and where a few minutes are an unlikely one.
const LONG_AGES: [&str; 5] = ["--at", "--before", "before", "savedbefore", "sentbefore"];
/// Those where only a capital M raises a doubt.
const ANY_AGES: [&str; 6] = ["--since", "--unless-since", "--expires", "since", "savedsince", "sentsince"];

pub(crate) fn unix_s(text: &str) -> Result<i64, AdminError> {
    typed::unix_s(text, time::unix_s())
        .ok_or_else(|| AdminError::usage(format!("invalid time {text}; use {}", typed::EXAMPLES)))
}

/// A warning for each age that is read as minutes, although months may be meant.
pub(super) fn warnings<'a>(arguments: impl Iterator<Item = &'a str>) -> Vec<String> {
    let words: Vec<&str> = arguments.flat_map(|argument| argument.split(['=', ' '])).collect();
    let mut warnings = Vec::new();
    for [key, age] in words.array_windows() {
        let key = key.to_ascii_lowercase();
        let is_doubtful = LONG_AGES.contains(&&*key) || (ANY_AGES.contains(&&*key) && age.ends_with('M'));
        if let Some(number) = period::ambiguous_minutes(age).filter(|_| is_doubtful) {
            let verb = if age.len() > number.to_string().len() + 1 { "has" } else { "is" };
            warnings
                .push(format!("{age} {verb} {number} minutes: write {number}mo for months, or {number}min"));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::warnings;

    #[test]
    fn only_minutes_that_may_mean_months_get_a_warning() {
        for (command, count) in [
            ("restore ada --at 3M", 1),
            ("altmove -A --before=6m", 1),
            ("expunge ada SAVEDBEFORE 6m", 1),
            ("expunge ada savedbefore 1y6m", 1),
            ("undo ada --since 3M", 1),
            ("undo ada --since 30m", 0),
            ("restore ada --at 3min --mailbox 3M", 0),
        ] {
            assert_eq!(warnings(command.split(' ')).len(), count, "{command}");
        }
    }
}

//! `[[retention]]`: the periods for which removed mail is kept.

use std::time::Duration;

use crate::duration::MailPeriod;
use crate::file::Reader;
use crate::section::section;

section! {
    /// `[[retention]]`
    Retention requires ["keep"] {
        /// User names, with the wildcards * and ?. If several rules match, the longest period applies.
        users: Vec<String> = vec!["*".to_owned()],
        /// The age, since it was saved, until which removed mail is kept. "1y" is 365.25 days.
        keep: MailPeriod = MailPeriod::of(Duration::ZERO),
    }
}

pub(super) fn check(rules: &[Retention], reader: &mut Reader<'_>) {
    for (index, rule) in rules.iter().enumerate() {
        if rule.users.is_empty() {
            reader.complain_at(
                &format!("retention[{index}].users"),
                "name at least one user, or \"*\" for all",
            );
        }
    }
}

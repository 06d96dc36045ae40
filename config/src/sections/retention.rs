//! `[[retention]]`: the periods for which removed mail is kept.

use std::time::Duration;

use model::user_pattern::{AccountNames, exclusion};

use crate::duration::MailPeriod;
use crate::file::Reader;
use crate::section::section;

section! {
    /// `[[retention]]`
    Retention requires ["keep"] {
        /// User names, with the wildcards * and ?. "!" excludes. An account's former names count too, and so
        /// does an alias that is written out. If several rules
        /// match, the longest period applies.
        users: Vec<String> = vec!["*".to_owned()],
        /// The age, since it was saved, until which removed mail is kept. "1y" is 365.25 days.
        keep: MailPeriod = MailPeriod::of(Duration::ZERO),
    }
}

impl Retention {
    /// The period for which the rules keep an account's removed mail.
    pub fn longest(rules: &[Self], names: &AccountNames) -> Duration {
        let applying = rules.iter().filter(|rule| names.is_selected_by(&rule.users));
        applying.map(|rule| rule.keep.length).max().unwrap_or_default()
    }
}

pub(super) fn check(rules: &[Retention], reader: &mut Reader<'_>) {
    for (index, rule) in rules.iter().enumerate() {
        if rule.users.iter().all(|pattern| exclusion(pattern).is_some()) {
            reader.complain_at(
                &format!("retention[{index}].users"),
                "name at least one user, or \"*\" for all",
            );
        }
    }
}

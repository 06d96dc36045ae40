//! `[[retention]]`: the periods for which removed mail is kept.

use std::path::Path;
use std::time::Duration;

use toml::de::DeValue;

use crate::file::Reader;
use crate::section::section;
use crate::value::{Value, read_duration};

section! {
    /// `[[retention]]`
    Retention requires ["keep"] {
        /// User names, with the wildcards * and ?. If several rules match, the longest period applies.
        users: Vec<String> = vec!["*".to_owned()],
        /// The age, since it was saved, until which removed mail is kept. "1y" is 365.25 days.
        keep: RetentionPeriod = RetentionPeriod(Duration::ZERO),
    }
}

/// A duration of up to 100 years.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetentionPeriod(pub Duration);

impl Value for RetentionPeriod {
    fn read(value: &DeValue<'_>, _: &Path) -> Result<Self, String> {
        read_duration(value, (100, "100")).map(Self)
    }

    fn toml(&self) -> Option<String> {
        self.0.toml()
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

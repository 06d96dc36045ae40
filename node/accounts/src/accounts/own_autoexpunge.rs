//! A user's own `autoexpunge` periods, from fields such as `namespace/inbox/mailbox/Trash/autoexpunge`.
//!
//! Invariant: a value that cannot be read keeps the mail.

use std::collections::BTreeMap;
use std::time::Duration;

use account::owner::setup::Limits;

const UNITS: [(&str, u64); 5] =
    [("seconds", 1), ("minutes", 60), ("hours", 3600), ("days", 86_400), ("weeks", 604_800)];

/// Periods by mailbox, in the form of [`key`]. Zero keeps the mail.
pub(super) type Periods = BTreeMap<String, Duration>;

pub(super) fn of_fields(fields: &BTreeMap<String, String>) -> Periods {
    let own = |(name, value): (&String, &String)| {
        Some((key(auth::passdb::autoexpunge_mailbox(name)?), period(value).unwrap_or_default()))
    };
    fields.iter().filter_map(own).collect()
}

/// Replaces the periods of the common rules. A field for any other mailbox has no effect.
pub(super) fn apply(own: &Periods, limits: &mut Limits) {
    for (mailbox, period) in &mut limits.autoexpunge {
        if let Some(own) = own.get(&key(mailbox)) {
            *period = *own;
            limits.own_autoexpunge.push(mailbox.clone());
        }
    }
    limits.autoexpunge.retain(|(_, period)| !period.is_zero());
}

/// Field names have lost their letter case, and use the separator that clients see.
fn key(mailbox: &str) -> String {
    mailbox.to_ascii_lowercase().replace('.', "/")
}

/// Reads `30d` or `30 days`, but not `6m`, where months may be meant.
fn period(text: &str) -> Option<Duration> {
    model::period::check_unambiguous(text).ok()?;
    let text = text.trim().to_ascii_lowercase();
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
    let (_, seconds) = UNITS.iter().find(|(name, _)| name.starts_with(unit.trim()))?;
    Some(Duration::from_secs(number.parse::<u64>().ok()?.checked_mul(*seconds)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_replaces_or_ends_the_common_period() {
        let day = Duration::from_secs(86_400);
        for (value, expected) in
            [("0", None), ("never", None), ("6m", None), ("2d", Some(2 * day)), ("1 Week", Some(7 * day))]
        {
            let fields =
                [("userdb_namespace/inbox/mailbox/trash.old/autoexpunge".to_owned(), value.to_owned())];
            let autoexpunge = vec![("Junk".to_owned(), day), ("Trash/Old".to_owned(), day)];
            let mut limits = Limits { autoexpunge, ..Limits::default() };
            apply(&of_fields(&fields.into()), &mut limits);

            let rules = limits.autoexpunge;
            assert_eq!((rules[0].1, rules.get(1).map(|(_, period)| *period)), (day, expected), "{value}");
        }
    }
}

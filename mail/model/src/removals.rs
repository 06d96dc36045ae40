//! Thresholds for the mass-removal guard (R-L3G).
//!
//! A server, site or file system that has lost its mail looks the same as one whose user has deleted
//! everything. Code that only *infers* removals must therefore check these thresholds first.

/// Up to this many removals are accepted, unless they are most of the account.
const REMOVALS_MIN: u64 = 100;
/// Up to this many removals are always accepted, whatever the size of the account.
const EMPTYING_MIN: u64 = 20;

/// Whether this many inferred removals need confirmation, in an account with `messages` messages.
pub fn is_mass_removal(removals: u64, messages: u64) -> bool {
    removals > REMOVALS_MIN.max(messages / 20) || (removals > EMPTYING_MIN && removals > messages / 2)
}

/// Whether these inferred removals need confirmation because they leave nothing of a mailbox with `messages` messages.
pub fn is_emptying(removals: u64, messages: u64) -> bool {
    removals > EMPTYING_MIN && removals >= messages
}

/// Whether this many explicit removals within a few minutes should be logged.
pub fn is_burst(removals: u64, messages: u64) -> bool {
    removals > REMOVALS_MIN.max(messages / 10)
}

#[cfg(test)]
mod tests {
    use super::{is_burst, is_mass_removal};

    #[test]
    fn over_a_hundred_and_five_percent_or_over_twenty_and_half_is_a_mass_removal() {
        for (removals, messages, asked) in [
            (20, 20, false),
            (21, 41, true),
            (21, 42, false),
            (100, 200, false),
            (101, 1000, true),
            (101, 2020, false),
            (5000, 100_000, false),
            (5001, 100_000, true),
        ] {
            assert_eq!(is_mass_removal(removals, messages), asked, "{removals} of {messages}");
        }
    }

    #[test]
    fn over_a_hundred_and_over_ten_percent_is_a_burst() {
        for (removals, messages, told) in
            [(100, 100, false), (101, 101, true), (101, 1010, false), (5001, 50_000, true)]
        {
            assert_eq!(is_burst(removals, messages), told, "{removals} of {messages}");
        }
    }
}

//! Rate limit for Sieve warnings. A faulty script fails on every message, so each warning is logged once an
//! hour. Users control the text, so it is truncated and kept to one line.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use model::AccountId;
use parking_lot::Mutex;

const REPEAT_INTERVAL: Duration = Duration::from_secs(3600);
/// Maximum tracked warnings. If none has expired at this limit, the table is cleared.
const ENTRIES_MAX: usize = 10_000;
/// Maximum length of a warning, in characters.
const LENGTH_MAX: usize = 500;

#[derive(Default)]
pub(super) struct SieveLogLimiter(Mutex<HashMap<(AccountId, String), Instant>>);

impl SieveLogLimiter {
    /// Returns the sanitized text and records it, unless it was already logged for this account in the last
    /// hour.
    pub(super) fn admit(&self, account: AccountId, what: &str, now: Instant) -> Option<String> {
        let shown = |letter: char| if letter.is_control() { ' ' } else { letter };
        let what: String = what.chars().take(LENGTH_MAX).map(shown).collect();

        let mut said = self.0.lock();
        if said.len() >= ENTRIES_MAX {
            said.retain(|_, at| now.saturating_duration_since(*at) < REPEAT_INTERVAL);
        }
        if said.len() >= ENTRIES_MAX {
            said.clear();
        }

        let key = (account, what.clone());
        if said.get(&key).is_some_and(|at| now.saturating_duration_since(*at) < REPEAT_INTERVAL) {
            return None;
        }
        said.insert(key, now);
        Some(what)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_is_logged_once_an_hour_per_account() {
        let (seldom, now) = (SieveLogLimiter::default(), crate::time::now());
        let [ada, bob] = ["ada", "bob"].map(|user| AccountId::derive("roost", user, 0));
        for (account, what) in [(ada, "x"), (ada, "y"), (bob, "x")] {
            assert_eq!(seldom.admit(account, what, now).as_deref(), Some(what));
        }
        assert_eq!(seldom.admit(ada, "x", now + REPEAT_INTERVAL / 2), None);
        assert!(seldom.admit(ada, "x", now + REPEAT_INTERVAL).is_some());
    }

    #[test]
    fn a_warning_is_cut_to_one_short_line() {
        let ada = AccountId::derive("roost", "ada", 0);
        let long = format!("a\r\nb\u{1b}{}", "c".repeat(1 << 20));
        let output = SieveLogLimiter::default().admit(ada, &long, crate::time::now()).unwrap();
        assert!(output.starts_with("a  b cc") && output.len() == LENGTH_MAX, "{output}");
    }
}

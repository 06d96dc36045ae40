//! Decides whether one node is fitter than another.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A node is far slower than another if it takes this many times as long.
const SLOWER_BY: u64 = 5;

/// One node's results.
#[derive(Serialize, Deserialize)]
pub struct Fitness {
    pub(super) offer: Offer,
    /// By subject. A subject without a result is missing.
    pub(super) checks: BTreeMap<String, Check>,
}

/// What a node would do for the users of another.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Offer {
    /// It is drained, stopping or without a lease.
    Nothing,
    /// It has stepped aside itself, and returns early only if users would otherwise be refused.
    LastResort,
    Share,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Check {
    Works {
        ms: u64,
    },
    /// Users are served, but badly. A trouble that is no matter of time has the greatest `ms`.
    Impaired {
        ms: u64,
        trouble: Unfitness,
    },
    /// Users are refused.
    Fails(Unfitness),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Unfitness {
    pub why: String,
    pub next_step: String,
}

impl Fitness {
    pub(crate) fn troubled(&self) -> Vec<String> {
        let troubled = self.checks.iter().filter(|(_, check)| !matches!(check, Check::Works { .. }));
        troubled.map(|(subject, _)| subject.clone()).collect()
    }

    pub(crate) fn has_failure(&self) -> bool {
        self.checks.values().any(|check| matches!(check, Check::Fails(_)))
    }

    /// The trouble that `other` does not have, if that node would serve all of this one's users at least as well.
    pub(super) fn outdone_by(&self, other: &Self) -> Option<&Unfitness> {
        let mut failure = None;
        let mut impairment = None;
        let mut has_other_impairment = false;
        for (subject, own) in &self.checks {
            match (own, other.checks.get(subject)) {
                (Check::Fails(trouble), Some(Check::Works { .. })) => failure = failure.or(Some(trouble)),
                (Check::Fails(_), _) => {}
                (_, Some(Check::Fails(_))) => return None,
                (Check::Impaired { ms, trouble }, Some(Check::Works { ms: theirs }))
                    if *ms / SLOWER_BY >= *theirs =>
                {
                    impairment = impairment.or(Some(trouble));
                }
                (Check::Works { .. }, Some(Check::Impaired { .. })) => has_other_impairment = true,
                (Check::Works { .. } | Check::Impaired { .. }, _) => {}
            }
        }

        match other.offer {
            Offer::Nothing => None,
            Offer::LastResort => failure,
            Offer::Share => failure.or(impairment.filter(|_| !has_other_impairment)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is one subject: `?`, `fails`, or the time of its test.
    fn fitness(checks: &str, offer: Offer) -> Fitness {
        let check = |(subject, word): (usize, &str)| {
            let trouble = Unfitness { why: subject.to_string(), next_step: String::new() };
            let check = match word.parse() {
                Ok(ms @ ..1000) => Check::Works { ms },
                Ok(ms) => Check::Impaired { ms, trouble },
                Err(_) if word == "fails" => Check::Fails(trouble),
                Err(_) => return None,
            };
            Some((subject.to_string(), check))
        };
        Fitness { offer, checks: checks.split(' ').enumerate().filter_map(check).collect() }
    }

    fn reason(own: &str, other: &str, offer: Offer) -> Option<String> {
        fitness(own, Offer::Share).outdone_by(&fitness(other, offer)).map(|trouble| trouble.why.clone())
    }

    #[test]
    fn a_node_is_outdone_by_one_that_serves_all_its_users_and_more() {
        for (own, other, subject) in [
            ("9 fails", "9 9", "1"),
            ("fails fails", "fails 9", "1"),
            ("fails 9", "9 2000", "0"),
            ("2000 fails", "9 9", "1"),
            ("2000 9", "400 9", "0"),
            ("2000 2000", "2000 9", "1"),
        ] {
            assert_eq!(reason(own, other, Offer::Share).as_deref(), Some(subject), "{own} against {other}");
            assert_eq!(reason(other, own, Offer::Share), None, "{other} against {own}");
        }
    }

    #[test]
    fn a_shared_an_untested_or_another_trouble_moves_nothing() {
        for (own, other) in [
            ("9 fails", "9 fails"),
            ("9 fails", "9 2000"),
            ("9 fails", "9 ?"),
            ("9 fails", "fails 9"),
            ("2000 9", "9 2000"),
            ("2000", "401"),
            ("900", "1"),
        ] {
            assert_eq!(reason(own, other, Offer::Share), None, "{own} against {other}");
        }
    }

    #[test]
    fn only_a_failure_calls_back_a_node_that_stands_aside() {
        assert!(reason("fails", "9", Offer::LastResort).is_some());
        assert_eq!(reason("2000", "9", Offer::LastResort), None);
        assert_eq!(reason("fails", "9", Offer::Nothing), None);
    }
}

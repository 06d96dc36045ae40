//! Which users this node has served or deferred lately, so that nodes can be compared by what their users get.
//!
//! Successes are recorded only for a while after a failure, or after another node has asked.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::deferrals::ServiceStep;

const REMEMBER: Duration = Duration::from_secs(30);
/// For each step. The latest users stand for all.
const USERS_MAX: usize = 64;
/// Fewer users may each have a trouble of their own.
const DEFERRED_MIN: usize = 3;
/// One outcome prevails if it has this many times the users of the other.
const PREVAILS_BY: usize = 2;

/// What most users get from a step.
#[derive(Debug, PartialEq, Eq)]
pub enum UsualOutcome {
    Served,
    /// Both are of the latest deferral.
    Deferred {
        cause: String,
        ago: Duration,
    },
}

#[derive(Default)]
pub(super) struct UserShares {
    watched_until: Option<Instant>,
    /// The oldest come first.
    steps: BTreeMap<ServiceStep, Vec<LastOutcome>>,
}

struct LastOutcome {
    user: String,
    at: Instant,
    /// `None` for a success.
    cause: Option<String>,
}

impl UserShares {
    pub(super) fn watch(&mut self, now: Instant) {
        self.watched_until = Some(now + REMEMBER);
    }

    pub(super) fn is_watched(&self, now: Instant) -> bool {
        self.watched_until.is_some_and(|until| now < until)
    }

    pub(super) fn record(&mut self, step: ServiceStep, user: String, cause: Option<String>, now: Instant) {
        if cause.is_some() {
            self.watch(now);
        }

        let outcomes = self.steps.entry(step).or_default();
        outcomes.retain(|outcome| outcome.user != user);
        if outcomes.len() == USERS_MAX {
            outcomes.remove(0);
        }
        outcomes.push(LastOutcome { user, at: now, cause });
    }

    /// A step is missing if neither outcome prevails.
    pub(super) fn usual(&self, now: Instant) -> BTreeMap<ServiceStep, UsualOutcome> {
        let usual = |outcomes: &[LastOutcome]| {
            let recent = outcomes.iter().filter(|outcome| now < outcome.at + REMEMBER);
            let deferred = recent.clone().filter(|outcome| outcome.cause.is_some());
            let deferred_count = deferred.clone().count();
            let served_count = recent.count() - deferred_count;

            if deferred_count >= DEFERRED_MIN.max(PREVAILS_BY * served_count) {
                let latest = deferred.max_by_key(|outcome| outcome.at)?;
                Some(UsualOutcome::Deferred { cause: latest.cause.clone()?, ago: now - latest.at })
            } else {
                (served_count > PREVAILS_BY * deferred_count).then_some(UsualOutcome::Served)
            }
        };
        self.steps.iter().filter_map(|(step, outcomes)| Some((*step, usual(outcomes)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a user, who is deferred if it is a capital.
    fn usual(history: &str, after_s: u64) -> Option<UsualOutcome> {
        let now = crate::time::now();
        let mut shares = UserShares::default();
        for letter in history.chars() {
            let cause = letter.is_uppercase().then(|| letter.to_string());
            shares.record(ServiceStep::Read, letter.to_lowercase().to_string(), cause, now);
        }
        shares.usual(now + Duration::from_secs(after_s)).remove(&ServiceStep::Read)
    }

    #[test]
    fn a_step_fails_only_if_it_defers_several_users_and_most() {
        for history in ["ABC", "xABC", "abcABC", "xyABDC"] {
            let deferred = UsualOutcome::Deferred { cause: "C".into(), ago: Duration::from_secs(2) };
            assert_eq!(usual(history, 2), Some(deferred), "{history}");
        }
        for history in ["AAAAAA", "AB", "xyABC", "ABCa", "xA"] {
            assert_eq!(usual(history, 0), None, "{history}");
        }
        for history in ["x", "xyzAAAA", "ABCabc"] {
            assert_eq!(usual(history, 0), Some(UsualOutcome::Served), "{history}");
        }
    }

    #[test]
    fn old_outcomes_say_nothing() {
        assert_eq!(usual("ABC", 30), None);
        assert_eq!(usual("abc", 30), None);
    }
}

//! Every temporary failure that a client gets passes here, with its cause. The verdict names those that last.
//!
//! Invariants:
//! - No cause needs to be known here. A client's own mistake and a single failure are no finding.
//! - While nothing fails, a success costs one atomic load.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use account::Refused;
use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use session::{LoginFailed, ReadFailed, RecipientRefused, SpoolFailed};

use super::user_shares::{UserShares, UsualOutcome};
use crate::time;

/// Failures that are this far apart are more than the pause of a failover.
const LASTING_AFTER: Duration = Duration::from_secs(5);
/// A failure is forgotten after this long, because its client may never return.
const REMEMBER: Duration = Duration::from_secs(30);
/// This many failures in a row, or of different users, are no coincidence.
const SEVERAL: usize = 3;
/// For each step and protocol.
const SUBJECTS_MAX: usize = 256;
const TEXT_CHARS_MAX: usize = 400;

/// What a client has asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServiceStep {
    /// The check of the credentials, and the post-login programs.
    Authentication,
    /// Opening the account after that.
    Login,
    /// Finding a recipient.
    Lookup,
    /// Receiving a message's content.
    Spooling,
    Delivery,
    /// Looking for the changes of a mailbox.
    Scan,
    Read,
    Change,
    Submission,
}

impl ServiceStep {
    pub fn name(self) -> &'static str {
        match self {
            Self::Authentication => "authentication",
            Self::Login => "login",
            Self::Lookup => "lookup",
            Self::Spooling => "spooling",
            Self::Delivery => "delivery",
            Self::Scan => "scan",
            Self::Read => "read",
            Self::Change => "change",
            Self::Submission => "submission",
        }
    }

    /// Before these steps have passed, the name is whatever the client has typed, which may be a password.
    fn has_known_user(self) -> bool {
        !matches!(self, Self::Authentication | Self::Lookup | Self::Spooling)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientOutcome {
    Served,
    /// It says nothing about the service, like the client's own mistake or a full quota.
    Neutral,
    /// For this cause on our side.
    Deferred(String),
    /// The cause may lie in one file or one address, so it counts only with others.
    Isolated {
        subject: String,
        cause: String,
    },
}

impl ClientOutcome {
    pub fn of<'a, T, E>(result: &'a Result<T, E>) -> Self
    where
        Self: From<&'a E>,
    {
        result.as_ref().map_or_else(Self::from, |_| Self::Served)
    }

    /// For a message that the relay does not take now. An MTA answers 450 for one address or one sender's rate, and
    /// 452 4.5.3 for too many recipients.
    pub fn of_relay(why: &str) -> Self {
        if why.starts_with("450") || why.starts_with("452 4.5.3") {
            return Self::Neutral;
        }
        Self::Deferred(format!("the relay does not take a message: {why}"))
    }
}

impl From<&Refused> for ClientOutcome {
    fn from(refused: &Refused) -> Self {
        match refused {
            Refused::Unavailable(why) => Self::Deferred(why.clone()),
            Refused::NoSpace(_)
            | Refused::NotOwner
            | Refused::NoMajority
            | Refused::NotStored(_)
            | Refused::Unknown => Self::Deferred(refused.to_string()),
            Refused::NoMailbox(_)
            | Refused::MailboxGone
            | Refused::MailboxExists(_)
            | Refused::CannotDo { .. }
            | Refused::BadName(_)
            | Refused::Script(_)
            | Refused::Annotation(_)
            | Refused::Access(_)
            | Refused::Limit { .. }
            | Refused::OverQuota { .. } => Self::Neutral,
        }
    }
}

impl From<&LoginFailed> for ClientOutcome {
    fn from(failed: &LoginFailed) -> Self {
        match failed {
            LoginFailed::Unavailable(why) => Self::Deferred(why.clone()),
            LoginFailed::Credentials
            | LoginFailed::MechanismUnavailable
            | LoginFailed::PlaintextForbidden
            | LoginFailed::TooManySessions => Self::Neutral,
        }
    }
}

impl From<&RecipientRefused> for ClientOutcome {
    fn from(refused: &RecipientRefused) -> Self {
        match refused {
            RecipientRefused::Unavailable(why) => Self::Deferred(why.clone()),
            RecipientRefused::UnknownUser | RecipientRefused::BadAddress => Self::Neutral,
        }
    }
}

impl From<&SpoolFailed> for ClientOutcome {
    fn from(failed: &SpoolFailed) -> Self {
        match failed {
            SpoolFailed::NoSpace => Self::Deferred("no space is left for mail".to_owned()),
            SpoolFailed::Failed(why) => Self::Deferred(why.clone()),
        }
    }
}

impl From<&ReadFailed> for ClientOutcome {
    fn from(failed: &ReadFailed) -> Self {
        match failed {
            ReadFailed::Gone => Self::Neutral,
            ReadFailed::Unavailable(why) => Self::Deferred(why.clone()),
            // The cause names the file.
            ReadFailed::Failed(why) => Self::Isolated { subject: why.clone(), cause: why.clone() },
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ByStep {
    protocol: &'static str,
    step: &'static str,
}

/// A step that keeps failing.
#[derive(Debug, PartialEq, Eq)]
pub struct LastingFailure {
    pub step: ServiceStep,
    pub protocol: &'static str,
    /// Of the latest failure.
    pub user: Option<String>,
    pub cause: String,
}

#[derive(Default)]
pub struct Deferrals {
    pub(super) total: Family<ByStep, Counter>,
    /// Whether a success can change anything.
    is_alert: AtomicBool,
    failures: Mutex<BTreeMap<(ServiceStep, &'static str), StepFailures>>,
    /// Lock `failures` first.
    shares: Mutex<UserShares>,
}

#[derive(Default)]
struct StepFailures {
    /// Since the last success of any user.
    in_a_row: usize,
    /// By user, or by the subject of an isolated failure. A user's success ends the entry.
    subjects: BTreeMap<String, Failure>,
}

struct Failure {
    first: Instant,
    last: Instant,
    user: String,
    cause: String,
    is_isolated: bool,
}

impl Deferrals {
    pub fn record(&self, step: ServiceStep, protocol: &'static str, user: &str, outcome: ClientOutcome) {
        if outcome != ClientOutcome::Served || self.is_alert.load(Ordering::Relaxed) {
            // A login is recorded by its front end, which is not to blame for the owner.
            if step != ServiceStep::Login {
                self.count_user(step, user, &outcome);
            }
            self.record_at(step, protocol, user, outcome, time::now());
        }
    }

    /// For the owner's part of a login.
    pub fn record_opening(&self, user: &str, outcome: &ClientOutcome) {
        if *outcome != ClientOutcome::Served || self.is_alert.load(Ordering::Relaxed) {
            self.count_user(ServiceStep::Login, user, outcome);
        }
    }

    fn count_user(&self, step: ServiceStep, user: &str, outcome: &ClientOutcome) {
        let cause = match outcome {
            ClientOutcome::Neutral | ClientOutcome::Isolated { .. } => return,
            ClientOutcome::Served => None,
            ClientOutcome::Deferred(cause) => Some(shortened(cause)),
        };

        let mut shares = self.shares.lock();
        shares.record(step, shortened(user), cause, time::now());
        self.is_alert.store(true, Ordering::Relaxed);
    }

    /// Has the successes counted for a while, because another node wants to compare itself with this one.
    pub fn watch_users(&self) {
        let mut shares = self.shares.lock();
        shares.watch(time::now());
        self.is_alert.store(true, Ordering::Relaxed);
    }

    pub fn usual_outcomes(&self) -> BTreeMap<ServiceStep, UsualOutcome> {
        self.shares.lock().usual(time::now())
    }

    fn record_at(
        &self,
        step: ServiceStep,
        protocol: &'static str,
        user: &str,
        outcome: ClientOutcome,
        now: Instant,
    ) {
        let user = shortened(user);
        let (subject, cause, is_isolated) = match outcome {
            ClientOutcome::Neutral => return,
            ClientOutcome::Served => {
                if let Some(failures) = self.failures.lock().get_mut(&(step, protocol)) {
                    failures.in_a_row = 0;
                    failures.subjects.remove(&user);
                }
                return;
            }
            ClientOutcome::Deferred(cause) => (user.clone(), cause, false),
            ClientOutcome::Isolated { subject, cause } => (shortened(&subject), cause, true),
        };
        self.total.get_or_create(&ByStep { protocol, step: step.name() }).inc();

        let mut all = self.failures.lock();
        self.is_alert.store(true, Ordering::Relaxed);
        let failures = all.entry((step, protocol)).or_default();
        failures.forget_old(now);
        failures.in_a_row += usize::from(!is_isolated);

        let first = failures.subjects.get(&subject).map(|failure| failure.first);
        if first.is_none() && failures.subjects.len() >= SUBJECTS_MAX {
            failures.subjects.pop_last();
        }
        let failure =
            Failure { first: first.unwrap_or(now), last: now, user, cause: shortened(&cause), is_isolated };
        failures.subjects.insert(subject, failure);
    }

    pub fn lasting(&self, now: Instant) -> Vec<LastingFailure> {
        let mut all = self.failures.lock();
        all.values_mut().for_each(|failures| failures.forget_old(now));
        all.retain(|_, failures| !failures.subjects.is_empty());
        let shares = self.shares.lock();
        self.is_alert.store(!all.is_empty() || shares.is_watched(now), Ordering::Relaxed);
        drop(shares);

        let mut lasting = Vec::new();
        for (&(step, protocol), failures) in all.iter().filter(|(_, failures)| failures.are_lasting()) {
            lasting.extend(failures.latest().map(|latest| LastingFailure {
                step,
                protocol,
                user: step.has_known_user().then(|| latest.user.clone()),
                cause: latest.cause.clone(),
            }));
        }
        lasting
    }

    /// Whether a client has been deferred since `time`, and not been served after that.
    pub fn has_failure_since(&self, time: Instant) -> bool {
        self.failures.lock().values().filter_map(StepFailures::latest).any(|latest| latest.last >= time)
    }

    /// For failures whose cause the verdict names by itself, so that they do not outlast it.
    pub fn forget(&self) {
        self.failures.lock().clear();
    }

    /// For the same reason. They would otherwise count against this node when the cause has gone.
    pub fn forget_users(&self) {
        *self.shares.lock() = UserShares::default();
    }
}

impl StepFailures {
    fn forget_old(&mut self, now: Instant) {
        self.subjects.retain(|_, failure| now < failure.last + REMEMBER);
        if self.subjects.is_empty() {
            self.in_a_row = 0;
        }
    }

    fn latest(&self) -> Option<&Failure> {
        self.subjects.values().max_by_key(|failure| failure.last)
    }

    fn are_lasting(&self) -> bool {
        let mut failures = self.subjects.values();
        let first = failures.clone().map(|failure| failure.first).min();
        let are_spread =
            first.zip(self.latest()).is_some_and(|(first, latest)| latest.last >= first + LASTING_AFTER);

        self.in_a_row >= SEVERAL
            || (are_spread && self.subjects.len() >= SEVERAL)
            || failures.any(|failure| !failure.is_isolated && failure.last >= failure.first + LASTING_AFTER)
    }
}

fn shortened(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a user, then `+` for a success, `-` for a failure, `!` for an isolated one or `?` for a mistake, and
    /// then the second.
    fn is_finding(history: &str, asked_at_s: u64) -> bool {
        let deferrals = Deferrals::default();
        let start = time::now();
        for word in history.split(' ') {
            let (user, rest) = word.split_at(1);
            let (sign, second) = rest.split_at(1);
            let outcome = match sign {
                "+" => ClientOutcome::Served,
                "-" => ClientOutcome::Deferred("an unlisted cause".into()),
                "!" => ClientOutcome::Isolated { subject: user.into(), cause: "one file".into() },
                _ => ClientOutcome::Neutral,
            };
            let at = start + Duration::from_secs(second.parse().unwrap());
            deferrals.record_at(ServiceStep::Read, "imap", user, outcome, at);
        }
        !deferrals.lasting(start + Duration::from_secs(asked_at_s)).is_empty()
    }

    #[test]
    fn failures_that_last_are_a_finding() {
        for history in ["a-0 b+1 a-5", "a-0 a-0 a-0", "a-0 z+1 b-2 z+3 c-5", "a!0 b!2 c!5", "a-0 a?1 a-9"] {
            assert!(is_finding(history, 10), "{history}");
        }
    }

    #[test]
    fn a_pause_a_mistake_and_one_file_are_none() {
        for history in
            ["a-0", "a-0 b-0 c-1 z+1", "a-0 a+1 a-9", "a!0 a!5 a!6 a!9", "a?0 a?5 a?9", "a-0 a-5 a+6"]
        {
            assert!(!is_finding(history, 10), "{history}");
        }
    }

    #[test]
    fn a_finding_ends_although_its_clients_never_return() {
        assert!(is_finding("a-0 a-5 a-5", 34));
        assert!(!is_finding("a-0 a-5 a-5", 35));
        assert!(!is_finding("a-0 a-0 a-40", 40));
    }

    #[test]
    fn a_flood_of_names_is_bounded_and_none_is_shown() {
        let deferrals = Deferrals::default();
        for number in 0..2 * SUBJECTS_MAX {
            let outcome = ClientOutcome::Deferred(format!("cause {number}"));
            deferrals.record(ServiceStep::Authentication, "imap", &format!("secret{number}"), outcome);
        }
        assert!(deferrals.failures.lock().values().all(|failures| failures.subjects.len() == SUBJECTS_MAX));
        assert_eq!(deferrals.lasting(time::now())[0].user, None);
    }
}

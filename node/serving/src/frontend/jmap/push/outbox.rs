//! What waits to be pushed to each subscription, and when it may go.
//!
//! Invariants:
//! - A subscription has at most one message, into which later changes are merged, and at most one sender.
//! - A subscription that fails waits alone.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use jmap::States;
use model::AccountId;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

const ACCOUNTS_MAX: usize = 50_000;
const REQUESTS_OF_ACCOUNT_MAX: usize = 4;
/// After each failure in a row. After one more, the message is dropped.
const RETRY_DELAYS_S: [u64; 5] = [2, 10, 60, 300, 900];
/// For a push service that asks for fewer requests, and does not say for how long.
const THROTTLED_DELAY: Duration = Duration::from_secs(60);
const DELAY_MAX: Duration = Duration::from_secs(3600);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PushMessage {
    Verification,
    Changed(States),
}

impl PushMessage {
    fn followed_by(self, later: Self) -> Self {
        match (self, later) {
            (Self::Changed(earlier), Self::Changed(later)) => {
                Self::Changed(earlier.into_iter().chain(later).collect())
            }
            (_, later) => later,
        }
    }
}

#[derive(Default)]
pub(super) struct Outboxes(Mutex<HashMap<AccountId, AccountOutboxes>>);

struct AccountOutboxes {
    requests: Arc<Semaphore>,
    /// By subscription. `None` while its sender has nothing further to send.
    messages: HashMap<String, Option<PushMessage>>,
}

pub(super) enum Queued {
    /// The caller starts the sender, which takes a permit for each request.
    NeedsSender(Arc<Semaphore>),
    HasSender,
    Dropped,
}

impl Outboxes {
    pub(super) fn add(&self, account: AccountId, subscription: &str, message: PushMessage) -> Queued {
        let mut accounts = self.0.lock();
        if accounts.len() >= ACCOUNTS_MAX && !accounts.contains_key(&account) {
            return Queued::Dropped;
        }

        let outboxes = accounts.entry(account).or_insert_with(|| AccountOutboxes {
            requests: Arc::new(Semaphore::new(REQUESTS_OF_ACCOUNT_MAX)),
            messages: HashMap::new(),
        });
        match outboxes.messages.entry(subscription.to_owned()) {
            Entry::Occupied(mut entry) => {
                let merged = merge(entry.get_mut().take(), Some(message));
                entry.insert(merged);
                Queued::HasSender
            }
            Entry::Vacant(entry) => {
                entry.insert(Some(message));
                Queued::NeedsSender(Arc::clone(&outboxes.requests))
            }
        }
    }

    /// Returns `unsent` together with what has been added since. After `None`, the sender must end.
    pub(super) fn take(
        &self,
        account: AccountId,
        subscription: &str,
        unsent: Option<PushMessage>,
    ) -> Option<PushMessage> {
        let mut accounts = self.0.lock();
        let messages = &mut accounts.get_mut(&account)?.messages;
        let message = merge(unsent, messages.get_mut(subscription)?.take());

        if message.is_none() {
            messages.remove(subscription);
        }
        if messages.is_empty() {
            accounts.remove(&account);
        }
        message
    }
}

fn merge(earlier: Option<PushMessage>, later: Option<PushMessage>) -> Option<PushMessage> {
    earlier.into_iter().chain(later).reduce(PushMessage::followed_by)
}

/// What a push service has said about the next request.
#[derive(Clone, Copy)]
pub(super) enum Throttle {
    None,
    /// Status 429 without a time.
    Unspecified,
    RetryAfter(Duration),
}

/// The failures in a row of one subscription.
#[derive(Default)]
pub(super) struct Backoff {
    failures: usize,
}

impl Backoff {
    /// Counts a failure, and returns the time until the next request (RFC 8620 §7.2).
    pub(super) fn fail(&mut self, throttle: Throttle) -> Duration {
        let own =
            RETRY_DELAYS_S.get(self.failures).map_or(Duration::ZERO, |delay| Duration::from_secs(*delay));
        self.failures += 1;
        match throttle {
            Throttle::None => own,
            Throttle::Unspecified => own.max(THROTTLED_DELAY),
            Throttle::RetryAfter(asked) => own.max(asked.min(DELAY_MAX)),
        }
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.failures > RETRY_DELAYS_S.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(states: &[(&str, &str)]) -> PushMessage {
        PushMessage::Changed(
            states.iter().map(|(kind, state)| ((*kind).to_owned(), (*state).to_owned())).collect(),
        )
    }

    #[test]
    fn the_changes_behind_a_failed_push_become_one_message() {
        let outboxes = Outboxes::default();
        let account = model::user::account_id(&model::user::UserName::parse("ada", None).unwrap());
        let add = |id, states| matches!(outboxes.add(account, id, changed(states)), Queued::NeedsSender(_));

        assert!(add("a", &[("Email", "1"), ("Quota", "1")]));
        let failed = outboxes.take(account, "a", None);
        assert_eq!(
            [add("a", &[("Email", "2")]), add("a", &[("Email", "3")]), add("b", &[])],
            [false, false, true]
        );

        assert_eq!(outboxes.take(account, "a", failed), Some(changed(&[("Email", "3"), ("Quota", "1")])));
        assert_eq!(outboxes.take(account, "a", None), None);
        assert!(add("a", &[]));
    }

    #[test]
    fn a_push_service_can_lengthen_the_wait_but_not_shorten_it() {
        let after = |seconds| Throttle::RetryAfter(Duration::from_secs(seconds));
        let mut backoff = Backoff::default();
        let delays = [after(120), Throttle::Unspecified, after(0), Throttle::None, after(u64::MAX)]
            .map(|throttle| backoff.fail(throttle).as_secs());

        assert_eq!((delays, backoff.is_exhausted()), ([120, 60, 60, 300, 3600], false));
        backoff.fail(Throttle::None);
        assert!(backoff.is_exhausted());
    }
}

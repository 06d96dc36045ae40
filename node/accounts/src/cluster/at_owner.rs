//! The one way to an account's owner, for logins, sessions, deliveries, JMAP and commands.
//!
//! The caller makes single attempts. This loop chooses the node, waits for handovers and for an owner, and tries again.
//!
//! Invariants:
//! - No local attempt starts while the account is being handed over.
//! - An attempt is repeated only if it says so itself, which one that may have changed something must not.
//! - Retries are limited by [`Refusals`] and by the caller's time. The first attempt is made even without any time.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use model::AccountId;
use model::ownership::OwnerNode;

use super::refusals::{Refusal, Refusals};
use super::router::{RETRY_DELAY, Router};
use crate::time;

/// The node that serves an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccountRoute {
    Local,
    Node(u8),
}

/// The outcome of one attempt at one node.
pub enum Attempt<T> {
    /// A result for the caller, good or bad.
    Done(T),
    /// The account is leaving that node, or its owner cannot serve it at the moment.
    Moved,
    /// The node does not own the account, as of this version of its ownership map.
    NotOwner(u64),
    Unreachable(String),
}

impl<T> Attempt<T> {
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Attempt<U> {
        match self {
            Self::Done(done) => Attempt::Done(convert(done)),
            Self::Moved => Attempt::Moved,
            Self::NotOwner(version) => Attempt::NotOwner(version),
            Self::Unreachable(why) => Attempt::Unreachable(why),
        }
    }
}

/// Why the attempts were given up.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoOwner {
    #[error("no node owns the account now")]
    Unowned,
    #[error("the account has no owner that serves it")]
    NotServed,
    #[error("node {0} does not own the account, although this node's ownership map says so")]
    Denied(u8),
    #[error("node {node} owns the account, but cannot be reached: {why}")]
    Unreachable { node: u8, why: String },
}

/// Says of each of the given positions whether its attempt is over.
type Attempts<'a> = dyn Fn(AccountRoute, Vec<usize>) -> BoxFuture<'a, Vec<Attempt<()>>> + Sync + 'a;

/// The attempts for one account.
struct Pursuit {
    /// Among the caller's accounts.
    position: usize,
    account: AccountId,
    /// The owner at the last attempt.
    tried: OwnerNode,
    refusals: Refusals,
    failure: NoOwner,
}

impl Router {
    /// Makes attempts at the account's owner until one is done, for about `wait` at most.
    pub async fn at_owner<T: Send, F: Future<Output = Attempt<T>> + Send>(
        &self,
        account: AccountId,
        wait: Duration,
        attempt: impl Fn(AccountRoute) -> F + Sync,
    ) -> Result<T, NoOwner> {
        let result = parking_lot::Mutex::new(None);
        let keep = |done| *result.lock() = Some(done);
        let attempt = |route, _| attempt(route).map(|attempt| vec![attempt.map(keep)]).boxed();

        let failure = self.at_owners(&[account], wait, &attempt).await.pop();
        result.lock().take().ok_or(failure.map_or(NoOwner::NotServed, |(_, why)| why))
    }

    /// Waits for the account to have an owner.
    pub async fn wait_for_owner(&self, account: AccountId, wait: Duration) -> Result<AccountRoute, NoOwner> {
        self.at_owner(account, wait, |route| std::future::ready(Attempt::Done(route))).await
    }

    /// Like [`Self::at_owner`], for several accounts, which `attempts` knows by their positions. Those that another node
    /// owns share an attempt, and each local one has its own. Returns the positions that were given up.
    pub fn at_owners<'a, 'b: 'a>(
        &'a self,
        accounts: &[AccountId],
        wait: Duration,
        attempts: &'a Attempts<'b>,
    ) -> BoxFuture<'a, Vec<(usize, NoOwner)>> {
        let until = time::now() + wait;
        let mut pending = Vec::new();
        for (position, &account) in accounts.iter().enumerate() {
            let refusals = Refusals::default();
            pending.push(Pursuit {
                position,
                account,
                tried: OwnerNode::Unowned,
                refusals,
                failure: NoOwner::Unowned,
            });
        }

        Box::pin(async move {
            let mut given_up = Vec::new();
            loop {
                let groups = self.group_by_owner(pending).into_iter();
                let missed = join_all(groups.map(|group| self.try_group(group, attempts))).await;
                pending = missed.into_iter().flatten().collect();
                given_up.extend(pending.extract_if(.., |one| !one.refusals.allow_retry()));

                if pending.is_empty() || !self.wait_for_next_attempt(&pending, until).await {
                    return given_up
                        .into_iter()
                        .chain(pending)
                        .map(|one| (one.position, one.failure))
                        .collect();
                }
            }
        })
    }

    fn group_by_owner(&self, pending: Vec<Pursuit>) -> Vec<Vec<Pursuit>> {
        let mut groups = Vec::new();
        let mut by_node: BTreeMap<u8, Vec<Pursuit>> = BTreeMap::new();
        for mut one in pending {
            one.tried = self.owner(one.account);
            match one.tried {
                OwnerNode::Node(node) => by_node.entry(node).or_default().push(one),
                OwnerNode::Local | OwnerNode::Unowned => groups.push(vec![one]),
            }
        }

        groups.extend(by_node.into_values());
        groups
    }

    /// Makes one attempt for accounts with the same owner. Returns those for which it is not over.
    async fn try_group(&self, mut group: Vec<Pursuit>, attempts: &Attempts<'_>) -> Vec<Pursuit> {
        let Some(first) = group.first_mut() else { return group };
        let route = match first.tried {
            OwnerNode::Node(node) => AccountRoute::Node(node),
            OwnerNode::Local if self.is_local_after_handover(first.account).await => AccountRoute::Local,
            OwnerNode::Local => return group,
            OwnerNode::Unowned => {
                first.failure = NoOwner::Unowned;
                self.request_ownership(first.account);
                return group;
            }
        };

        let outcomes = attempts(route, group.iter().map(|one| one.position).collect()).await;
        let mut missed = Vec::new();
        let mut newest_version = None;
        let mut is_unreachable = false;
        for (mut one, outcome) in group.into_iter().zip(outcomes) {
            one.failure = match (outcome, route) {
                (Attempt::Done(()), _) => continue,
                (Attempt::Moved, _) | (_, AccountRoute::Local) => NoOwner::NotServed,
                (Attempt::NotOwner(version), AccountRoute::Node(node)) => {
                    newest_version = newest_version.max(Some(version));
                    one.refusals.record(Refusal { node, version }, self.current_version());
                    NoOwner::Denied(node)
                }
                (Attempt::Unreachable(why), AccountRoute::Node(node)) => {
                    is_unreachable = true;
                    NoOwner::Unreachable { node, why }
                }
            };
            missed.push(one);
        }

        if is_unreachable {
            self.count_retry("unreachable");
        }
        if let Some(version) = newest_version {
            self.count_retry("not_owner");
            self.catch_up(version).await;
        }
        missed
    }

    /// Waits for the retry delay, unless an owner has changed. Returns false once `until` has passed, or if no more
    /// ownership updates will arrive.
    async fn wait_for_next_attempt(&self, pending: &[Pursuit], until: Instant) -> bool {
        let mut version = self.version();
        version.borrow_and_update();
        if time::now() >= until {
            return false;
        }

        let has_moved = |one: &Pursuit| {
            self.owner(one.account) != one.tried || self.is_handing_over(one.account, one.tried)
        };
        pending.iter().any(has_moved)
            || self.wait(&mut version, until.min(time::now() + RETRY_DELAY)).await
            || (!self.is_closed() && time::now() < until)
    }

    fn is_handing_over(&self, account: AccountId, owner: OwnerNode) -> bool {
        owner == OwnerNode::Local && self.departures.is_leaving(account.bucket())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;
    use crate::cluster::router::tests::{FakeOwnership, account};
    use crate::telemetry::metrics::Metrics;

    const LONG: Duration = Duration::from_secs(600);

    fn router() -> (Arc<FakeOwnership>, Router) {
        let owners = Arc::new(FakeOwnership::default());
        (owners.clone(), Router::new(owners, None, Metrics::new()))
    }

    #[tokio::test]
    async fn closing_the_router_ends_waits_for_an_owner() {
        let (owners, router) = router();
        let ada = account("ada");
        owners.set(ada, OwnerNode::Unowned);
        let later = time::now() + LONG;
        let (route, ()) = tokio::join!(router.wait_for_owner(ada, LONG), async {
            tokio::task::yield_now().await;
            router.close();
        });
        assert_eq!(route, Err(NoOwner::Unowned));
        assert!(!router.wait_for_next_attempt(&[], later).await);
        owners.set(ada, OwnerNode::Node(2));
        assert_eq!(
            router.wait_for_owner(ada, LONG).await,
            Ok(AccountRoute::Node(2)),
            "what is known is known"
        );
        assert!(time::now() < later - Duration::from_secs(500));
    }

    #[tokio::test]
    async fn waiting_for_an_owner_ends_at_a_grant_or_the_deadline() {
        let (owners, router) = router();
        let ada = account("ada");
        owners.set(ada, OwnerNode::Unowned);
        assert!(router.wait_for_owner(ada, Duration::from_millis(50)).await.is_err());
        assert_eq!(*owners.wanted.lock(), [ada]);
        let (route, ()) = tokio::join!(router.wait_for_owner(ada, Duration::from_secs(10)), async {
            tokio::time::sleep(Duration::from_millis(20)).await;
            owners.set(ada, OwnerNode::Node(3));
        });
        assert_eq!(route, Ok(AccountRoute::Node(3)));
        assert_eq!(router.wait_for_owner(account("grace"), Duration::ZERO).await, Ok(AccountRoute::Local));
    }

    #[tokio::test]
    async fn no_local_attempt_is_made_during_a_handover() {
        let (owners, router) = router();
        let ada = account("ada");
        router.departures.begin(ada.bucket());

        let (route, ()) = tokio::join!(router.wait_for_owner(ada, LONG), async {
            tokio::task::yield_now().await;
            owners.set(ada, OwnerNode::Node(2));
            router.departures.end(ada.bucket());
        });
        assert_eq!(route, Ok(AccountRoute::Node(2)));
    }

    #[tokio::test]
    async fn a_failure_that_is_done_is_not_repeated() {
        let (_, router) = router();
        let count = Mutex::new(0);
        let fail = |_| {
            *count.lock() += 1;
            std::future::ready(Attempt::Done(Err::<(), _>("unknown outcome")))
        };

        assert_eq!(router.at_owner(account("ada"), LONG, fail).await, Ok(Err("unknown outcome")));
        assert_eq!(*count.lock(), 1);
    }

    #[tokio::test]
    async fn the_accounts_of_a_node_share_an_attempt_and_only_the_missed_ones_get_another() {
        let (owners, router) = router();
        let accounts = ["ada", "grace", "local", "denied"].map(account);
        for remote in [0, 1] {
            owners.set(accounts[remote], OwnerNode::Node(2));
        }
        owners.set(accounts[3], OwnerNode::Node(4));

        let made = Mutex::new(Vec::new());
        let attempts = |route, positions: Vec<usize>| {
            made.lock().push((route, positions.clone()));
            let outcome = |position| match (route, position) {
                (AccountRoute::Node(2), 1) => {
                    owners.set(accounts[1], OwnerNode::Node(3));
                    Attempt::NotOwner(router.current_version())
                }
                (AccountRoute::Node(4), _) => Attempt::NotOwner(router.current_version()),
                _ => Attempt::Done(()),
            };
            std::future::ready(positions.into_iter().map(outcome).collect()).boxed()
        };

        assert_eq!(router.at_owners(&accounts, LONG, &attempts).await, [(3, NoOwner::Denied(4))]);
        let mut made = made.lock().clone();
        made.retain(|(route, _)| *route != AccountRoute::Node(4));
        let expected = [
            (AccountRoute::Local, vec![2]),
            (AccountRoute::Node(2), vec![0, 1]),
            (AccountRoute::Node(3), vec![1]),
        ];
        assert_eq!(made, expected);
    }
}

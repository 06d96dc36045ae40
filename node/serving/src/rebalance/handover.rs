//! Hands over buckets whose accounts are in use (L-CN3). This is the old owner's side.
//!
//! A handover has four steps:
//! 1. New sessions and deliveries for the bucket are blocked.
//! 2. Sessions finish their current command and pause.
//! 3. Accounts finish their work in progress and start no more.
//! 4. One Raft entry transfers ownership. The paused sessions and blocked requests continue at the new owner.
//!
//! Invariants:
//! - Once the other node may own the bucket, this node starts no work for its accounts.
//! - A handover that is not ready within [`HANDOVER_TIMEOUT`] is cancelled, and everything resumes here unaffected.
//! - A bucket stays while one of its accounts is waiting for committed data to appear on the volume. A new
//!   owner would restart that wait, so each move would delay the alarm.
//! - A session gets each response from the old owner or the new one, never from both.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures::stream::{self, StreamExt};
use jobs::{Job, Next, Trigger};
use model::AccountId;
use model::ownership::OwnerNode;
use tokio::sync::watch;

use crate::accounts::Account;
use crate::cluster::departures::{
    CLIENTS_WAIT, CONCURRENT_MAX, HandoverError, HandoverNotice, HandoverOutcome, any_account,
};
use crate::rebalance::plan::pick_successor;
use crate::services::Services;
use crate::services::pause::{BucketPause, HANDOVER_TIMEOUT};
use crate::time;

/// How long to wait for the local bucket map to show an ownership change.
pub(crate) const MAP_UPDATE_WAIT: Duration = Duration::from_secs(2);
/// Interval between checks for requested handovers if the bucket map does not change.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for a node to hand over all its accounts.
const HAND_OVER_ALL_WAIT: Duration = Duration::from_secs(8);

/// Starts the handovers requested in the bucket map.
pub struct StartHandovers(pub Arc<Services>);

#[async_trait]
impl Job for StartHandovers {
    fn name(&self) -> String {
        "start handovers".into()
    }

    /// A handover that ends makes room for another.
    fn trigger(&self) -> Trigger {
        let router = &self.0.router;
        Trigger::every(POLL_INTERVAL).or_on(router.version()).or_on(router.departures.moving.subscribe())
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        for (bucket, to) in self.0.router.pending_handovers() {
            if self.0.router.departures.begin(bucket) {
                tokio::spawn(hand_over_bucket(Arc::clone(&self.0), bucket, to));
            }
        }
        Ok(Next::OnTrigger)
    }
}

/// Hands over one bucket, or resumes it on failure. The caller has marked it as leaving.
async fn hand_over_bucket(services: Arc<Services>, bucket: u16, to: u8) {
    let mut pause = BucketPause::begin(&services.sessions, bucket);
    let BucketPause { started, sessions, .. } = pause;

    let left = quiesce_and_transfer(&services, bucket, &mut pause).await;
    match &left {
        Ok(accounts) => {
            services.registry.release_bucket(bucket);
            services.router.wait_until_moved(bucket, started + HANDOVER_TIMEOUT + MAP_UPDATE_WAIT).await;
            pause.end(HandoverOutcome::Left);
            let ms = millis(started);
            tracing::info!(bucket, to, accounts, sessions, ms, "accounts have moved to another node");
        }
        Err(why) => {
            tracing::warn!(bucket, to, %why, ms = millis(started), "handover failed; the accounts stay here");
            services.router.cancel_handover(bucket, time::now() + MAP_UPDATE_WAIT).await;
            services.registry.resume_bucket(bucket);
            pause.end(HandoverOutcome::Cancelled);
        }
    }
    services.router.departures.end(bucket);
}

fn millis(started: Instant) -> u64 {
    u64::try_from(time::now().saturating_duration_since(started).as_millis()).unwrap_or(u64::MAX)
}

/// Waits for the bucket's sessions and accounts to pause, then transfers it. Returns the number of accounts
/// moved.
async fn quiesce_and_transfer(
    services: &Services,
    bucket: u16,
    pause: &mut BucketPause,
) -> Result<usize, HandoverError> {
    let accounts = pause.quiesce(&services.registry).await?;
    if services.registry.is_retrying_open(bucket) {
        return Err(HandoverError::StaleView);
    }

    services.router.hand_over(bucket).await?;
    Ok(accounts)
}

impl Services {
    /// Hands over the open accounts before shutdown, and from then on each that is asked for. Returns the number of
    /// buckets that remain.
    pub async fn hand_over_all(&self) -> usize {
        self.router.departures.all.send_replace(true);
        self.hand_over_open().await
    }

    /// Hands every open account to the other nodes, spread by weight. Returns the number of buckets that remain. Takes
    /// at most [`HAND_OVER_ALL_WAIT`].
    pub async fn hand_over_open(&self) -> usize {
        if self.router.handover_targets().is_empty() {
            return 0;
        }

        let buckets: Vec<u16> = self.registry.buckets().into_iter().collect();
        let away = stream::iter(buckets).for_each_concurrent(CONCURRENT_MAX, |bucket| self.hand_over(bucket));
        // Any remaining buckets become free when this node's coordination session closes.
        let _ = tokio::time::timeout(HAND_OVER_ALL_WAIT, away).await;
        self.registry.buckets().len()
    }

    /// Returns a notice for a session that attaches during or after a handover. The handover does not wait
    /// for this session, but the session follows the account.
    pub fn late_handover_notice(self: &Arc<Self>, account: &Arc<Account>) -> Option<HandoverNotice> {
        if !self.router.is_moving_or_remote(account.id) && !account.has_moved() {
            return None;
        }

        let (sender, outcome) = watch::channel(None);
        let services = Arc::clone(self);
        let account = Arc::clone(account);
        tokio::spawn(async move {
            services.router.departures.wait_for_handover(account.id.bucket()).await;
            // The account may have moved away and returned as a new instance.
            let left = account.has_moved() || services.router.owner(account.id) != OwnerNode::Local;
            // The session may have ended.
            let _ = sender.send(Some(if left { HandoverOutcome::Left } else { HandoverOutcome::Cancelled }));
        });
        Some(HandoverNotice { busy: None, outcome, clients_until: time::now() + CLIENTS_WAIT })
    }

    /// Waits for any handover of the account to finish. Call this before starting work for it. A stopping
    /// node first hands the account over, so that the request goes to the new owner.
    pub async fn wait_for_handover(&self, account: AccountId) {
        let bucket = account.bucket();
        if *self.router.departures.all.borrow() {
            self.hand_over(bucket).await;
        } else {
            self.router.departures.wait_for_handover(bucket).await;
        }
    }

    async fn hand_over(&self, bucket: u16) {
        if self.router.owner(any_account(bucket)) == OwnerNode::Local {
            self.request_handover(bucket).await;
        }
        self.router.departures.wait_for_handover(bucket).await;
    }

    /// Requests the handover of a local bucket to another node and waits for it, with a timeout.
    async fn request_handover(&self, bucket: u16) {
        let Some(to) = pick_successor(bucket, &self.router.handover_targets()) else { return };
        if let Err(why) = self.router.request_handover(bucket, to).await {
            tracing::warn!(bucket, to, %why, "cannot start a bucket handover");
            return;
        }

        let until = time::now() + HANDOVER_TIMEOUT + MAP_UPDATE_WAIT;
        let account = any_account(bucket);
        let mut version = self.router.version();
        while self.router.owner(account) == OwnerNode::Local {
            version.borrow_and_update();
            let changed = tokio::time::timeout_at(until.into(), version.changed()).await;
            if changed.is_err() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;
    use crate::cluster::departures::Departures;

    #[test]
    fn any_account_is_in_the_given_bucket() {
        for bucket in [0, 1, 255, 256, 40_000, u16::MAX] {
            assert_eq!(any_account(bucket).bucket(), bucket);
        }
    }

    #[tokio::test]
    async fn new_work_waits_during_the_handover_of_its_bucket() {
        let departures = Arc::new(Departures::default());
        assert!(departures.begin(7) && !departures.begin(7));
        assert!(departures.is_leaving(7) && !departures.is_leaving(8));
        departures.wait_for_handover(8).await;
        let waiting = tokio::spawn({
            let departures = Arc::clone(&departures);
            async move { departures.wait_for_handover(7).await }
        });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        departures.end(7);
        waiting.await.unwrap();
    }

    #[tokio::test]
    async fn a_session_that_ends_is_not_waited_for() {
        let (sender, outcome) = watch::channel(None);
        let (busy, mut arrived) = mpsc::channel(1);
        let handover = HandoverNotice { busy: Some(busy), outcome, clients_until: time::now() };
        let (stays, ends) = (handover.clone(), handover.clone());
        drop((handover, ends));
        let arriving = tokio::spawn(stays.wait_for_outcome());
        assert_eq!(arrived.recv().await, None);
        sender.send_replace(Some(HandoverOutcome::Left));
        assert_eq!(arriving.await.unwrap(), HandoverOutcome::Left);
    }
}

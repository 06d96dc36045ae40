//! The checks and waits around a request to an account's owner.

mod grantees;
mod peer_wait;
mod quorum_wait;
pub(super) mod rescans;
pub mod restore_mark;
pub mod rollback_check;
mod spool_sync;
mod suspended;
mod uid_wait;

use std::time::Duration;

use account::api::AccountResponse;
use account::{Change, Maintenance, Refused, Reply, Request};
use futures::future::BoxFuture;
use store::format::dbox::Freed;
use store::volume_io::NotRun;
use tokio::sync::oneshot;

use super::{Account, WAITING_MAX};
use crate::accounts::queue::Phase;
use crate::pool::Urgency;

impl Account {
    /// Sends a request to the owner. A successful reply means that the change is durable.
    pub async fn request(&self, request: Request) -> Result<AccountResponse, Refused> {
        if request.is_user_change()
            && let Some(why) = self.shared.standby.reason()
        {
            return Err(Refused::Unavailable(why.into()));
        }

        let again = request.added().is_some().then(|| request.clone());
        match (self.request_even_on_standby(request).await, again) {
            (Err(Refused::NoSpace(_)), Some(again)) if self.make_room().await => {
                self.request_even_on_standby(again).await
            }
            (answer, _) => answer,
        }
    }

    /// If only the home is full, as at a filesystem quota, destroys its removed mail. Returns whether there was any.
    async fn make_room(&self) -> bool {
        if self.volumes.is_full() {
            return false;
        }

        let purge = async || match self.request_even_on_standby(Maintenance::MakeRoom.into()).await {
            Ok(AccountResponse { reply: Reply::Purged(freed), .. }) => freed,
            Ok(_) | Err(_) => Freed::default(),
        };
        let mut freed = purge().await;
        if freed.octets == 0 && freed.waits_a_second() {
            tokio::time::sleep(Duration::from_secs(1)).await;
            freed = purge().await;
        }
        freed.octets > 0
    }

    /// Like [`Self::request`], for mail that this site has already and must not lose.
    pub fn request_even_on_standby(
        &self,
        mut request: Request,
    ) -> BoxFuture<'_, Result<AccountResponse, Refused>> {
        Box::pin(async move {
            let monitor = &self.shared.volumes.root.monitor;
            let scan = request.scan();
            if let Some(obstacle) = self.obstacle() {
                return self.reply_without_owner(obstacle, scan);
            }

            if let Some(answer) = self.wait_for_quorum(&request).await {
                return answer;
            }
            self.wait_for_rollback_check(&request).await;
            if let Some(response) = self.skip_rescan(&request) {
                return Ok(response);
            }
            self.make_stable(&request).await;
            if let Request::Change(Change::Grant { mailbox, grants }) = &mut request
                && !grants.is_empty()
            {
                self.refresh_users().await?;
                self.resolve_grantees(mailbox, grants).await?;
            }

            // The volume may have been suspended during those waits.
            if let Some(obstacle) = self.obstacle() {
                return self.reply_without_owner(obstacle, scan);
            }
            if self.queue.lock().requests() >= WAITING_MAX {
                return self.reply_without_owner(NotRun::Overloaded, scan);
            }
            let adds = request.added().is_some() || matches!(request, Request::Change(Change::Copy { .. }));
            if adds && let Some(why) = self.shared.replicator.refusal(&self.names()) {
                return Err(Refused::Unavailable(why));
            }

            let waits = uid_wait::waits_for_uids(&request);
            let urgency =
                if matches!(request, Request::Sync(_)) { Urgency::Bulk } else { Urgency::current() };
            let (sender, answer) = oneshot::channel();
            if !self.schedule_as(urgency, |queue| queue.waiting.push((request, sender))) {
                return Err(if self.queue.lock().phase() >= Phase::Retiring {
                    Refused::NotOwner
                } else {
                    Refused::Unavailable("this node is stopping".into())
                });
            }

            tokio::select! {
                biased;
                // The channel closes only if the owner died with the request, so the outcome is unknown.
                answer = answer => match answer.unwrap_or(Err(Refused::Unknown)) {
                    Ok(response) if adds && !self.wait_for_peer_ack(&response).await => Err(Refused::Unknown),
                    Ok(response) if waits => Ok(self.wait_for_uids(response).await),
                    answer => {
                        if matches!(answer, Err(Refused::NotStored(_) | Refused::NoSpace(_))) {
                            self.volumes.report_write_failure();
                        }
                        answer
                    }
                },
                obstacle = self.wait_for_obstacle(), if scan.is_some() => self.reply_without_owner(obstacle, scan),
                () = monitor.wait_abandoned() => Err(Refused::Unknown),
                () = self.load.wait_stuck() => Err(Refused::Unknown),
            }
        })
    }

    /// In the semi-synchronous modes, waits for a peer site to acknowledge the new messages. Returns `false`
    /// only if the mode is `semi-require` and no peer acknowledged them in time.
    async fn wait_for_peer_ack(&self, response: &AccountResponse) -> bool {
        self.shared.replicator.wait_for_ack(self, response).await
    }
}

//! Handles account requests while the mail volume is unresponsive or full.

use std::sync::Arc;
use std::time::Duration;

use account::api::fencing::WatchedVolume;
use account::api::{AccountResponse, Reply};
use account::{Refused, Scan};
use async_trait::async_trait;
use jobs::{Job, Next, Trigger};
use store::volume_io::NotRun;

use crate::accounts::{Account, Registry};

impl Registry {
    /// Whether free space has fallen into the reserve, so that new mail must be refused.
    pub fn is_full(&self) -> bool {
        self.shared.monitor.space().is_some_and(|space| self.shared.limits.full(space).is_some())
    }

    /// Reports a failed write to the volume monitor.
    pub fn report_write_failure(&self) {
        self.shared.monitor.report_write_failure();
    }

    /// Refuses all queued requests that have not started.
    pub fn refuse_waiting(&self) {
        for account in self.watched() {
            account.refuse_waiting(NotRun::Suspended);
        }
    }
}

impl Account {
    /// The reply to a request that cannot be started. A scan gets the current snapshot, and other requests are refused.
    pub(in crate::accounts) fn reply_without_owner(
        &self,
        why: NotRun,
        scan: Option<Scan>,
    ) -> Result<AccountResponse, Refused> {
        if let Some(scan) = scan
            && let Some(snapshot) = self.servable_snapshot().filter(|snapshot| scan.can_be_skipped(snapshot))
        {
            return Ok(AccountResponse { reply: Reply::Done, snapshot });
        }
        Err(Refused::Unavailable(why.to_string()))
    }

    /// Replies to the queued requests that have not started.
    pub(in crate::accounts) fn refuse_waiting(&self, why: NotRun) {
        let waiting = std::mem::take(&mut self.queue.lock().waiting);
        for (request, sender) in waiting {
            // The caller may have stopped waiting.
            let _ = sender.send(self.reply_without_owner(why, request.scan()));
        }
    }
}

/// Refuses the accounts' queued requests whenever the volume is suspended.
pub struct RefuseQueuedRequests(pub Arc<Registry>);

#[async_trait]
impl Job for RefuseQueuedRequests {
    fn name(&self) -> String {
        "refuse requests while the volume hangs".into()
    }

    /// The refusal is repeated, because a request may have been queued concurrently.
    fn trigger(&self) -> Trigger {
        Trigger::every(Duration::from_secs(1))
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        self.0.shared.monitor.wait_suspended().await;
        self.0.refuse_waiting();
        Ok(Next::OnTrigger)
    }
}

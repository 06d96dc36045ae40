//! Warns about replicated messages whose bodies are overdue.
//!
//! Clients cannot see a message until its body arrives, so the delay would otherwise go unnoticed.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jobs::{Job, Next, Trigger};
use model::ownership::OwnerNode;

use crate::host::Host;
use crate::time;

/// A warning is logged once an account has had pending bodies for this long.
const WARN_AFTER: Duration = Duration::from_secs(600);
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Returns the user on this node whose account has had pending bodies the longest, and for how long.
pub fn longest_pending(host: &dyn Host) -> Option<(String, Duration)> {
    let accounts = host.active_accounts();
    let waiting = accounts.iter().filter_map(|account| Some((account.pending_bodies_since_us()?, account)));
    // An account that has moved is reported by its new owner.
    let ours = waiting.filter(|(_, account)| host.owner(account.id()) == OwnerNode::Local);
    let (since_us, account) = ours.min_by_key(|(since_us, _)| *since_us)?;
    Some((account.user().to_owned(), Duration::from_micros(time::unix_us().saturating_sub(since_us))))
}

/// Logs when bodies become overdue and when none is overdue any longer.
pub(crate) struct WatchPendingBodies {
    pub(crate) host: Arc<dyn Host>,
    pub(crate) is_told: bool,
}

#[async_trait]
impl Job for WatchPendingBodies {
    fn name(&self) -> String {
        "watch for overdue message bodies".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(CHECK_INTERVAL)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let late = longest_pending(&*self.host).filter(|(_, waited)| *waited > WARN_AFTER);
        match &late {
            Some((user, waited)) if !self.is_told => tracing::warn!(
                user,
                waited_s = waited.as_secs(),
                "message bodies from a peer site have been pending for more than ten minutes; \
                 clients cannot see those messages. Run `roost verify USER` at the sites that \
                 have them to check that they are readable"
            ),
            None if self.is_told => tracing::info!("no message bodies are overdue any longer"),
            Some(_) | None => {}
        }
        self.is_told = late.is_some();
        Ok(Next::OnTrigger)
    }
}

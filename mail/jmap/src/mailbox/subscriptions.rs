//! Subscriptions to shared mailboxes, which each user has for themselves (RFC 8621 §2).
//!
//! As in IMAP, they are names in the guest's own account, which can have another owner. The node that runs the request
//! reads them there, passes them on with each Mailbox call, and takes the call's changes back.

use std::collections::BTreeSet;

use account::Change;
use futures::future::BoxFuture;
use model::MailboxName;
use serde::{Deserialize, Serialize};

use crate::{Account, Result};

pub type Subscriptions = BTreeSet<MailboxName>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SubscriptionChange {
    name: MailboxName,
    on: bool,
}

impl SubscriptionChange {
    pub(crate) fn between(before: &Subscriptions, after: &Subscriptions) -> Vec<Self> {
        let changed = before.symmetric_difference(after);
        changed.map(|name| Self { name: name.clone(), on: after.contains(name) }).collect()
    }
}

impl Account {
    /// The mailboxes of other accounts to which this account's user is subscribed.
    pub fn shared_subscriptions(&self) -> Result<Subscriptions> {
        let snapshot = self.host.snapshot()?;
        Ok(snapshot
            .subscriptions
            .iter()
            .filter(|name| self.options.sharing.reserves(name))
            .cloned()
            .collect())
    }

    /// Stores what this account's user has changed as a guest of another.
    pub fn change_subscriptions(&self, changes: Vec<SubscriptionChange>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            for SubscriptionChange { name, on } in changes {
                self.host.request(Change::Subscribe { name, on }.into()).await?;
            }
            Ok(())
        })
    }

    pub(super) fn set_guest_subscription(&self, name: MailboxName, on: bool) {
        let mut subscribed = self.guest_subscriptions.lock();
        if on {
            subscribed.insert(name);
        } else {
            subscribed.remove(&name);
        }
    }
}

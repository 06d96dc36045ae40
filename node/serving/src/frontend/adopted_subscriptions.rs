//! Passes an adopted store's subscriptions on to the users in its ACLs, for `acl.adopt_owners_subscriptions`.

use std::sync::Arc;

use async_trait::async_trait;
use jobs::{Job, Next, Trigger};
use model::rights::{AclSubject, Identifier, Right};
use tokio::sync::mpsc;

use crate::accounts::Account;
use crate::services::Services;

/// This is best effort, as for a new share.
pub struct PassOnSubscriptions {
    services: Arc<Services>,
    adopted: mpsc::Receiver<Arc<Account>>,
}

impl PassOnSubscriptions {
    pub fn new(services: Arc<Services>) -> Self {
        Self { adopted: services.lifecycle.adopted_accounts(), services }
    }
}

#[async_trait]
impl Job for PassOnSubscriptions {
    fn name(&self) -> String {
        "pass on the subscriptions of adopted accounts".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::always()
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let Some(account) = self.adopted.recv().await else { return Ok(Next::Never) };
        let Some(snapshot) = account.snapshot() else { return Ok(Next::OnTrigger) };
        let subscribed = snapshot.mailboxes.views().filter(|(name, _)| snapshot.is_subscribed(name));

        for (name, view) in subscribed {
            for (identifier, rights) in snapshot.access.get(view.id).iter().flat_map(|list| list.iter()) {
                if let Identifier { subject: AclSubject::User(to), is_negative: false } =
                    Identifier::of_stored(identifier)
                    && rights.contains(Right::Lookup)
                    && to != account.user
                {
                    self.services.announce_share(account.user.clone(), name.clone(), to, true);
                }
            }
        }
        Ok(Next::OnTrigger)
    }
}

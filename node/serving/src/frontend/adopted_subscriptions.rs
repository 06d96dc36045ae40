//! Passes an adopted store's subscriptions on to the users in its ACLs, for `acl.adopt_owners_subscriptions`.

use std::sync::Arc;

use model::rights::{AclSubject, Identifier, Right};
use tokio::sync::mpsc;

use crate::accounts::Account;
use crate::services::Services;

impl Services {
    /// Runs until the node ends. This is best effort, as for a new share.
    pub async fn pass_on_subscriptions(self: Arc<Self>, mut adopted: mpsc::Receiver<Arc<Account>>) {
        while let Some(account) = adopted.recv().await {
            let Some(snapshot) = account.snapshot() else { continue };
            let subscribed = snapshot.mailboxes.views().filter(|(name, _)| snapshot.is_subscribed(name));

            for (name, view) in subscribed {
                for (identifier, rights) in snapshot.access.get(view.id).iter().flat_map(|list| list.iter()) {
                    if let Identifier { subject: AclSubject::User(to), is_negative: false } =
                        Identifier::of_stored(identifier)
                        && rights.contains(Right::Lookup)
                        && to != account.user
                    {
                        self.announce_share(account.user.clone(), name.clone(), to, true);
                    }
                }
            }
        }
    }
}

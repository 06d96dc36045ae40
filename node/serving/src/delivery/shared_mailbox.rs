//! Files a message into a shared or public mailbox, with the rights of the script's user.

use std::sync::Weak;

use account::Refused;
use account::access::SharedAccount;
use account::api::Append;
use async_trait::async_trait;
use sieve::Store;

use super::progress::done_recently;
use super::run_scripts::unavailable;
use super::{DeliveryContext, Filter};

/// Reaches the accounts of other users, on any node.
#[async_trait]
pub(crate) trait OtherAccounts: Send + Sync {
    /// Appends one message as a guest. The mailbox has the name under which `user` sees it.
    async fn append_as(&self, user: &str, host: &SharedAccount, append: &Append) -> Result<(), Refused>;
}

impl Filter {
    pub(super) async fn store_shared(
        &self,
        arrival: &DeliveryContext<'_>,
        store: &Store,
        host: &SharedAccount,
        append: Append,
    ) -> Result<(), Refused> {
        let others = self.other_accounts.as_ref().and_then(Weak::upgrade);
        let others = others.ok_or_else(|| unavailable("the node is stopping"))?;
        others.append_as(&arrival.account.user, host, &Append { create: store.create, ..append }).await?;

        self.record_history_best_effort(arrival, vec![done_recently(arrival.steps.stored(store))]).await;
        Ok(())
    }
}

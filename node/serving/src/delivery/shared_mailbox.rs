//! Files a message into a shared or public mailbox, with the rights of the script's user.
//!
//! A script names the sharing user, who may be renamed later. The name stands for the user who had it when the script
//! was saved, so the mail follows a rename and does not go to the name's next user.

use std::sync::Weak;

use account::access::SharedAccount;
use account::api::Append;
use account::{Refused, Snapshot};
use async_trait::async_trait;
use auth::UserName;
use model::MailboxName;
use sieve::Store;

use super::progress::done_recently;
use super::run_scripts::unavailable;
use super::{DeliveryContext, Filter};

/// Reaches the accounts of other users, on any node.
#[async_trait]
pub(crate) trait OtherAccounts: Send + Sync {
    /// Appends one message as a guest. The mailbox has the name under which `user` sees it.
    async fn append_as(&self, user: &str, host: &SharedAccount, append: &Append) -> Result<(), Refused>;

    /// The new name of the user who was called `name` at `at_us`, if that user was renamed.
    async fn renamed_since(&self, name: &str, at_us: u64) -> Result<Option<UserName>, Refused>;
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
        let saved_us = arrival.account.snapshot().and_then(|own| saved_us(&own, &host.user));
        let renamed = others.renamed_since(&host.user, saved_us.unwrap_or(u64::MAX)).await?;

        let moved = renamed.and_then(|user| self.mailbox_of(&user, host, &append.mailbox));
        let (host, mailbox) = moved.unwrap_or_else(|| (host.clone(), append.mailbox.clone()));
        let append = Append { mailbox, create: store.create, ..append };
        others.append_as(&arrival.account.user, &host, &append).await?;

        self.record_history_best_effort(arrival, vec![done_recently(arrival.steps.stored(store))]).await;
        Ok(())
    }

    /// The account and the name of a mailbox of `former`, now that its user is called `user`.
    fn mailbox_of(
        &self,
        user: &UserName,
        former: &SharedAccount,
        mailbox: &MailboxName,
    ) -> Option<(SharedAccount, MailboxName)> {
        let below = mailbox.as_str().strip_prefix(former.root.as_ref()?.as_str())?;
        let mailbox = MailboxName::new(&format!("{}{below}", self.sharing.root_of(user.as_str())?)).ok()?;
        Some((self.sharing.account_of(&mailbox)?, mailbox))
    }
}

/// When the account's script that mentions `user` was saved. The active one comes first, because the others run only if
/// it includes them. `None` if the name comes from elsewhere, such as the operator's script.
fn saved_us(own: &Snapshot, user: &str) -> Option<u64> {
    // The separator decides how the domain is spelt.
    let start = user.split_inclusive('@').next()?.to_lowercase();
    let scripts = own.scripts.all.iter();
    let mentioning =
        scripts.filter(|script| String::from_utf8_lossy(&script.text).to_lowercase().contains(&start));
    mentioning.max_by_key(|script| (script.active, script.stamp)).map(|script| script.stamp.unix_ms() * 1000)
}

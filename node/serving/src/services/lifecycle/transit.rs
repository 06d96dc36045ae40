//! Keeps clients away from an account while its mail is exported to another server, or copied back from there.

use auth::UserRecord;
use model::AccountId;
use model::user::account_id;

use crate::accounts::error::AccountError;
use crate::services::Services;

/// Logins and deliveries are deferred at this node until this is dropped.
pub struct InTransit<'a> {
    services: &'a Services,
    account: AccountId,
}

impl Drop for InTransit<'_> {
    fn drop(&mut self) {
        self.services.lifecycle.in_transit.lock().remove(&self.account);
    }
}

impl Services {
    /// Returns once no client can change the account any more. It then needs a new handle.
    pub async fn begin_transit(&self, user: &UserRecord) -> Result<InTransit<'_>, AccountError> {
        let id = account_id(&user.account);
        if !self.lifecycle.in_transit.lock().insert(id) {
            return Err(AccountError::InTransit);
        }
        let transit = InTransit { services: self, account: id };

        let account = self.unopened(user).await?;
        self.sessions.kick(&account.user, "the account is moving to another server");
        let registry = std::sync::Arc::clone(&self.registry);
        // The account would stay closed if this were cancelled.
        tokio::spawn(async move { registry.retire(&account, std::future::ready(())).await }).await??;
        Ok(transit)
    }

    pub(in crate::services) fn check_not_in_transit(&self, account: AccountId) -> Result<(), AccountError> {
        if self.lifecycle.in_transit.lock().contains(&account) {
            Err(AccountError::InTransit)
        } else {
            Ok(())
        }
    }
}

//! Asks the user databases about a user who has logged in already. Nothing here counts or is logged as a login.

use std::net::Ipv4Addr;

use sha2::{Digest as _, Sha256};

use super::login::LoginNames;
use super::{AppAccess, Authenticator, LoginContext, LoginOutcome, UserRecord};
use crate::mechanism::{Mechanism, Password};
use crate::passdb::{Lookup, Secret, Unavailable};

/// What a client has presented at its login.
#[derive(Clone)]
pub enum Proof {
    Password { user: String, password: Password },
    Token { mechanism: Mechanism, token: Password },
}

/// Whether a change of the main password changes a [mark](Authenticator::login_mark).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkScope {
    Access,
    AccessAndPassword,
}

impl Authenticator {
    /// Whether the client that has logged in as `record` would also be admitted by the service in `facts`. The
    /// services of an app password limit only where it logs in.
    pub async fn admits_too(
        &self,
        record: &UserRecord,
        proof: &Proof,
        facts: &LoginContext,
    ) -> Result<bool, Unavailable> {
        let outcome = match proof {
            Proof::Password { user, .. } if record.app_password.is_some() => {
                let Some(lookup) = self.login_lookup(self.split_names(user), None, facts) else {
                    return Ok(false);
                };
                let Some((record, AppAccess::Allowed)) = self.app_user(&lookup, Some(*facts)).await? else {
                    return Ok(false);
                };
                LoginOutcome::Ok(record)
            }
            Proof::Password { user, password } => {
                self.check(self.split_names(user), Mechanism::Plain, password, facts).await?
            }
            Proof::Token { mechanism, token } => {
                let Some(user) = self.token_user(token).await? else { return Ok(false) };
                self.check(LoginNames { user: &user, acting_as: None }, *mechanism, token, facts).await?
            }
        };

        match self.apply_hook(outcome, facts).await {
            LoginOutcome::Ok(_) => Ok(true),
            LoginOutcome::TemporaryFailure(why) => Err(Unavailable(why)),
            LoginOutcome::BadCredentials | LoginOutcome::Disabled | LoginOutcome::PlaintextForbidden => {
                Ok(false)
            }
        }
    }

    /// A digest of what the databases tell about a login without its password. It changes when the user is locked or
    /// removed, or the name leads to another account. It can help to guess a password, so it must not be stored as it is.
    pub async fn login_mark(
        &self,
        name: &str,
        service: &'static str,
        scope: MarkScope,
    ) -> Result<[u8; 32], Unavailable> {
        let facts = LoginContext::direct(service, Ipv4Addr::LOCALHOST.into(), true);
        let names = self.split_names(name);
        let account = self.lookup(names.acting_as.unwrap_or(names.user)).await?;
        let mut mark =
            Sha256::new().chain_update(account.as_ref().map_or("", |record| record.account.as_str()));

        let Some(lookup) = self.login_lookup(names, None, &facts).as_ref().map(Lookup::without_password)
        else {
            return Ok(mark.finalize().into());
        };
        if let Some(entry) = self.credentials(&lookup).await? {
            if let (Secret::Stored(stored), MarkScope::AccessAndPassword) = (&entry.password, scope) {
                mark.update(stored.digest());
            }
            let is_locked = entry.refusal.is_some();
            let has_password = entry.password != Secret::Never;
            let is_admitted = matches!(self.authorize(&lookup, entry, None).await?, LoginOutcome::Ok(_));
            mark.update([0, is_locked.into(), has_password.into(), is_admitted.into()]);
        }
        Ok(mark.finalize().into())
    }

    /// Fails if the passdbs answer for IMAP but not for `service`, as when a query names a column after the service.
    pub async fn check_service(&self, service: &'static str) -> Result<(), Unavailable> {
        let ask = async |service| {
            let facts = LoginContext::direct(service, Ipv4Addr::LOCALHOST.into(), true);
            let lookup = self.login_lookup(self.split_names("nobody@roost.invalid"), None, &facts)?;
            self.credentials(&lookup.without_password()).await.err()
        };

        match ask(service).await {
            Some(failure) if ask("imap").await.is_none() => Err(failure),
            Some(_) | None => Ok(()),
        }
    }
}

//! Asks the user databases about a user without a new login. Nothing here counts or is logged as a login.

use std::net::Ipv4Addr;

use sha2::{Digest as _, Sha256};

use super::login::LoginNames;
use super::{AppAccess, Authenticator, LoginContext, LoginOutcome, UserRecord};
use crate::attempts::LoginDetails;
use crate::mechanism::{Mechanism, Password};
use crate::passdb::{Lookup, NO_PASSWORD, PassdbEntry, Secret, Unavailable};

/// What a client has presented at its login.
#[derive(Clone)]
pub enum Proof {
    Password { user: String, password: Password },
    Token { mechanism: Mechanism, token: Password },
}

/// A user who is asked about without a new login.
#[derive(Clone, Copy)]
pub enum Applicant<'a> {
    LoggedIn(&'a UserRecord, &'a Proof),
    /// Only the name of an earlier login is known. [`Authenticator::login_mark`] tells whether its credentials hold.
    Absent(&'a str),
}

/// Whether a change of the main password changes a [mark](Authenticator::login_mark).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkScope {
    Access,
    AccessAndPassword,
}

/// What the passdbs say of a login without its password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Prospect {
    /// The right password would be accepted, as far as a lookup shows.
    Possible,
    NoPassword,
    Refused(String),
}

impl Authenticator {
    /// Goes through the passdbs as an IMAP login would. No database gets a password to check.
    pub async fn prospect(&self, user: &str) -> Result<Prospect, Unavailable> {
        let refused = |why: &str| Prospect::Refused(why.to_owned());
        let Some(name) = self.client_name(user) else { return Ok(refused("the name is not allowed")) };
        let lookup = Lookup::imap_probe(&name);

        let mut prospect = refused("no passdb has the user");
        for passdb in self.users.passdbs.iter().filter(|passdb| passdb.handles(lookup.mechanism)) {
            let asked = passdb.clone();
            let probe = lookup.clone();
            let found = self.resolve(move |_| asked.query(&probe)).await?.filter(|entry| !entry.is_implied);
            let is_blind = passdb.driver.needs_password() || !passdb.driver.finds_all_users();
            let assumed = || {
                (is_blind && passdb.is_asked_for(&name))
                    .then(|| PassdbEntry::new(name.clone(), Secret::Never))
            };
            let Some(entry) = found.or_else(assumed) else { continue };

            prospect = match entry.refusal.as_deref() {
                Some(NO_PASSWORD) => Prospect::NoPassword,
                Some(why) => refused(why),
                None => match self.authorize(&lookup, entry, None).await? {
                    LoginOutcome::Ok(_) => return Ok(Prospect::Possible),
                    LoginOutcome::BadCredentials
                    | LoginOutcome::Disabled
                    | LoginOutcome::TemporaryFailure(_)
                    | LoginOutcome::PlaintextForbidden => {
                        refused("the user is disabled, or no userdb has the user")
                    }
                },
            };
            if !passdb.rules.continue_on_failure {
                return Ok(prospect);
            }
        }

        let has_tickets = self.kerberos.is_some() && self.lookup(user).await?.is_some();
        Ok(if has_tickets { Prospect::Possible } else { prospect })
    }

    /// The user, if the passdbs and the login hook would admit the client in `facts` to its service.
    pub async fn admits_too(
        &self,
        applicant: Applicant<'_>,
        facts: &LoginContext,
    ) -> Result<Option<UserRecord>, Unavailable> {
        let outcome = match applicant {
            Applicant::LoggedIn(record, proof) => self.check_again(record, proof, facts).await?,
            Applicant::Absent(name) => self.check_address(name, facts).await?,
        };

        match self.apply_hook(outcome, facts).await {
            LoginOutcome::Ok(record) => Ok(Some(record)),
            LoginOutcome::TemporaryFailure(why) => Err(Unavailable(why)),
            LoginOutcome::BadCredentials | LoginOutcome::Disabled | LoginOutcome::PlaintextForbidden => {
                Ok(None)
            }
        }
    }

    async fn check_address(&self, name: &str, facts: &LoginContext) -> Result<LoginOutcome, Unavailable> {
        let names = self.split_names(name);
        let Some(record) = self.lookup(names.acting_as.unwrap_or(names.user)).await? else {
            return Ok(LoginOutcome::Disabled);
        };

        if let Some(lookup) = self.login_lookup(names, None, facts)
            && let Some(entry) = self.credentials(&lookup.without_password()).await?
            && !entry.allows_address(facts.remote, facts.peer)
        {
            return Ok(LoginOutcome::Disabled);
        }
        Ok(LoginOutcome::Ok(record))
    }

    /// The services of an app password limit only where it logs in.
    async fn check_again(
        &self,
        record: &UserRecord,
        proof: &Proof,
        facts: &LoginContext,
    ) -> Result<LoginOutcome, Unavailable> {
        let details = &mut LoginDetails::default();
        Ok(match proof {
            Proof::Password { user, .. } if record.app_password.is_some() => {
                let Some(lookup) = self.login_lookup(self.split_names(user), None, facts) else {
                    return Ok(LoginOutcome::Disabled);
                };
                let Some((record, AppAccess::Allowed)) = self.app_user(&lookup, Some(*facts)).await? else {
                    return Ok(LoginOutcome::Disabled);
                };
                LoginOutcome::Ok(record)
            }
            Proof::Password { user, password } => {
                self.check(self.split_names(user), Mechanism::Plain, password, facts, details).await?
            }
            Proof::Token { mechanism, token } => {
                let Some(user) = self.token_user(token).await? else { return Ok(LoginOutcome::Disabled) };
                self.check(LoginNames { user: &user, acting_as: None }, *mechanism, token, facts, details)
                    .await?
            }
        })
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

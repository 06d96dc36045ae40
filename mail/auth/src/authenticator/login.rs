//! Checks a name and a password, for ordinary users and for master users.
//!
//! Invariants:
//! - A login gets its account from the same lookup as a delivery does, so both use the same home.
//! - A master login is checked only against the master databases, and is logged with both names.

use std::time::Instant;

use futures::future::BoxFuture;
use model::user::UserName;

use super::users::PassdbCursor;
use super::{Authenticator, LoginContext, LoginOutcome, LoginVerdict, admits, record};
use crate::attempts::LoginDetails;
use crate::mechanism::{Mechanism, Password};
use crate::passdb::{Lookup, PassdbEntry, Secret, Unavailable, refusal};

/// The names in a login, as the client sent them.
#[derive(Clone, Copy)]
pub(super) struct LoginNames<'a> {
    /// The user whose password is given.
    pub(super) user: &'a str,
    /// The other user whose account is requested.
    pub(super) acting_as: Option<&'a str>,
}

impl LoginNames<'_> {
    /// Logs a successful master login.
    pub(super) fn audit(self, outcome: &LoginOutcome, facts: &LoginContext) {
        if let (Some(_), LoginOutcome::Ok(record)) = (self.acting_as, outcome) {
            let user = record.user.as_str();
            let LoginContext { service, remote, .. } = facts;
            tracing::info!(target: "audit", user, master = self.user, service, %remote, "master login");
        }
    }
}

impl Authenticator {
    /// Checks a name and a password: IMAP LOGIN, POP3 USER and PASS, SASL PLAIN and LOGIN.
    pub fn login<'a>(
        &'a self,
        user: &'a str,
        password: &'a Password,
        facts: &'a LoginContext,
        now: Instant,
    ) -> BoxFuture<'a, LoginVerdict> {
        Box::pin(async move {
            self.login_with(self.split_names(user), Mechanism::Plain, password, facts, now).await
        })
    }

    /// Checks an OAuth 2 token that comes without a user name, as in HTTP.
    pub fn login_by_token<'a>(
        &'a self,
        mechanism: Mechanism,
        token: &'a Password,
        facts: &'a LoginContext,
        now: Instant,
    ) -> BoxFuture<'a, LoginVerdict> {
        Box::pin(async move {
            match self.token_user(token).await {
                Ok(Some(user)) => {
                    self.login_with(LoginNames { user: &user, acting_as: None }, mechanism, token, facts, now)
                        .await
                }
                Ok(None) => self.conclude(LoginOutcome::BadCredentials, "", facts, now),
                Err(Unavailable(why)) => self.conclude(LoginOutcome::TemporaryFailure(why), "", facts, now),
            }
        })
    }

    pub(super) async fn token_user(&self, token: &Password) -> Result<Option<String>, Unavailable> {
        let text = token.0.clone();
        self.resolve(move |users| {
            users.passdbs.iter().find_map(|passdb| passdb.driver.token_user(&text).transpose()).transpose()
        })
        .await
    }

    pub(super) async fn login_with(
        &self,
        names: LoginNames<'_>,
        mechanism: Mechanism,
        password: &Password,
        facts: &LoginContext,
        now: Instant,
    ) -> LoginVerdict {
        if self.forbids_plaintext(facts) {
            return self.conclude(LoginOutcome::PlaintextForbidden, names.user, facts, now);
        }

        let mut details = LoginDetails::default();
        let outcome = self
            .check(names, mechanism, password, facts, &mut details)
            .await
            .unwrap_or_else(|Unavailable(why)| LoginOutcome::TemporaryFailure(why));
        let outcome = self.apply_hook(outcome, facts).await;
        names.audit(&outcome, facts);
        self.conclude_with(outcome, &details, names.user, facts, now)
    }

    /// Why a login failed. For the operator: a client must not learn it.
    pub async fn explain_failure(&self, user: &str, facts: &LoginContext) -> Result<String, Unavailable> {
        let Some(lookup) = self.login_lookup(self.split_names(user), None, facts) else {
            return Ok("no such user".to_owned());
        };
        Ok(match self.credentials(&lookup).await? {
            None if self.lookup(user).await?.is_some() => {
                "the user receives mail, but no passdb accepts this login".to_owned()
            }
            None => "no such user".to_owned(),
            Some(PassdbEntry { refusal: Some(refusal), .. }) => refusal,
            Some(entry) if !entry.allows_address(facts.remote, facts.peer) => {
                "the user may log in only from certain networks".to_owned()
            }
            Some(_) => "the user has another password".to_owned(),
        })
    }

    /// The passdb's entry for an IMAP login from this host, if it gives one without a password.
    pub async fn login_entry(&self, user: &UserName) -> Result<Option<PassdbEntry>, Unavailable> {
        self.credentials(&Lookup::imap_probe(user)).await
    }

    pub(super) fn split_names<'a>(&self, name: &'a str) -> LoginNames<'a> {
        let is_enabled = !self.users.masters.is_empty() && !self.master_separator.is_empty();
        if is_enabled && let Some((acting_as, user)) = name.rsplit_once(&self.master_separator) {
            return LoginNames { user, acting_as: Some(acting_as) };
        }
        LoginNames { user: name, acting_as: None }
    }

    /// Returns `None` if either name is invalid.
    pub(super) fn login_lookup(
        &self,
        names: LoginNames<'_>,
        password: Option<&Password>,
        facts: &LoginContext,
    ) -> Option<Lookup> {
        let mut lookup = Lookup::login(self.client_name(names.user)?, facts, password.cloned());
        if let Some(acting_as) = names.acting_as {
            lookup.login_user = Some(self.client_name(acting_as)?);
        }
        Some(lookup)
    }

    pub(super) async fn check(
        &self,
        names: LoginNames<'_>,
        mechanism: Mechanism,
        password: &Password,
        facts: &LoginContext,
        details: &mut LoginDetails,
    ) -> Result<LoginOutcome, Unavailable> {
        let Some(mut lookup) = self.login_lookup(names, Some(password), facts) else {
            return self.verify(None, password.clone()).await.map(|_| LoginOutcome::BadCredentials);
        };
        lookup.mechanism = mechanism;
        if let Some(outcome) = self.check_app_password(&lookup, facts, details).await? {
            return Ok(outcome);
        }

        let before = details.clone();
        let outcome = self.check_password(&lookup, password, facts, details).await;
        // The password may have changed since it was cached.
        if !matches!(outcome, Ok(LoginOutcome::Ok(_))) && self.refresh(&lookup).await? {
            *details = before;
            return self.check_password(&lookup, password, facts, details).await;
        }
        outcome
    }

    async fn check_password(
        &self,
        lookup: &Lookup,
        password: &Password,
        facts: &LoginContext,
        details: &mut LoginDetails,
    ) -> Result<LoginOutcome, Unavailable> {
        let mut next = Some(PassdbCursor::default());
        let mut failure = Ok(LoginOutcome::BadCredentials);
        while let Some(start) = next {
            let is_first = start.is_at_start();
            let query = lookup.clone();
            let (found, after) = self.resolve(move |users| Ok(users.credentials(&query, start))).await?;
            next = after;

            match found.map(|entry| entry.filter(|entry| admits(entry, facts, details))) {
                // The wrong password has already cost a hash, as an unknown user does.
                Ok(None) if !is_first => {}
                Ok(entry) => {
                    let is_right = self.verify(entry.as_ref(), password.clone()).await?;
                    if is_right && let Some(entry) = entry {
                        return self.authorize(lookup, entry, Some(facts)).await;
                    }
                }
                Err(unavailable) => failure = Err(unavailable),
            }
        }
        failure
    }

    /// Compares the login's cached rows with the databases. Returns whether any was outdated.
    pub(super) async fn refresh(&self, lookup: &Lookup) -> Result<bool, Unavailable> {
        let lookup = lookup.clone();
        self.resolve(move |users| users.refresh(&lookup)).await
    }

    pub(super) async fn credentials(&self, lookup: &Lookup) -> Result<Option<PassdbEntry>, Unavailable> {
        let lookup = lookup.clone();
        self.resolve(move |users| users.credentials(&lookup, PassdbCursor::default()).0).await
    }

    /// A user who is unknown or may not log in is checked against the decoy, so that the login still costs a hash.
    async fn verify(&self, entry: Option<&PassdbEntry>, password: Password) -> Result<bool, Unavailable> {
        let own = match entry.map(|entry| &entry.password) {
            Some(Secret::Any) => return Ok(true),
            Some(Secret::Stored(stored)) => Some(stored),
            Some(Secret::Never) | None => None,
        };

        let stored = own.cloned().unwrap_or_else(|| self.decoy.lock().clone());
        let is_instant = stored.scheme().is_instant();
        let verify = move || stored.verify(&password.0);
        let verified = if is_instant { verify() } else { self.run_hash(verify).await? };
        let matches = verified.unwrap_or_else(|error| {
            let user = entry.map(|entry| entry.user.as_str());
            tracing::warn!(user, %error, "login failed: the stored password hash is unusable");
            false
        });

        if matches && let Some(own) = own {
            self.decoy.lock().clone_from(own);
            return Ok(true);
        }
        Ok(false)
    }

    /// Finds the account for a client that has proved its identity. Without `facts`, any address is allowed.
    pub(super) async fn authorize(
        &self,
        lookup: &Lookup,
        entry: PassdbEntry,
        facts: Option<&LoginContext>,
    ) -> Result<LoginOutcome, Unavailable> {
        if entry.nologin {
            return Ok(LoginOutcome::Disabled);
        }

        let user = lookup.login_user.as_ref().or(entry.alias_of.as_ref()).unwrap_or(&entry.user).clone();
        if !self.users.denied.is_empty() {
            let login = lookup.clone();
            let user = user.clone();
            if self
                .resolve(move |users| {
                    Ok(users.is_denied(&login, &login.user)? || users.is_denied(&login, &user)?)
                })
                .await?
            {
                return Ok(LoginOutcome::Disabled);
            }
        }

        if lookup.login_user.is_some() {
            let login = lookup.clone();
            if self.resolve(move |users| users.bars_master(&login)).await? {
                return Ok(LoginOutcome::Disabled);
            }
        }

        // Submission needs no mailbox, and existing user queries do not expect that service.
        let is_submission = lookup.service == "smtp";
        let settings =
            if is_submission { Lookup::internal(user.clone()) } else { lookup.settings_of(user.clone()) };
        // An alias and a master user have their own restrictions, instead of those of the account's user.
        let forbids = |owner: &PassdbEntry| {
            owner.user.unaccented() == entry.user.unaccented()
                && (owner.nologin
                    || refusal(owner).is_some()
                    || facts.is_some_and(|facts| !owner.allows_address(facts.remote, facts.peer)))
        };

        let found = self.resolve_for(user.clone(), move |users| {
            let own = users.find_entry(&settings)?;
            Ok((own.clone(), users.owner_of(own)?))
        });
        // The account may be named after an alias that reached it first.
        let (own, owner) = found.await?;
        if own.iter().chain(&owner).any(forbids) {
            return Ok(LoginOutcome::Disabled);
        }

        Ok(match owner {
            Some(owner) => LoginOutcome::Ok(record(owner)),
            None if is_submission && lookup.login_user.is_none() => {
                LoginOutcome::Ok(record(PassdbEntry { user, ..entry }))
            }
            None => {
                tracing::warn!(user = user.as_str(), "the password is right, but no userdb has the user");
                LoginOutcome::Disabled
            }
        })
    }
}

//! Decides whether a user may log in with an app password, for which the passdbs are asked without a password.
//!
//! Invariants:
//! - If a passdb could have locked the user without showing it, the login needs its `unchecked_app_passwords`.
//! - The same rules decide whether an app password is created and whether it is accepted.

use std::net::Ipv4Addr;

use super::users::UserResolver;
use super::{Authenticator, LoginContext, LoginOutcome, UserRecord, admits};
use crate::app_password::AppPassword;
use crate::attempts::LoginDetails;
use crate::mechanism::Mechanism;
use crate::passdb::{Database, Lookup, PassdbEntry, Secret, Unavailable};

/// Whether a user may use app passwords, from the least access to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AppAccess {
    Refused,
    /// Only a login with the main password would show whether the user is locked.
    Unchecked,
    Allowed,
}

impl AppAccess {
    /// What the operator can do about [`Self::Unchecked`].
    pub const ADVICE: &str = "a passdb cannot show whether this user is locked without the main password; \
        to allow app passwords regardless, set unchecked_app_passwords = true in that [[auth.passdb]]";
}

impl Authenticator {
    /// Returns `None` unless the password is an app password of a user whom no database refuses.
    pub(super) async fn check_app_password(
        &self,
        lookup: &Lookup,
        facts: &LoginContext,
        details: &mut LoginDetails,
    ) -> Result<Option<LoginOutcome>, Unavailable> {
        if !AppPassword::has_form(lookup.password())
            || lookup.login_user.is_some()
            || lookup.mechanism.is_bearer()
        {
            return Ok(None);
        }
        let Some(fetch) = self.app_passwords.get() else { return Ok(None) };
        let Some((record, access)) = self.app_user(lookup, Some(*facts)).await? else { return Ok(None) };
        // Submission also admits users without an account, who have no app passwords.
        if lookup.service == "smtp" && self.lookup(record.user.as_str()).await?.is_none() {
            return Ok(None);
        }

        let all = fetch(record.user.clone()).await?;
        let Some(stored) = all.iter().find(|stored| stored.is(lookup.password())) else { return Ok(None) };
        details.app_password = Some(stored.label.clone());
        details.obstacle = stored.obstacle(lookup.service);
        if details.obstacle.is_some() {
            return Ok(None);
        }

        let user = record.user.as_str();
        if access != AppAccess::Allowed {
            tracing::warn!(user, label = stored.label, "app password refused: {}", AppAccess::ADVICE);
            return Ok(Some(LoginOutcome::Disabled));
        }
        tracing::info!(user, label = stored.label, "app password accepted");
        Ok(Some(LoginOutcome::Ok(UserRecord { app_password: Some(stored.id()), ..record })))
    }

    /// Whether an app password would open `owner`'s account for a service, under `name` or the owner's own name.
    pub async fn app_access(
        &self,
        name: &str,
        owner: &UserRecord,
        service: &'static str,
    ) -> Result<AppAccess, Unavailable> {
        let context = LoginContext::direct(service, Ipv4Addr::LOCALHOST.into(), true);

        let mut best = AppAccess::Refused;
        for name in [self.name(name), self.name(owner.user.as_str())].into_iter().flatten() {
            for mechanism in [Mechanism::Plain, Mechanism::Login] {
                let mut lookup = Lookup::login(name.clone(), &context, None);
                lookup.mechanism = mechanism;
                if best != AppAccess::Allowed
                    && let Some((record, access)) = self.app_user(&lookup, None).await?
                    && record.account == owner.account
                {
                    best = best.max(access);
                }
            }
        }
        Ok(best)
    }

    /// Returns `None` if a database refuses the user. Without `facts`, any address is allowed.
    pub(super) async fn app_user(
        &self,
        lookup: &Lookup,
        facts: Option<LoginContext>,
    ) -> Result<Option<(UserRecord, AppAccess)>, Unavailable> {
        let probe = lookup.without_password();
        let found = self
            .resolve_for(lookup.user.clone(), move |users| users.app_entry(&probe, facts.as_ref()))
            .await?;
        let Some((entry, access)) = found else { return Ok(None) };

        let LoginOutcome::Ok(record) = self.authorize(lookup, entry, facts.as_ref()).await? else {
            return Ok(None);
        };
        Ok(Some((record, access)))
    }
}

impl UserResolver {
    /// Goes through the passdbs as a login with the right password would.
    fn app_entry(
        &self,
        probe: &Lookup,
        facts: Option<&LoginContext>,
    ) -> Result<Option<(PassdbEntry, AppAccess)>, Unavailable> {
        // The check of the main password follows a refusal, and notes its reason.
        let is_admitted = |entry: &PassdbEntry| {
            facts.map_or(entry.refusal.is_none(), |facts| admits(entry, facts, &mut LoginDetails::default()))
        };
        let mut access = AppAccess::Allowed;
        let mut failure = None;
        for passdb in self.passdbs.iter().filter(|passdb| passdb.handles(probe.mechanism)) {
            match passdb.query(probe) {
                Ok(None | Some(PassdbEntry { is_implied: true, .. })) => {
                    if passdb.driver.can_veto() && !passdb.rules.continue_on_failure {
                        access = access.min(unchecked_access(passdb));
                    }
                    continue;
                }
                Ok(Some(entry)) if is_admitted(&entry) => {
                    // An entry without a hash comes from a database that checks passwords, and locks, itself.
                    if entry.password == Secret::Never || passdb.driver.can_veto() {
                        access = access.min(unchecked_access(passdb));
                    }
                    return Ok(Some((entry, access)));
                }
                Ok(Some(_)) => failure = failure.or(Some(Ok(None))),
                Err(unavailable) => failure = Some(Err(unavailable)),
            }
            if !passdb.rules.continue_on_failure {
                break;
            }
        }

        failure.unwrap_or_else(|| Ok(self.assumed_entry(probe)?.filter(|(entry, _)| is_admitted(entry))))
    }

    /// The entry of a user whom no passdb has found, if one of them may have the user regardless.
    fn assumed_entry(&self, probe: &Lookup) -> Result<Option<(PassdbEntry, AppAccess)>, Unavailable> {
        let mut entry = PassdbEntry::new(probe.user.clone(), Secret::Never);
        let mut access = None;
        for passdb in self.passdbs.iter().filter(|passdb| !passdb.driver.finds_all_users()) {
            entry = passdb.with_fields(entry)?;
            access = access.max(Some(unchecked_access(passdb)));
        }
        Ok(access.map(|access| (entry, access)))
    }
}

fn unchecked_access(passdb: &Database) -> AppAccess {
    if passdb.rules.unchecked_app_passwords { AppAccess::Allowed } else { AppAccess::Unchecked }
}

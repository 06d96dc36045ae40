//! Takes a login or a recipient to its account, on this node or at its owner.

use std::net::IpAddr;
use std::sync::Arc;

use auth::{LoginContext, LoginOutcome, LoginVerdict, UserRecord};
use model::AccountId;
use model::user::account_id;
use replication::recipients::RecipientAtPeers;
use rpc::relay::{Login, RelayOpen};
use session::export::SessionExport;
use session::{LoginFailed, RecipientRefused};

use super::{LocatedAccount, OpenedAtOwner, ProxyUpstream};
use crate::accounts::Account;
use crate::cluster::at_owner::{AccountRoute, Attempt, NoOwner};
use crate::cluster::router::{OWNER_WAIT, RoutingError};
use crate::frontend::resume::protocol_name;
use crate::frontend::shared_mailbox::groups_of;
use crate::services::admission::Occasion;
use crate::services::{Purpose, Services};
use crate::telemetry::activity::{Activity, ActivityKind};
use crate::telemetry::deferrals::{ClientOutcome, ServiceStep};
use crate::telemetry::metrics::ByResult;

impl Services {
    /// Looks up the user for an address, first as given and then without the detail after the delimiter.
    pub async fn find_recipient(
        &self,
        address: &str,
        service: &'static str,
    ) -> Result<UserRecord, RecipientRefused> {
        if let Some(why) = self.standby.reason() {
            return Err(RecipientRefused::Unavailable(why.into()));
        }
        let found = self.look_up_recipient(address, service).await;
        self.metrics.deferrals.record(ServiceStep::Lookup, service, address, ClientOutcome::of(&found));
        found
    }

    async fn look_up_recipient(
        &self,
        address: &str,
        service: &'static str,
    ) -> Result<UserRecord, RecipientRefused> {
        self.registry
            .replicator()
            .await_catalogs()
            .await
            .map_err(|why| RecipientRefused::Unavailable(why.to_string()))?;

        let unavailable = |error: auth::Unavailable| RecipientRefused::Unavailable(error.to_string());
        let bare = without_detail(address, &self.recipient_delimiter);
        match self.auth.recipient(address, bare.as_deref(), service).await.map_err(unavailable)? {
            Some(record) => Ok(record),
            None => Err(self.refusal_of_unknown(address, bare.as_deref()).await),
        }
    }

    /// Mail bounces only if no peer site knows the user either. Without a peer's answer, the catalog decides.
    async fn refusal_of_unknown(&self, address: &str, bare: Option<&str>) -> RecipientRefused {
        let replicator = self.registry.replicator();
        let has_replicated_account = |name: &str| {
            let table = self.directory.catalog.read();
            let entry = self.auth.name(name).map(|name| table.named(&name));
            entry.is_some_and(|entry| entry.record.exists() && replicator.replicates(&table.names_of(&entry)))
        };

        let why = match replicator.find_recipient(address, bare).await {
            RecipientAtPeers::Known => "only the user database of another site has this user",
            RecipientAtPeers::Unanswered if [address].into_iter().chain(bare).any(has_replicated_account) => {
                "the user database lacks this user, and another site that may have it does not answer"
            }
            RecipientAtPeers::Unanswered | RecipientAtPeers::Unknown => return RecipientRefused::UnknownUser,
        };
        RecipientRefused::Unavailable(why.to_owned())
    }

    /// Precedes the check of credentials, so that this node knows what the peer sites have deleted and renamed.
    pub(crate) async fn await_catalogs_for_login(&self, service: &'static str) -> Result<(), LoginFailed> {
        let awaited = self.registry.replicator().await_catalogs().await;
        let awaited = awaited.map_err(|why| LoginFailed::Unavailable(why.to_string()));
        awaited.inspect_err(|failed| {
            self.metrics.deferrals.record(ServiceStep::Authentication, service, "", failed.into())
        })
    }

    /// Counts a login, applies the client address's penalty delay, and records a user who may go on.
    pub(crate) async fn conclude_login(
        &self,
        checked: LoginVerdict,
        facts: &LoginContext,
    ) -> Result<UserRecord, LoginFailed> {
        let LoginContext { service, remote, .. } = *facts;
        let (result, outcome) = match checked.outcome {
            LoginOutcome::Ok(record) => ("ok", Ok(record)),
            LoginOutcome::BadCredentials => ("credentials", Err(LoginFailed::Credentials)),
            LoginOutcome::Disabled => ("disabled", Err(LoginFailed::Credentials)),
            LoginOutcome::TemporaryFailure(reason) => ("unavailable", Err(LoginFailed::Unavailable(reason))),
            LoginOutcome::PlaintextForbidden => ("plaintext", Err(LoginFailed::PlaintextForbidden)),
        };
        self.metrics.logins.get_or_create(&ByResult { protocol: service, result }).inc();

        // Even a sleep of zero waits for the next tick of the timer.
        if !checked.delay.is_zero() {
            tokio::time::sleep(checked.delay).await;
        }

        let note = |outcome| {
            self.metrics.deferrals.record(ServiceStep::Authentication, service, &checked.user, outcome)
        };
        let record = outcome.inspect_err(|failed| note(failed.into()))?;
        let user = record.user.clone();
        let admitted = Box::pin(self.may_use(Occasion::Login(record), facts)).await;
        // A standby refuses on purpose.
        if self.standby.refusal(service).is_none() {
            note(ClientOutcome::of(&admitted));
        }
        let record =
            admitted.inspect_err(|failed| record_refused_login(user.as_str(), service, remote, failed))?;

        self.record_login(&record, service);
        self.events.publish(
            config::EventKind::Login,
            record.user.as_str(),
            || serde_json::json!({ "protocol": service, "remote": remote }),
        );
        Ok(record)
    }

    /// Opens the account of a user whose credentials are right.
    pub(super) async fn admit_login(
        &self,
        checked: LoginVerdict,
        facts: &LoginContext,
    ) -> Result<LocatedAccount, LoginFailed> {
        let record = self.conclude_login(checked, facts).await?;
        let opened = self.open_for_session(&record, facts.service).await;
        // A remote account is opened by a further request.
        if !matches!(opened, Ok(LocatedAccount::Remote(_))) {
            let outcome = ClientOutcome::of(&opened);
            self.metrics.deferrals.record(ServiceStep::Login, facts.service, record.user.as_str(), outcome);
        }
        opened.inspect_err(|failed| {
            record_refused_login(record.user.as_str(), facts.service, facts.remote, failed)
        })
    }

    /// Locates an authenticated user's account. Waits if the account currently has no owner.
    async fn open_for_session(
        &self,
        record: &UserRecord,
        protocol: &'static str,
    ) -> Result<LocatedAccount, LoginFailed> {
        let id = account_id(&record.account);
        let attempt = |route| async move {
            match route {
                AccountRoute::Node(_) => Attempt::Done(Ok(LocatedAccount::Remote(record.user.to_string()))),
                AccountRoute::Local => {
                    let opened = self.open_here(record, protocol).await;
                    self.unless_moving(id, opened.map(|(account, user)| LocatedAccount::Local(account, user)))
                }
            }
        };
        self.router.at_owner(id, OWNER_WAIT, attempt).await.map_err(no_owner)?
    }

    /// An account cannot be opened if its handover has just started.
    fn unless_moving<T>(
        &self,
        id: AccountId,
        opened: Result<T, LoginFailed>,
    ) -> Attempt<Result<T, LoginFailed>> {
        if opened.is_err() && self.router.is_moving_or_remote(id) {
            Attempt::Moved
        } else {
            Attempt::Done(opened)
        }
    }

    /// Opens a session at the account's current owner, after any handover has finished.
    pub async fn open_at_owner(&self, open: RelayOpen) -> Result<OpenedAtOwner, LoginFailed> {
        let protocol = protocol_of(&open.login);
        let user = open.user.clone();
        let opened = self.reach_owner(open).await;
        self.metrics.deferrals.record(ServiceStep::Login, protocol, &user, ClientOutcome::of(&opened));
        opened
    }

    async fn reach_owner(&self, mut open: RelayOpen) -> Result<OpenedAtOwner, LoginFailed> {
        if !matches!(open.login, Login::Visitor(_)) {
            open.login_fields = self.login_fields.of(&open.user);
        }

        let unavailable = |why: String| Err(LoginFailed::Unavailable(why));
        let record = match self.auth.lookup(&open.user).await {
            Ok(Some(record)) => record,
            Ok(None) => return unavailable("the user no longer exists".into()),
            Err(error) => return unavailable(error.to_string()),
        };

        let id = account_id(&record.account);
        let attempt = |route| self.open_at(route, &record, &open);
        self.router.at_owner(id, OWNER_WAIT, attempt).await.map_err(no_owner)?
    }

    async fn open_at(
        &self,
        route: AccountRoute,
        record: &UserRecord,
        open: &RelayOpen,
    ) -> Attempt<Result<OpenedAtOwner, LoginFailed>> {
        let account = account_id(&record.account);
        let AccountRoute::Node(node) = route else {
            let opened = self.open_for(record, &open.login).await;
            return self
                .unless_moving(account, opened.map(|(account, user)| OpenedAtOwner::Local(account, user)));
        };

        self.router.proxy(node, open).await.map(|admitted| {
            let pipe = admitted.map_err(login_error)?;
            let generation = self.generation_of(account);
            let upstream = ProxyUpstream { account, generation, user: open.user.clone(), node, pipe };
            Ok(OpenedAtOwner::Proxied(Box::new(upstream)))
        })
    }

    /// Like [`Self::open_here`], but a shared-mailbox session is exempt from the owner's session limit. The
    /// guest's own limit already bounds it.
    pub async fn open_for(
        &self,
        record: &UserRecord,
        login: &Login,
    ) -> Result<(Arc<Account>, String), LoginFailed> {
        let Login::Visitor(visitor) = login else {
            let (account, user) = self.open_here(record, protocol_of(login)).await?;
            if matches!(login, Login::Resumed { export } if SessionExport::read(export.clone()).is_ok_and(|export| export.needs_virtual_mailboxes()))
            {
                // After a failure, the session finds its mailbox gone and ends.
                let _ = account.refresh_virtual(|_| Some(false)).await;
            }
            return Ok((account, user));
        };
        let account = self.open_to_read(record, Purpose::Guest).await?;
        account.refresh_users().await.map_err(|error| LoginFailed::Unavailable(error.to_string()))?;
        account.ensure_open().await.map_err(|error| LoginFailed::Unavailable(error.to_string()))?;
        // Boxed, because every session has a place for this future.
        Box::pin(self.adopt_private_seen(&account, &visitor.user)).await;
        Ok((account, record.user.as_str().to_owned()))
    }

    /// Opens a locally owned account for a new session, enforcing the per-user session limit.
    async fn open_here(
        &self,
        record: &UserRecord,
        protocol: &'static str,
    ) -> Result<(Arc<Account>, String), LoginFailed> {
        let user = record.user.as_str();
        if self.sessions.count_of(user, protocol) >= self.sessions_per_user_max {
            return Err(LoginFailed::TooManySessions);
        }
        let account = self.open_to_read(record, Purpose::Client).await?;
        *account.shares.groups.lock() = groups_of(&self.login_fields.added_to(record));
        Ok((account, user.to_owned()))
    }

    async fn open_to_read(&self, record: &UserRecord, purpose: Purpose) -> Result<Arc<Account>, LoginFailed> {
        self.router.confirm_read().await;
        let opened = self.open(record, purpose).await;
        let opened = opened.map_err(|error| LoginFailed::Unavailable(error.to_string()));

        if opened.is_ok() || !self.router.is_moving_or_remote(account_id(&record.account)) {
            self.metrics.deferrals.record_opening(record.user.as_str(), &ClientOutcome::of(&opened));
        }
        opened
    }
}

/// The protocol against whose limit a session counts.
fn protocol_of(login: &Login) -> &'static str {
    match login {
        Login::Imap { .. } | Login::Visitor(_) => "imap",
        Login::Pop3 => "pop3",
        Login::ManageSieve { .. } => "managesieve",
        Login::Jmap => "jmap",
        // Resuming refuses an export that cannot be read.
        Login::Resumed { export } => SessionExport::read(export.clone())
            .and_then(|export| export.protocol())
            .map_or("imap", protocol_name),
    }
}

/// For a login whose credentials were right.
fn record_refused_login(user: &str, service: &str, remote: IpAddr, failed: &LoginFailed) {
    let why = match failed {
        LoginFailed::TooManySessions => "the user has too many sessions",
        LoginFailed::Unavailable(why) => why,
        LoginFailed::Credentials | LoginFailed::MechanismUnavailable | LoginFailed::PlaintextForbidden => {
            return;
        }
    };
    let activity = Activity {
        service: Some(service.to_owned()),
        remote: Some(remote.to_string()),
        why: Some(format!("the password was right, but {why}")),
        ..Activity::new(ActivityKind::LoginRefused, user)
    };
    activity.record();
}

fn no_owner(why: NoOwner) -> LoginFailed {
    LoginFailed::Unavailable(why.to_string())
}

fn login_error(failed: RoutingError) -> LoginFailed {
    match failed {
        RoutingError::TooManySessions => LoginFailed::TooManySessions,
        RoutingError::Unavailable(why) => LoginFailed::Unavailable(why),
    }
}

/// Turns `user+detail@domain` into `user@domain`. Returns `None` if there is no detail.
fn without_detail(address: &str, delimiter: &str) -> Option<String> {
    let (local, domain) =
        address.rsplit_once('@').map_or((address, None), |(local, domain)| (local, Some(domain)));
    let (user, _) =
        local.split_once(delimiter).filter(|(user, _)| !delimiter.is_empty() && !user.is_empty())?;
    Some(domain.map_or_else(|| user.to_owned(), |domain| format!("{user}@{domain}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_address_detail_is_removed() {
        assert_eq!(without_detail("ada+lists@example.org", "+").as_deref(), Some("ada@example.org"));
        assert_eq!(without_detail("ada+a+b", "+").as_deref(), Some("ada"));
        assert_eq!(without_detail("ada@example.org", "+"), None);
        assert_eq!(without_detail("+x@example.org", "+"), None);
        assert_eq!(without_detail("ada+x@example.org", ""), None);
    }
}

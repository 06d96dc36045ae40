//! The accounts that one user can reach: their own, and those that share mailboxes with them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use auth::UserRecord;
use futures::StreamExt as _;
use jmap::limits::SHARED_ACCOUNTS_MAX;
use jmap::session::Listed;
use jmap::{Call, CallOutcome, EmailCopy, ErrorKind, Subscriptions, Visitor};
use model::user::account_id;
use serde_json::Value;
use session::submission::Submitted;
use tokio::sync::OnceCell;

use super::guards::Guarded;
use super::login::Caller;
use super::owner::{Action, Operation, Outcome, unavailable};
use crate::frontend::shared_mailbox::groups_of;
use crate::relay::Submitter;

/// The shared accounts that are opened at the same time.
pub(super) const OPENED_AT_ONCE: usize = 8;

/// Lives for one request.
pub(super) struct UserAccounts {
    pub(super) caller: Caller,
    own_id: String,
    /// The accounts of [`Self::sharers`], by id.
    others: OnceCell<BTreeMap<String, Arc<UserRecord>>>,
}

fn id_of(record: &UserRecord) -> String {
    account_id(&record.account).to_string()
}

impl UserAccounts {
    pub(super) fn new(caller: Caller) -> Self {
        Self { own_id: id_of(&caller.record), caller, others: OnceCell::new() }
    }

    /// The users who may share with the caller. Does no I/O.
    fn sharers(&self) -> Vec<String> {
        let services = &self.caller.connection.service.services;
        let sharing = &services.sharing;
        let record = &self.caller.record;

        let mut users = BTreeSet::new();
        if sharing.prefix.is_some() {
            users.extend(
                services
                    .directory
                    .sharers_of(record.user.as_str(), &groups_of(record))
                    .iter()
                    .map(ToString::to_string),
            );
        }
        let public = sharing.namespaces.iter().map(|namespace| namespace.user.to_string());
        public.chain(sharing.public.iter().cloned()).chain(users).take(SHARED_ACCOUNTS_MAX).collect()
    }

    pub(super) fn session_state(&self) -> String {
        self.caller
            .connection
            .service
            .options
            .session_state(self.caller.record.user.as_str(), &self.sharers())
    }

    async fn others(&self) -> jmap::Result<&BTreeMap<String, Arc<UserRecord>>> {
        let auth = &self.caller.connection.service.services.auth;
        let look_up = async || {
            let mut others = BTreeMap::new();
            for user in self.sharers() {
                let record = auth.lookup(&user).await.map_err(unavailable)?;
                others.extend(record.map(|record| (id_of(&record), Arc::new(record))));
            }
            others.remove(&self.own_id);
            Ok(others)
        };
        self.others.get_or_try_init(look_up).await
    }

    /// Some of them may turn out to share nothing.
    pub(super) async fn other_ids(&self) -> Vec<String> {
        self.others().await.map(|others| others.keys().cloned().collect()).unwrap_or_default()
    }

    async fn sharer(&self, account: &str) -> jmap::Result<&Arc<UserRecord>> {
        let record = self.others().await?.get(account);
        record.ok_or_else(|| ErrorKind::AccountNotFound.because("there is no such account"))
    }

    /// Acts in the user's own account, or as a guest with these subscriptions in another.
    pub(super) async fn perform_with(
        &self,
        subscriptions: Subscriptions,
        account: &str,
        action: Action,
        content: Vec<u8>,
    ) -> jmap::Result<Outcome> {
        let own = &self.caller.record;
        let mut record = own;
        let mut operation = Operation { visitor: None, action, content: content.into() };
        if account != self.own_id {
            record = self.sharer(account).await?;
            operation.visitor =
                Some(Visitor { user: own.user.to_string(), groups: groups_of(own), subscriptions });
        }

        self.caller.connection.service.at_owner(record, self.caller.facts.remote, operation).await
    }

    async fn perform(&self, account: &str, action: Action, content: Vec<u8>) -> jmap::Result<Outcome> {
        self.perform_with(Subscriptions::new(), account, action, content).await
    }

    /// The user's subscriptions to the mailboxes of other accounts.
    pub(super) async fn subscriptions(&self) -> jmap::Result<Subscriptions> {
        let outcome = self.perform(&self.own_id, Action::ReadSubscriptions, Vec::new()).await?;
        let Outcome::Subscriptions(subscriptions) = outcome else { return Err(wrong_outcome()) };
        Ok(subscriptions)
    }

    pub(super) fn own(&self) -> Listed {
        Listed { id: self.own_id.clone(), name: self.caller.record.user.to_string(), is_read_only: false }
    }

    /// Leaves out an account that cannot be opened now, so that it does not keep the user from their own mail.
    pub(super) async fn shared(&self) -> Vec<Listed> {
        let describe = async |id: String| {
            let name = self.sharer(&id).await.ok()?.user.to_string();
            let Ok(Outcome::Described { is_read_only }) =
                self.perform(&id, Action::Describe, Vec::new()).await
            else {
                return None;
            };
            Some(Listed { id, name, is_read_only })
        };
        let described = futures::stream::iter(self.other_ids().await).map(describe).buffered(OPENED_AT_ONCE);
        described.collect::<Vec<_>>().await.into_iter().flatten().collect()
    }
}

fn wrong_outcome() -> jmap::Error {
    ErrorKind::ServerPartialFail.because("the owner's reply does not fit the operation")
}

#[async_trait]
impl jmap::request::Accounts for UserAccounts {
    fn own_id(&self) -> &str {
        &self.own_id
    }

    fn log_refused_submission(&self, error: &Value) {
        let Caller { record, facts, .. } = &self.caller;
        let client = Submitter {
            protocol: "jmap",
            user: record.user.to_string(),
            remote: facts.remote,
            host_name: None,
        };
        let [kind, description] =
            ["type", "description"].map(|name| error[name].as_str().unwrap_or_default());
        client.log_refused(Submitted::default(), &format!("{kind}: {description:.500}"));
    }

    async fn call(&self, account: &str, call: Call) -> jmap::Result<CallOutcome> {
        let call = match self.caller.guard(call).await? {
            Guarded::Passed(call) => call,
            Guarded::Answered(outcome) => return Ok(outcome),
        };

        let mut subscriptions = Subscriptions::new();
        if account != self.own_id && call.kind() == "Mailbox" {
            subscriptions = self.subscriptions().await?;
        }

        let outcome = self.perform_with(subscriptions, account, Action::Call(call), Vec::new()).await?;
        let Outcome::Called(mut outcome) = outcome else { return Err(wrong_outcome()) };

        if !outcome.subscriptions.is_empty() {
            let change = Action::ChangeSubscriptions(std::mem::take(&mut outcome.subscriptions));
            self.perform(&self.own_id, change, Vec::new()).await.map_err(jmap::Error::partly_done)?;
        }
        Ok(outcome)
    }

    async fn download(&self, account: &str, blob: &str) -> jmap::Result<Option<Vec<u8>>> {
        let outcome = self.perform(account, Action::Download(blob.to_owned()), Vec::new()).await?;
        Ok(if let Outcome::Blob(content) = outcome { Some(content) } else { None })
    }

    async fn upload(&self, account: &str, content: Vec<u8>) -> jmap::Result<String> {
        let Outcome::Uploaded(blob) = self.perform(account, Action::Upload, content).await? else {
            return Err(wrong_outcome());
        };
        Ok(blob)
    }

    async fn store_copy(&self, account: &str, copy: EmailCopy, message: Vec<u8>) -> jmap::Result<Value> {
        let Outcome::Called(outcome) = self.perform(account, Action::StoreCopy(copy), message).await? else {
            return Err(wrong_outcome());
        };
        Ok(outcome.response)
    }
}

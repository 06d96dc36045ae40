//! Runs one operation of one user in an account that this node owns.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use account::access::{Guest, Purpose};
use account::api::AccountResponse;
use account::api::metadata::Annotation;
use account::snapshot::metadata::MetadataKey;
use account::{Change, Reply, Request, Scan, Snapshot};
use futures::future::BoxFuture;
use futures::lock::Mutex as AsyncMutex;
use model::MailboxName;
use model::rights::{AclPrincipal, Right};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use thread_safe::ThreadSafe;

use crate::index::{Index, ThreadTable};
use crate::scope::Scope;
use crate::standard::parse;
use crate::{
    Error, ErrorKind, Host, Object, Options, ResponseMemory, Result, States, SubscriptionChange,
    Subscriptions, Work,
};

/// The store is searched for the deliveries of other programs at most this often.
const SCAN_INTERVAL_US: u64 = 5_000_000;
/// A scan waits up to a second for UIDs. This site assigns them once their home has been silent for five (R-U3).
const UID_WAITS: usize = 10;

/// What the operations in one account share.
#[derive(Default)]
pub struct Cache {
    /// By user, because a guest's index has only what the guest may read.
    indexes: Mutex<HashMap<String, Arc<AsyncMutex<Index>>>>,
    thread_ids: Arc<ThreadTable>,
    /// Held from the test of `ifInState` until the last change of a call.
    writing: AsyncMutex<()>,
    scanned_us: AtomicU64,
    /// When a call last waited in vain for the changes of a peer site.
    pub(crate) gave_up_us: AtomicU64,
    emails: AtomicUsize,
    /// The responses that are being built.
    pub(crate) responses: ResponseMemory,
}

impl Cache {
    /// The number of Emails in all indexes, which determines their memory.
    pub fn emails(&self) -> usize {
        self.emails.load(Ordering::Relaxed)
    }

    fn index_of(&self, user: &str) -> Arc<AsyncMutex<Index>> {
        let empty = || Arc::new(AsyncMutex::new(Index::new(&self.thread_ids)));
        Arc::clone(self.indexes.lock().entry(user.to_owned()).or_insert_with(empty))
    }
}

/// A user who accesses another account.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Visitor {
    pub user: String,
    pub groups: Vec<String>,
    /// Empty unless the operation reports on Mailboxes.
    pub subscriptions: Subscriptions,
}

/// A method call without result references.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Call {
    pub name: String,
    pub arguments: Object,
    /// The ids of the objects that the request has created, by creation id.
    pub created: BTreeMap<String, String>,
    /// For a call on push subscriptions, if push is on.
    #[serde(default)]
    pub credential: Option<crate::push::PushCredential>,
}

/// One Email of an `Email/copy`, without its message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EmailCopy {
    /// `mailboxIds`, `keywords` and `receivedAt`.
    pub(crate) filing: Object,
    /// See [`Call::created`].
    pub(crate) created: BTreeMap<String, String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct CallOutcome {
    pub response: Value,
    /// The arguments of an `Email/set` that the call implies.
    pub follow_up: Option<Object>,
    /// What has yet to be stored in the visitor's own account.
    pub subscriptions: Vec<SubscriptionChange>,
}

impl Call {
    /// Whether repeating the call could do something twice.
    pub fn writes(&self) -> bool {
        method_writes(&self.name)
    }

    /// The type whose method this is.
    pub fn kind(&self) -> &str {
        self.name.split('/').next().unwrap_or_default()
    }
}

pub(crate) fn method_writes(name: &str) -> bool {
    ["/set", "/import", "/copy"].iter().any(|ending| name.ends_with(ending))
}

impl From<Value> for CallOutcome {
    fn from(response: Value) -> Self {
        Self { response, follow_up: None, subscriptions: Vec::new() }
    }
}

#[derive(ThreadSafe)]
pub struct Account {
    pub(crate) host: Arc<dyn Host>,
    pub(crate) options: Arc<Options>,
    /// The name of the account's own user.
    pub(crate) owner: String,
    visitor: Option<Visitor>,
    /// The visitor's, with the changes of this operation.
    pub(crate) guest_subscriptions: Mutex<Subscriptions>,
    pub(crate) cache: Arc<Cache>,
    created: Mutex<BTreeMap<String, String>>,
    has_changed: AtomicBool,
}

impl Account {
    /// Fails with `accountNotFound` if nothing is shared with the visitor.
    pub fn open(
        host: Arc<dyn Host>,
        options: Arc<Options>,
        cache: Arc<Cache>,
        owner: String,
        visitor: Option<Visitor>,
    ) -> BoxFuture<'static, Result<Self>> {
        Box::pin(async move {
            let subscriptions =
                visitor.as_ref().map(|visitor| visitor.subscriptions.clone()).unwrap_or_default();
            let account = Self {
                host,
                options,
                owner,
                visitor,
                guest_subscriptions: Mutex::new(subscriptions),
                cache,
                created: Mutex::default(),
                has_changed: false.into(),
            };
            let snapshot = account.host.snapshot()?;
            if let Some(mut guest) = account.guest()?
                && guest.restrict(&snapshot).mailboxes.is_empty()
            {
                return Err(no_account());
            }

            account.prepare(&snapshot).await?;
            Ok(account)
        })
    }

    /// Makes the snapshots show all mail, and starts the change log.
    async fn prepare(&self, snapshot: &Snapshot) -> Result<()> {
        let now_us = self.host.now().unix_us;
        let is_due = now_us.abs_diff(self.cache.scanned_us.load(Ordering::Relaxed)) >= SCAN_INTERVAL_US;
        if is_due || snapshot.pending_uids > 0 || !snapshot.unadopted.is_empty() {
            self.scan().await?;
            self.cache.scanned_us.store(now_us, Ordering::Relaxed);
        }

        if snapshot.changes.is_none() {
            let start = setting(MetadataKey::of_change_log(), Some(b"1".to_vec()));
            self.host.request(start.into()).await.map_err(|refused| match Error::from(refused) {
                error if error.kind == ErrorKind::Moved => error,
                error => ErrorKind::ServerUnavailable.because(error.description),
            })?;
        }
        Ok(())
    }

    /// Also waits for the UIDs of new messages, which are hidden until they have one.
    async fn scan(&self) -> Result<()> {
        self.host.request(Scan::Messages { mailbox: None }.into()).await?;
        Ok(())
    }

    fn guest(&self) -> Result<Option<Guest>> {
        let Some(Visitor { user, groups, .. }) = &self.visitor else { return Ok(None) };
        let sharing = &self.options.sharing;
        let public = sharing.namespace_of(&self.owner).map(|namespace| namespace.prefix.clone());
        let root: MailboxName = public.or_else(|| sharing.root_of(&self.owner)).ok_or_else(no_account)?;

        let who = AclPrincipal { user: user.clone(), groups: groups.clone() };
        let is_here = |name: &&MailboxName| **name == root || name.is_below(&root);
        let subscribed = self.guest_subscriptions.lock().iter().filter(is_here).cloned().collect();
        Ok(Some(Guest::new(sharing, who, Purpose::Browsing, &self.owner, root, subscribed)))
    }

    pub(crate) fn is_visited(&self) -> bool {
        self.visitor.is_some()
    }

    /// The user on whose behalf the operation runs.
    pub(crate) fn user(&self) -> &str {
        self.visitor.as_ref().map_or(&self.owner, |visitor| &visitor.user)
    }

    pub(crate) fn scope(&self) -> Result<Scope> {
        self.scope_of(self.host.snapshot()?)
    }

    pub(crate) fn scope_of(&self, snapshot: Arc<Snapshot>) -> Result<Scope> {
        Scope::new(snapshot, self.guest()?, self.host.generation())
    }

    pub fn states(&self) -> Result<States> {
        Ok(self.scope()?.states(&self.owner))
    }

    pub fn is_read_only(&self) -> Result<bool> {
        let scope = self.scope()?;
        let writes = |right: Right| !matches!(right, Right::Lookup | Right::Read | Right::Post);
        Ok(!scope.nodes().any(|(id, _)| scope.rights(id).iter().any(writes)))
    }

    pub fn call(&self, call: Call) -> BoxFuture<'_, Result<CallOutcome>> {
        Box::pin(async move {
            let is_exclusive = call.writes() && call.name != crate::request::SUBMIT;
            let _writing = if is_exclusive { Some(self.cache.writing.lock().await) } else { None };
            self.created.lock().clone_from(&call.created);

            match self.dispatch(call).await {
                Err(error) if self.has_changed() => Err(error.partly_done()),
                outcome => outcome,
            }
        })
    }

    /// Stores a message from another account, and returns the new Email's properties.
    pub fn store_copy(&self, copy: EmailCopy, message: Vec<u8>) -> BoxFuture<'_, Result<Value>> {
        Box::pin(async move {
            let _writing = self.cache.writing.lock().await;
            *self.created.lock() = copy.created;

            match self.file_message(&copy.filing, message).await {
                Err(error) if error.ends_call() && self.has_changed() => Err(error.partly_done()),
                outcome => outcome,
            }
        })
    }

    async fn dispatch(&self, call: Call) -> Result<CallOutcome> {
        let is_of_mail = ["Mailbox", "Thread", "Email", "SearchSnippet"].contains(&call.kind());
        if !is_of_mail && self.is_visited() {
            return Err(ErrorKind::AccountNotSupportedByMethod.because("a shared account has only mail"));
        }

        let Call { name, arguments, credential, .. } = call;
        let name = name.as_str();
        let response = match name {
            "Mailbox/get" => self.get_mailboxes(parse(arguments)?).await,
            "Mailbox/changes" => self.mailbox_changes(parse(arguments)?).await,
            "Mailbox/query" => self.query_mailboxes(&parse(arguments)?),
            "Mailbox/queryChanges" => self.mailbox_query_changes(parse(arguments)?).await,
            "Mailbox/set" => self.set_mailboxes(parse(arguments)?).await,
            "Thread/get" => self.get_threads(parse(arguments)?).await,
            "Thread/changes" => self.thread_changes(parse(arguments)?).await,
            "Email/get" => self.get_emails(parse(arguments)?).await,
            "Email/changes" => self.email_changes(parse(arguments)?).await,
            "Email/query" => self.query_emails(parse(arguments)?).await,
            "Email/queryChanges" => self.email_query_changes(parse(arguments)?).await,
            "Email/set" => self.set_emails(parse(arguments)?).await,
            "Email/import" => self.import_emails(parse(arguments)?).await,
            "Email/parse" => self.parse_emails(parse(arguments)?).await,
            "SearchSnippet/get" => self.get_snippets(parse(arguments)?).await,
            "Identity/get" => self.get_identities(&parse(arguments)?),
            "Identity/changes" => self.identity_changes(&parse(arguments)?),
            "Identity/set" => self.set_identities(parse(arguments)?).await,
            "EmailSubmission/set" => return self.set_submissions(parse(arguments)?).await,
            "VacationResponse/get" => self.get_vacation(&parse(arguments)?),
            "VacationResponse/set" => self.set_vacation(parse(arguments)?).await,
            _ if name.starts_with("Quota/") => self.read_quotas(name, arguments),
            _ if name.starts_with("SieveScript/") => self.call_on_scripts(name, arguments).await,
            _ if name.starts_with("PushSubscription/") => {
                self.call_on_push(name, arguments, credential).await
            }
            _ => self.read_submissions(name, arguments),
        };

        let mut outcome = CallOutcome::from(response?);
        if let Some(visitor) = &self.visitor {
            outcome.subscriptions =
                SubscriptionChange::between(&visitor.subscriptions, &self.guest_subscriptions.lock());
        }
        Ok(outcome)
    }

    /// Runs a job that may block on the mail volume.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        work: Work,
        job: impl FnOnce(&dyn Host) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let host = Arc::clone(&self.host);
        let (sender, result) = futures::channel::oneshot::channel();
        self.host.run(work, Box::new(move || drop(sender.send(job(&*host))))).await?;
        result.await.unwrap_or_else(|_| Err(ErrorKind::ServerFail.because("the call did not finish")))
    }

    /// Brings the index up to date, and runs a job with it. The user's other calls wait meanwhile.
    pub(crate) async fn with_index<T: Send + 'static>(
        &self,
        job: impl FnOnce(&dyn Host, &Scope, &Index) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let mut index = self.cache.index_of(self.user()).lock_owned().await;
        let scope = self.scope()?;
        let cache = Arc::clone(&self.cache);

        let work = if index.can_follow(&scope) { Work::Lookup } else { Work::Search(0) };
        self.blocking(work, move |host| {
            let before = index.len();
            let followed = index.follow(host, &scope);
            cache.emails.fetch_add(index.len().wrapping_sub(before), Ordering::Relaxed);
            followed.and_then(|()| job(host, &scope, &index))
        })
        .await
    }

    /// Makes a change within the user's rights.
    pub(crate) async fn change(&self, scope: &Scope, change: Change) -> Result<AccountResponse> {
        let mut request = Request::from(change);
        let mut added_seen = None;
        if let Some(guest) = &scope.guest {
            added_seen = guest.guest.added_seen(&guest.seen, &request);
            request = guest.guest.authorize(&guest.seen, request)?;
        }

        let mut response = self.host.request(request).await?;
        self.note_change();
        if matches!(response.reply, Reply::Appended { .. } | Reply::Copied { .. }) {
            self.wait_until_shown(&mut response).await?;
        }

        if let Some(change) = added_seen.and_then(|added| added.change_after(&response.reply)) {
            self.host.request(change.into()).await?;
        }
        Ok(response)
    }

    /// Away from a mailbox's home site, a new entry is hidden until it has a UID. The client's next call must find it.
    async fn wait_until_shown(&self, response: &mut AccountResponse) -> Result<()> {
        for _ in 0..UID_WAITS {
            let snapshot = self.host.snapshot()?;
            if snapshot.pending_uids == 0 || response.learn_uids(&snapshot) {
                break;
            }
            self.scan().await?;
        }
        Ok(())
    }

    pub(crate) fn note_change(&self) {
        self.has_changed.store(true, Ordering::Relaxed);
    }

    fn has_changed(&self) -> bool {
        self.has_changed.load(Ordering::Relaxed)
    }

    /// Replaces `#creationId` by the id of that object. An unknown one stays, and so names nothing.
    pub(crate) fn resolve(&self, id: &str) -> String {
        let created = id.strip_prefix('#').and_then(|name| self.created.lock().get(name).cloned());
        created.unwrap_or_else(|| id.to_owned())
    }

    pub(crate) fn note_created(&self, creation_id: &str, id: &str) {
        self.created.lock().insert(creation_id.to_owned(), id.to_owned());
    }
}

/// Sets or removes one of the account's entries for JMAP.
pub(crate) fn setting(key: MetadataKey, value: Option<Vec<u8>>) -> Change {
    Change::Annotate { mailbox: None, changes: vec![Annotation::Value { key, value }] }
}

fn no_account() -> Error {
    ErrorKind::AccountNotFound.because("there is no such account")
}

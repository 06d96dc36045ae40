//! Imports the mail that deletions have queued ([`crate::accounts::removal::queue`]) into this node's accounts.
//!
//! The mail was acknowledged long ago, so neither a quota nor an absent peer site holds it back. An import can be
//! repeated, also at another site, because each message has a fixed entry id.

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use account::api::import::{Import, ImportChanges, ImportOutcome, ImportedMessage};
use account::handle::AccountHandle;
use account::owner::ops::retention::LEGAL_HOLD;
use account::{Change, Refused, Reply, Request, Snapshot};
use async_trait::async_trait;
use catalog::AccountRef;
use jobs::{Job, Next, Trigger};
use model::ownership::OwnerNode;
use model::user::{KEPT_MARK, account_id};
use model::{AccountId, AccountState, Flag, MailboxId, MailboxName};
use replication::AUDIT;

use super::door::Purpose;
use super::{AccountAdminError, DEBOUNCE, Lifecycle};
use crate::accounts::Account;
use crate::accounts::admission::rollback_check::IfArriving;
use crate::accounts::error::AccountError;
use crate::accounts::homes::directory::REFRESH;
use crate::accounts::homes::resolve::KEPT_HOMES;
use crate::accounts::removal::queue::{QueuedMessage, Transfer, TransferTarget};
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

const BATCH_MESSAGES: usize = 64;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct ImportTransfers {
    lifecycle: Lifecycle,
    /// The transfers whose failure has been logged. The verdict names one that is late.
    logged: HashSet<PathBuf>,
}

impl ImportTransfers {
    pub(super) fn new(lifecycle: Lifecycle) -> Self {
        Self { lifecycle, logged: HashSet::new() }
    }
}

#[async_trait]
impl Job for ImportTransfers {
    fn name(&self) -> String {
        "import the mail of deleted accounts".into()
    }

    /// A deletion changes the catalog after it has queued its mail, so an empty queue is not polled.
    fn trigger(&self) -> Trigger {
        Trigger::on(self.lifecycle.directory.catalog.changes()).with_rest(DEBOUNCE)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let lifecycle = &self.lifecycle;
        let changes = lifecycle.directory.catalog.changes();
        let listed = lifecycle.list_transfers().await;
        let is_drained = listed.as_ref().is_ok_and(Vec::is_empty);
        *lifecycle.state.drained.lock() = is_drained.then_some(changes);

        for transfer in listed? {
            if let Err(error) = lifecycle.import_transfer(&transfer).await
                && self.logged.insert(transfer.directory.clone())
            {
                let queued_in = transfer.directory.display();
                tracing::error!(%queued_in, %error, "cannot import the mail of a deleted account; will retry");
            }
        }
        Ok(if is_drained { Next::OnTrigger } else { Next::After(REFRESH) })
    }
}

impl Lifecycle {
    /// Whether a deleted account may have mail that is in no other account yet, and so does not replicate.
    pub fn may_have_mail_in_transit(&self) -> bool {
        let table = self.directory.catalog.read();
        let mut pending = table.pending().iter().filter_map(|id| table.get(*id));
        pending.any(|entry| entry.is_deletion_pending())
            || self.state.drained.lock().as_ref().is_none_or(|changes| changes.has_changed().unwrap_or(true))
    }

    pub(super) async fn list_transfers(&self) -> Result<Vec<Transfer>, AccountAdminError> {
        let directory = Arc::clone(&self.directory);
        Ok(self
            .threads
            .run(Whose::Node, IoClass::Site, move || Transfer::list(&*directory.fs, directory.root()))
            .await??)
    }

    /// Returns whether all mail that was queued from this account has been imported in time.
    pub async fn wait_for_transfers(
        &self,
        from: AccountId,
        wait: Duration,
    ) -> Result<bool, AccountAdminError> {
        let until = time::now() + wait;
        while self.list_transfers().await?.iter().any(|transfer| transfer.is_from(from)) {
            if time::now() >= until {
                return Ok(false);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(true)
    }

    async fn on_transfer<T: Send + 'static>(
        &self,
        transfer: &Transfer,
        work: fn(&Transfer, &dyn nfs_compat::Fs) -> nfs_compat::Result<T>,
    ) -> Result<T, AccountAdminError> {
        let transfer = transfer.clone();
        let fs = Arc::clone(&self.directory.fs);
        Ok(self.threads.run(Whose::Node, IoClass::Site, move || work(&transfer, &*fs)).await??)
    }

    /// Does nothing unless this node owns the target.
    async fn import_transfer(&self, transfer: &Transfer) -> Result<(), AccountAdminError> {
        let Some(target) = self.on_transfer(transfer, Transfer::target).await? else { return Ok(()) };
        let into = target.resolve(&self.directory.catalog.read());
        let id = account_id(&into.key);
        if self.router.owner(id) == OwnerNode::Unowned {
            self.router.request_ownership(id);
        }
        if self.router.is_moving_or_remote(id) || self.awaits_adoption(&into) {
            return Ok(());
        }

        let account = self.open_target(&into).await?;
        let queued = self.on_transfer(transfer, Transfer::messages).await?;
        let count = queued.len();
        let state = account.state().await.map_err(AccountError::from)?;
        let snapshot = account.ensure_open().await?;
        let lacking = self
            .threads
            .run(Whose::Node, IoClass::Background, move || lacking(queued, &state, &snapshot))
            .await?;

        self.import_all(&account, transfer, target, lacking).await.map_err(AccountError::from)?;
        if account.user.contains(KEPT_MARK) {
            tracing::error!(
                kept_in = account.user,
                messages = count,
                "a deleted account had mail that must survive; see `roost account merge` and `roost export`"
            );
        }
        tracing::info!(target: AUDIT, user = account.user, messages = count, "mail of a deleted account imported");
        self.on_transfer(transfer, Transfer::finish).await
    }

    async fn open_target(&self, into: &AccountRef) -> Result<Arc<Account>, AccountAdminError> {
        let entry = self.directory.catalog.read().entry(&into.key);
        let mut user = self.user_of(&entry).await?;
        // The user database may name all homes, for users to whom `mail.account_dir` does not apply.
        if self.homes.home(&user).is_err() {
            user.home = Some(Path::new(KEPT_HOMES).join(into.key.as_str()));
        }

        let account = self.open(&user, Purpose::Generation(into.generation)).await?;
        account.agree_on_mailboxes(IfArriving::Proceed).await?;
        if account.generation() != into.generation {
            return Err(AccountError::Deleted.into());
        }
        Ok(account)
    }

    async fn import_all(
        &self,
        account: &Account,
        transfer: &Transfer,
        target: TransferTarget,
        mailboxes: BTreeMap<MailboxName, Vec<QueuedMessage>>,
    ) -> Result<(), Refused> {
        if target.hold.is_some() {
            let changes = ImportChanges {
                notes: vec![(LEGAL_HOLD.to_owned(), target.hold)],
                ..ImportChanges::default()
            };
            account.request_even_on_standby(Request::Import(Import::Changes(changes))).await?;
        }

        for (name, messages) in mailboxes {
            let mailbox = match ensure_mailbox(account, name).await {
                Err(
                    Refused::BadName(_)
                    | Refused::CannotDo { .. }
                    | Refused::MailboxExists(_)
                    | Refused::Limit { .. },
                ) => ensure_mailbox(account, MailboxName::inbox()).await?,
                mailbox => mailbox?,
            };
            for batch in messages.chunks(BATCH_MESSAGES) {
                let batch = batch.iter().map(|message| self.to_import(transfer, message)).collect();
                import_batch(account, mailbox, batch).await?;
            }
        }
        Ok(())
    }

    fn to_import(&self, transfer: &Transfer, message: &QueuedMessage) -> ImportedMessage {
        let body =
            self.spool.in_file(transfer.body_path(message), message.size, message.wire_size, message.content);
        ImportedMessage {
            entry: message.entry,
            body: Arc::new(body),
            flags: message.flags.clone(),
            internal_date: message.internal_date,
            save_date: Some(message.save_date),
            number: None,
            uidl: None,
            even_if_removed: false,
        }
    }
}

/// Leaves out what was imported before, and what the mailbox has from elsewhere: both accounts may have adopted it.
fn lacking(
    queued: Vec<QueuedMessage>,
    state: &AccountState,
    snapshot: &Snapshot,
) -> BTreeMap<MailboxName, Vec<QueuedMessage>> {
    let entries: HashSet<_> = queued.iter().map(|message| message.entry).collect();
    let mut mailboxes: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for message in queued.into_iter().filter(|message| !state.has_entry(message.entry)) {
        mailboxes.entry(message.mailbox.clone()).or_default().push(message);
    }

    for (name, messages) in &mut mailboxes {
        if let Some(view) = snapshot.by_name(name).and_then(|mailbox| mailbox.view.as_ref())
            && !snapshot.missing_usage.contains_key(&view.id)
        {
            let others = view.scan().filter(|message| !entries.contains(&message.entry));
            let present: HashSet<_> = others.map(|message| message.content.id()).collect();
            messages.retain(|message| !present.contains(&message.content));
        }
    }
    mailboxes.retain(|_, messages| !messages.is_empty());
    mailboxes
}

/// Subscribes to a mailbox that it creates, so that clients show it.
async fn ensure_mailbox(account: &Account, name: MailboxName) -> Result<MailboxId, Refused> {
    if let Some(id) = account.snapshot().and_then(|snapshot| Some(snapshot.by_name(&name)?.view.as_ref()?.id))
    {
        return Ok(id);
    }

    let create = Import::Mailbox { name: name.clone(), special_use: None, numbers: None };
    let created = account.request_even_on_standby(Request::Import(create)).await?;
    let Reply::Imported(ImportOutcome::Mailbox { mailbox, .. }) = created.reply else {
        return Err(Refused::Unknown);
    };
    account.request_even_on_standby(Change::Subscribe { name, on: true }.into()).await?;
    Ok(mailbox)
}

pub async fn import_batch(
    account: &Account,
    mailbox: MailboxId,
    mut messages: Vec<ImportedMessage>,
) -> Result<(), Refused> {
    let import = |messages| Request::Import(Import::Messages { mailbox, messages, notes: Vec::new() });
    match account.request_even_on_standby(import(messages.clone())).await {
        Err(Refused::Limit { .. }) => {}
        imported => return imported.map(drop),
    }

    // The two accounts may have too many keywords between them.
    for message in &mut messages {
        message.flags.retain(|flag| matches!(flag, Flag::System(_)));
    }
    account.request_even_on_standby(import(messages)).await.map(drop)
}

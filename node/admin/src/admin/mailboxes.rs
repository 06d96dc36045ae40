//! Lists and changes mailboxes and subscriptions. A change of several mailboxes stops at the first failure.
//!
//! The user is never an operand here. These commands try their last operand if the first is no user, and a mailbox
//! can have the name of a user.

use std::collections::{BTreeMap, BTreeSet};

use account::api::admin::RetainedMailbox;
use account::handle::AccountHandle;
use account::{Change, MailboxView};
use async_trait::async_trait;
use model::rights::Right;
use model::{MailboxName, SpecialUse};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::namespaces::elsewhere;
use super::query::mailbox_matches;
use super::users::{OpenAccount, TargetUser};
use super::{AccountOperation, AdminContext, AdminError, ErrorKind};
use crate::volume::io_pool::{IoClass, Whose};

pub fn parse_name(text: &str) -> Result<MailboxName, AdminError> {
    MailboxName::new(text).map_err(|error| AdminError::usage(format!("{text}: {error}")))
}

/// Fails if there is no name.
pub fn parse_names(words: &[String]) -> Result<Vec<MailboxName>, AdminError> {
    if words.is_empty() {
        return Err(AdminError::usage("specify a MAILBOX"));
    }
    words.iter().map(|word| parse_name(word)).collect()
}

pub fn parse_special_use(text: &str) -> Result<SpecialUse, AdminError> {
    let known = SpecialUse::parse(&format!("\\{}", text.trim_start_matches('\\')));
    known.ok_or_else(|| AdminError::usage(format!("unknown special use {text}; see --help")))
}

fn matches_patterns(patterns: &[String], name: &MailboxName) -> bool {
    patterns.is_empty() || patterns.iter().any(|pattern| mailbox_matches(pattern, name))
}

fn texts<'a>(names: impl IntoIterator<Item = &'a MailboxName>) -> Vec<String> {
    names.into_iter().map(|name| name.as_str().to_owned()).collect()
}

#[derive(Serialize)]
pub struct ListMailboxes {
    pub patterns: Vec<String>,
    /// Lists the subscriptions instead.
    pub subscribed: bool,
}

#[async_trait]
impl AccountOperation for ListMailboxes {
    type Reply = Vec<String>;
    const COMMAND: &str = "mailbox list";
    const OPERANDS: &[&str] = &["patterns"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let one = context.open(&user.record).await?;
        let snapshot = one.snapshot()?;
        if self.subscribed {
            return Ok(texts(
                snapshot.subscriptions.iter().filter(|name| matches_patterns(&self.patterns, name)),
            ));
        }

        let mut shared = context.shared_mailboxes(&one, &mut self.patterns.clone(), Right::Lookup).await?;
        for pattern in self.patterns.iter().flat_map(|pattern| one.patterns_of_sharers(pattern)) {
            match context.shared_mailboxes(&one, &mut vec![pattern], Right::Lookup).await {
                // The sharer is no longer a user.
                Err(error) if error.kind == ErrorKind::NotFound => {}
                found => shared.extend(found?),
            }
        }

        let own = snapshot
            .mailboxes
            .views()
            .map(|(name, _)| name)
            .filter(|name| matches_patterns(&self.patterns, name));
        let names: BTreeSet<&MailboxName> = own.chain(shared.iter().map(|mailbox| &mailbox.typed)).collect();
        Ok(texts(names))
    }
}

#[derive(Serialize)]
pub struct GetMailboxStatus {
    pub detail: StatusDetail,
    pub patterns: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
pub enum StatusDetail {
    #[serde(rename = "messages,unseen,vsize,uidnext,uidvalidity,guid,highestmodseq")]
    Counters,
    /// Also `recent` and `firstsaved`, which take a pass over the messages.
    #[serde(rename = "all")]
    All,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct MailboxStatus {
    #[serde(flatten)]
    pub summary: MailboxSummary,
    pub highestmodseq: u64,
    pub recent: Option<usize>,
    pub firstsaved: Option<FirstSaved>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct MailboxSummary {
    pub messages: u32,
    pub unseen: u32,
    pub vsize: u64,
    pub uidnext: u32,
    pub uidvalidity: u32,
    pub guid: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum FirstSaved {
    Never,
    /// UNIX seconds.
    #[serde(untagged)]
    At(i64),
}

#[async_trait]
impl AccountOperation for GetMailboxStatus {
    type Reply = BTreeMap<String, MailboxStatus>;
    const COMMAND: &str = "mailbox status";
    const OPERANDS: &[&str] = &["detail", "patterns"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let one = context.open(&user.record).await?;
        let snapshot = one.snapshot()?;
        for pattern in self.patterns.iter().filter(|pattern| !pattern.contains(['*', '%', '?'])) {
            let named = MailboxName::new(pattern).ok();
            if let Some(name) = &named
                && let Some(shared) = context.shared_mailbox(&one, name).await?
            {
                shared.require(context, &[Right::Read]).await?;
                continue;
            }

            let known = named
                .as_ref()
                .and_then(|name| snapshot.by_name(name))
                .is_some_and(|entry| entry.view.is_some());
            if !known {
                return Err(AdminError::no_mailbox(pattern));
            }
        }

        let mut all = BTreeMap::new();
        for shared in context.shared_mailboxes(&one, &mut self.patterns.clone(), Right::Read).await? {
            let there = Self { detail: self.detail, patterns: vec![shared.name.to_string()] };
            let status = context.at_owner(&shared.owner, &there).await?.remove(shared.name.as_str());
            all.extend(status.map(|status| (shared.typed.to_string(), status)));
        }
        for (name, entry) in snapshot.mailboxes.iter() {
            if let Some(view) = &entry.view
                && matches_patterns(&self.patterns, name)
            {
                all.insert(name.as_str().to_owned(), MailboxStatus::of(view, self.detail));
            }
        }
        Ok(all)
    }
}

impl MailboxStatus {
    fn of(view: &MailboxView, detail: StatusDetail) -> Self {
        let summary = MailboxSummary {
            messages: view.len(),
            unseen: view.unseen,
            vsize: view.size_bytes,
            uidnext: view.uid_next.get(),
            uidvalidity: view.uid_validity.get(),
            guid: view.id.to_string(),
        };
        let mut status =
            Self { summary, highestmodseq: view.highest_modseq.0, recent: None, firstsaved: None };

        if detail == StatusDetail::All {
            let claimed = view.recent.load(std::sync::atomic::Ordering::Acquire);
            status.recent = Some(view.iter().rev().take_while(|message| message.uid.get() > claimed).count());
            let first = view.iter().map(|message| message.save_date).min();
            status.firstsaved = Some(first.map_or(FirstSaved::Never, FirstSaved::At));
        }
        status
    }
}

#[derive(Serialize)]
pub struct CreateMailboxes {
    pub names: Vec<MailboxName>,
    pub special_use: Option<SpecialUse>,
    pub subscribe: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct MailboxesCreated {
    pub created: Vec<String>,
}

#[async_trait]
impl AccountOperation for CreateMailboxes {
    type Reply = MailboxesCreated;
    const COMMAND: &str = "mailbox create";
    const OPERANDS: &[&str] = &["names"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let one = context.open(&user.record).await?;
        for name in &self.names {
            if let Some(shared) = context.shared_mailbox(&one, name).await? {
                shared.require_create(context).await?;
                let there =
                    Self { names: vec![shared.name], special_use: self.special_use, subscribe: false };
                context.at_owner(&shared.owner, &there).await?;
            } else {
                one.require_own(name)?;
                one.account
                    .change(Change::Create { name: name.clone(), special_use: self.special_use })
                    .await?;
            }

            if self.subscribe {
                one.account.change(Change::Subscribe { name: name.clone(), on: true }).await?;
            }
        }
        Ok(MailboxesCreated { created: texts(&self.names) })
    }
}

#[derive(Default, Serialize)]
pub struct DeleteMailboxes {
    pub names: Vec<MailboxName>,
    /// Also deletes the mailboxes below each name.
    pub recursive: bool,
    /// Stops at a mailbox that has messages.
    pub require_empty: bool,
    pub unsubscribe: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct MailboxesDeleted {
    pub deleted: Vec<String>,
}

#[async_trait]
impl AccountOperation for DeleteMailboxes {
    type Reply = MailboxesDeleted;
    const COMMAND: &str = "mailbox delete";
    const OPERANDS: &[&str] = &["names"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let one = context.open(&user.record).await?;
        let names = self.selected(context, &one).await?;
        for name in &names {
            if let Some(shared) = context.shared_mailbox(&one, name).await? {
                shared.require(context, &[Right::Delete]).await?;
                let there =
                    Self { names: vec![shared.name], require_empty: self.require_empty, ..Self::default() };
                context.at_owner(&shared.owner, &there).await?;
            } else {
                self.delete_own(&one, name).await?;
            }

            if self.unsubscribe {
                one.account.change(Change::Subscribe { name: name.clone(), on: false }).await?;
            }
        }
        Ok(MailboxesDeleted { deleted: texts(&names) })
    }
}

impl DeleteMailboxes {
    /// The mailboxes to delete, children first.
    async fn selected(
        &self,
        context: &AdminContext,
        one: &OpenAccount,
    ) -> Result<Vec<MailboxName>, AdminError> {
        if !self.recursive {
            return Ok(self.names.clone());
        }

        let mut patterns = self.names.iter().map(|name| format!("{name}/*")).collect();
        let shared = context.shared_mailboxes(one, &mut patterns, Right::Lookup).await?;
        let snapshot = one.snapshot()?;
        let existing = snapshot
            .mailboxes
            .views()
            .map(|(name, _)| name)
            .chain(shared.iter().map(|mailbox| &mailbox.typed));
        let below = existing.filter(|name| self.names.iter().any(|parent| name.is_below(parent)));
        let all: BTreeSet<&MailboxName> = below.chain(&self.names).collect();
        Ok(all.into_iter().rev().cloned().collect())
    }

    async fn delete_own(&self, one: &OpenAccount, name: &MailboxName) -> Result<(), AdminError> {
        if self.require_empty {
            let snapshot = one.account.rescan().await?;
            let view = snapshot.by_name(name).and_then(|entry| entry.view.as_ref());
            if view.is_some_and(|view| !view.is_empty()) {
                return Err(AdminError::new(ErrorKind::Data, format!("{name} is not empty")));
            }
        }
        one.account.change(Change::Delete { name: name.clone() }).await?;
        Ok(())
    }
}

#[derive(Serialize)]
pub struct SubscribeMailboxes {
    pub names: Vec<MailboxName>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct MailboxesSubscribed {
    pub subscribed: Vec<String>,
}

#[async_trait]
impl AccountOperation for SubscribeMailboxes {
    type Reply = MailboxesSubscribed;
    const COMMAND: &str = "mailbox subscribe";
    const OPERANDS: &[&str] = &["names"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let one = context.open(&user.record).await?;
        for name in &self.names {
            one.account.change(Change::Subscribe { name: name.clone(), on: true }).await?;
        }
        Ok(MailboxesSubscribed { subscribed: texts(&self.names) })
    }
}

#[derive(Serialize)]
pub struct UnsubscribeMailboxes {
    pub names: Vec<MailboxName>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct MailboxesUnsubscribed {
    pub unsubscribed: Vec<String>,
}

#[async_trait]
impl AccountOperation for UnsubscribeMailboxes {
    type Reply = MailboxesUnsubscribed;
    const COMMAND: &str = "mailbox unsubscribe";
    const OPERANDS: &[&str] = &["names"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let one = context.open(&user.record).await?;
        for name in &self.names {
            one.account.change(Change::Subscribe { name: name.clone(), on: false }).await?;
        }
        Ok(MailboxesUnsubscribed { unsubscribed: texts(&self.names) })
    }
}

#[derive(Serialize)]
pub struct RenameMailbox {
    pub from: MailboxName,
    pub to: MailboxName,
    /// Subscribes to the new name instead of the old one.
    pub subscribe: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct MailboxRenamed {
    pub from: String,
    pub to: String,
}

#[async_trait]
impl AccountOperation for RenameMailbox {
    type Reply = MailboxRenamed;
    const COMMAND: &str = "mailbox rename";
    const OPERANDS: &[&str] = &["from", "to"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let one = context.open(&user.record).await?;
        match (context.shared_mailbox(&one, &self.from).await?, context.shared_mailbox(&one, &self.to).await?)
        {
            (None, None) => {
                one.require_own(&self.to)?;
                one.account.change(Change::Rename { from: self.from.clone(), to: self.to.clone() }).await?;
            }
            (Some(from), Some(to)) if from.owner.record.account == to.owner.record.account => {
                from.require(context, &[Right::Delete]).await?;
                to.require_create(context).await?;
                context
                    .at_owner(&from.owner, &Self { from: from.name, to: to.name, subscribe: false })
                    .await?;
            }
            (Some(_), _) | (_, Some(_)) => {
                let why = format!("{} and {} are in different accounts", self.from, self.to);
                return Err(AdminError::new(ErrorKind::Data, why));
            }
        }

        if self.subscribe {
            one.account.change(Change::Subscribe { name: self.from.clone(), on: false }).await?;
            one.account.change(Change::Subscribe { name: self.to.clone(), on: true }).await?;
        }
        Ok(MailboxRenamed { from: self.from.to_string(), to: self.to.to_string() })
    }
}

#[derive(Serialize)]
pub struct ListDeletedMailboxes {
    pub patterns: Vec<String>,
}

/// A mailbox that can be restored. Times are UNIX seconds.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct DeletedMailbox {
    pub mailbox: String,
    pub guid: String,
    pub deleted: i64,
    pub kept_until: i64,
    pub messages: u64,
    pub bytes: u64,
}

#[async_trait]
impl AccountOperation for ListDeletedMailboxes {
    type Reply = Vec<DeletedMailbox>;
    const COMMAND: &str = "mailbox list --deleted";
    const OPERANDS: &[&str] = &["patterns"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let one = context.open(&user.record).await?;
        let mut held = one.account.list_deleted_mailboxes().await?;
        held.retain(|held| matches_patterns(&self.patterns, &held.name));

        let describe =
            |RetainedMailbox { mailbox, name, deleted, kept_until, messages, bytes }| DeletedMailbox {
                mailbox: name.to_string(),
                guid: mailbox.to_string(),
                deleted,
                kept_until,
                messages,
                bytes,
            };
        Ok(held.into_iter().map(describe).collect())
    }
}

#[derive(Serialize)]
pub struct UndeleteMailbox {
    /// A name or a GUID. Of several with that name, the one that was deleted last is restored.
    pub wanted: String,
    pub new_name: Option<MailboxName>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct MailboxRestored {
    pub mailbox: String,
    pub messages: u64,
}

#[async_trait]
impl AccountOperation for UndeleteMailbox {
    type Reply = MailboxRestored;
    const COMMAND: &str = "mailbox undelete";
    const OPERANDS: &[&str] = &["wanted", "new_name"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let one = context.open(&user.record).await?;
        let wanted = self.wanted.as_str();
        let is_it =
            |held: &RetainedMailbox| held.name.as_str() == wanted || held.mailbox.to_string() == wanted;
        let held = one
            .account
            .list_deleted_mailboxes()
            .await?
            .into_iter()
            .filter(is_it)
            .max_by_key(|held| held.deleted);
        let Some(RetainedMailbox { mailbox, name, .. }) = held else {
            if let Some(other) = one.other_account(wanted)? {
                return Err(elsewhere(wanted, &other));
            }
            let why = format!("no deleted mailbox {wanted} is kept: see `roost mailbox list --deleted`");
            return Err(AdminError::new(ErrorKind::NotFound, why));
        };

        let name = self.new_name.clone().unwrap_or(name);
        one.require_own(&name)?;
        let messages = one.account.undelete(mailbox, name.clone()).await?;
        Ok(MailboxRestored { mailbox: name.to_string(), messages })
    }
}

#[derive(Serialize)]
pub struct GetMailboxPath {
    pub name: MailboxName,
}

#[derive(Serialize, Deserialize)]
pub struct MailboxPath {
    pub path: String,
}

#[async_trait]
impl AccountOperation for GetMailboxPath {
    type Reply = MailboxPath;
    const COMMAND: &str = "mailbox path";
    const OPERANDS: &[&str] = &["name"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let one = context.open(&user.record).await?;
        if let Some(shared) = context.shared_mailbox(&one, &self.name).await? {
            shared.require(context, &[Right::Lookup]).await?;
            return context.at_owner(&shared.owner, &Self { name: shared.name }).await;
        }

        let account = one.account;
        let name = self.name.clone();
        let found = context
            .running
            .services
            .threads
            .run(Whose::Node, IoClass::Command, move || account.directory_of(&name))
            .await??;

        let what = "only a Maildir has a directory for each mailbox";
        let path = found.ok_or_else(|| AdminError::new(ErrorKind::Data, what))?;
        Ok(MailboxPath { path: std::path::absolute(path)?.display().to_string() })
    }
}

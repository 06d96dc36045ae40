//! `Mailbox/set`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use account::api::metadata::Annotation;
use account::snapshot::change_log::TreeNode;
use account::snapshot::metadata::MetadataKey;
use account::{Change, Reply};
use model::name::SEPARATOR;
use model::{MailboxId, MailboxName};
use serde::Deserialize;
use serde_json::Value;

use super::{Role, SETTABLE, describe, is_subscribed};
use crate::account::setting;
use crate::scope::Scope;
use crate::standard::set::{SetArguments, SetOutcome, check_settable, patched, unsent};
use crate::standard::{mailbox_id, property, required};
use crate::{Account, Error, ErrorKind, Object, Result};

/// RFC 8621 §2.
const SORT_ORDER_MAX: u32 = i32::MAX as u32;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Arguments {
    #[serde(flatten)]
    standard: SetArguments,
    #[serde(default)]
    on_destroy_remove_emails: bool,
}

/// What a client wants a mailbox to be.
struct Wanted {
    name: MailboxName,
    role: Option<Role>,
    sort_order: u32,
    is_subscribed: bool,
}

impl Account {
    pub(crate) async fn set_mailboxes(&self, arguments: Arguments) -> Result<Value> {
        arguments.standard.check_count()?;
        let SetArguments { if_in_state, mut create, update, destroy } = arguments.standard;
        self.check_state(if_in_state.as_deref(), |_| true).await?;
        let old_state = self.scope()?.state();

        let mut outcome = SetOutcome::default();
        while let Some((creation_id, new)) = take_next(&mut create) {
            outcome.create(self, creation_id, self.create_mailbox(&new).await)?;
        }
        for (id, patch) in update {
            let id = self.resolve(&id);
            let updated = self.update_mailbox(&id, patch).await;
            outcome.update(id, updated)?;
        }

        let scope = self.scope()?;
        let mut destroy = self.without_repeats(&destroy);
        let depth = |id: &str| Some(scope.node(mailbox_id(id)?)?.name.levels().count());
        destroy.sort_by_cached_key(|id| Reverse(depth(id)));
        for id in destroy {
            let destroyed = self.destroy_mailbox(&id, &scope, arguments.on_destroy_remove_emails).await;
            outcome.destroy(id, destroyed)?;
        }
        Ok(outcome.into_response(old_state, self.scope()?.state()))
    }

    async fn describe_mailbox(&self, id: MailboxId) -> Result<Value> {
        self.with_index(move |_, scope, index| describe(scope, index, id).ok_or_else(Error::not_found)).await
    }

    async fn create_mailbox(&self, new: &Object) -> Result<Value> {
        check_settable(new, &SETTABLE)?;
        let scope = self.scope()?;
        let wanted = self.wanted(&scope, new, None)?;
        if scope.guest.is_some() && (wanted.role.is_some() || wanted.sort_order != 0) {
            return Err(only_for_owner());
        }

        let create = Change::Create {
            name: scope.request_name(&wanted.name)?,
            special_use: wanted.role.and_then(Role::special_use),
        };
        let Reply::Created { mailbox } = self.change(&scope, create).await?.reply else {
            return Err(ErrorKind::ServerPartialFail.because("the new mailbox has no id"));
        };

        let mut changes = Vec::new();
        if wanted.is_subscribed {
            changes.push(Change::Subscribe { name: scope.request_name(&wanted.name)?, on: true });
        }
        changes.extend((wanted.role == Some(Role::Important)).then(|| importance_change(Some(mailbox))));
        changes.extend((wanted.sort_order != 0).then(|| sort_order_change(mailbox, wanted.sort_order)));
        self.complete(&scope, changes).await?;

        let described = self.describe_mailbox(mailbox).await.map_err(Error::partly_done)?;
        let mut created = unsent(described, new);
        if let (Value::Object(created), true) = (&mut created, new.contains_key("parentId")) {
            created.remove("parentId");
        }
        Ok(created)
    }

    async fn update_mailbox(&self, id: &str, patch: Object) -> Result<()> {
        let id = mailbox_id(id).ok_or_else(Error::not_found)?;
        let new = patched(&self.describe_mailbox(id).await?, patch, &SETTABLE)?;
        let scope = self.scope()?;
        let node = scope.node(id).ok_or_else(Error::not_found)?;
        let wanted = self.wanted(&scope, &new, Some(node))?;

        let mut settings = Vec::new();
        let role = Role::of(node).filter(|_| scope.guest.is_none());
        let special_use = wanted.role.and_then(Role::special_use);
        if special_use != role.and_then(Role::special_use) {
            let changes = vec![Annotation::SpecialUse(special_use)];
            settings.push(Change::Annotate { mailbox: Some(wanted.name.clone()), changes });
        }
        let is_important = wanted.role == Some(Role::Important);
        if is_important != (role == Some(Role::Important)) {
            settings.push(importance_change(is_important.then_some(id)));
        }
        if wanted.sort_order != node.sort_order {
            settings.push(sort_order_change(id, wanted.sort_order));
        }
        if scope.guest.is_some() && !settings.is_empty() {
            return Err(only_for_owner());
        }
        if wanted.is_subscribed != is_subscribed(&scope, node) {
            settings.push(Change::Subscribe {
                name: scope.request_name(&wanted.name)?,
                on: wanted.is_subscribed,
            });
        }

        let mut changes = rename(&scope, &node.name, &wanted.name)?.into_iter().chain(settings);
        if let Some(first) = changes.next() {
            self.change_mailbox(&scope, first).await?;
        }
        self.complete(&scope, changes.collect()).await
    }

    /// `before` shows the account as it was before the call's first destruction.
    async fn destroy_mailbox(&self, id: &str, before: &Scope, removes_emails: bool) -> Result<()> {
        let id = mailbox_id(id).ok_or_else(Error::not_found)?;
        let scope = self.scope()?;
        let Some(node) = scope.node(id) else {
            // An implicit parent goes with its last child.
            return before.node(id).map(drop).ok_or_else(Error::not_found);
        };
        if node.name.is_inbox() {
            return Err(ErrorKind::Forbidden.because("INBOX cannot be destroyed"));
        }
        scope.require(id, &[model::rights::Right::Delete])?;
        if scope.whole.mailboxes.has_children(&node.name) {
            return Err(ErrorKind::MailboxHasChild.because("the mailbox has children"));
        }

        let view = scope.whole.by_id(id).and_then(|(_, entry)| entry.view.as_ref());
        if !removes_emails && view.is_some_and(|view| view.len() as usize > view.deleted().count()) {
            return Err(ErrorKind::MailboxHasEmail.because("the mailbox has Emails"));
        }

        let name = scope.request_name(&node.name)?;
        self.change(&scope, Change::Delete { name: name.clone() }).await?;

        let mut changes = Vec::new();
        if is_subscribed(&scope, node) {
            changes.push(Change::Subscribe { name, on: false });
        }
        if scope.guest.is_none() && node.sort_order != 0 {
            changes.push(sort_order_change(id, 0));
        }
        self.complete(&scope, changes).await
    }

    async fn change_mailbox(&self, scope: &Scope, change: Change) -> Result<()> {
        if scope.guest.is_some()
            && let Change::Subscribe { name, on } = change
        {
            self.set_guest_subscription(name, on);
            return Ok(());
        }
        self.change(scope, change).await.map(drop)
    }

    /// Makes the changes that follow an object's first one.
    async fn complete(&self, scope: &Scope, changes: Vec<Change>) -> Result<()> {
        for change in changes {
            self.change_mailbox(scope, change).await.map_err(Error::partly_done)?;
        }
        Ok(())
    }

    fn wanted(&self, scope: &Scope, new: &Object, present: Option<&TreeNode>) -> Result<Wanted> {
        let name = self.wanted_name(scope, new, present)?;
        let sort_order = property(new, "sortOrder")?.unwrap_or(0);
        if sort_order > SORT_ORDER_MAX {
            return Err(Error::invalid_property("sortOrder", "the number is too large"));
        }
        let is_subscribed = property(new, "isSubscribed")?.unwrap_or(true);
        if name.is_inbox() && !is_subscribed && scope.guest.is_none() {
            return Err(Error::invalid_property("isSubscribed", "INBOX is always subscribed"));
        }

        let invalid_role = |why| Error::invalid_property("role", why);
        let role = match property::<String>(new, "role")?.as_deref() {
            Some("inbox") if name.is_inbox() => None,
            _ if name.is_inbox() => return Err(invalid_role("INBOX keeps its role")),
            None => None,
            Some(role) => {
                Some(Role::parse(role).ok_or_else(|| invalid_role("no other mailbox can have this role"))?)
            }
        };
        if role.is_some() && role != present.and_then(Role::of) {
            if present.is_some_and(|node| !node.exists) {
                return Err(invalid_role("the mailbox only holds other mailboxes"));
            }
            if scope.guest.is_none() && scope.nodes().any(|(_, node)| Role::of(node) == role) {
                return Err(invalid_role("another mailbox has this role"));
            }
        }
        Ok(Wanted { name, role, sort_order, is_subscribed })
    }

    fn wanted_name(&self, scope: &Scope, new: &Object, present: Option<&TreeNode>) -> Result<MailboxName> {
        let leaf: String = required(new, "name")?;
        if leaf.contains(SEPARATOR) {
            return Err(Error::invalid_property("name", format!("a name cannot have a {SEPARATOR}")));
        }

        let text = match property::<String>(new, "parentId")? {
            None => leaf,
            Some(parent) => {
                let parent = mailbox_id(&self.resolve(&parent)).and_then(|id| scope.node(id));
                let parent =
                    parent.ok_or_else(|| Error::invalid_property("parentId", "there is no such mailbox"))?;
                if present.is_some_and(|node| parent.name == node.name || parent.name.is_below(&node.name)) {
                    return Err(Error::invalid_property("parentId", "a mailbox cannot lie below itself"));
                }
                format!("{}{SEPARATOR}{leaf}", parent.name)
            }
        };
        let name = MailboxName::new(&text).map_err(|error| Error::invalid_property("name", error))?;
        if present.is_some_and(|node| node.name == name) {
            return Ok(name);
        }

        if present.is_some_and(|node| node.name.is_inbox()) {
            return Err(ErrorKind::Forbidden.because("INBOX cannot be renamed"));
        }
        // For a guest, the owner refuses this after the rights are checked.
        let is_taken = scope.whole.by_name(&name).is_some() || self.options.sharing.reserves(&name);
        if is_taken && scope.guest.is_none() {
            return Err(Error::invalid_property("name", "the name is taken"));
        }
        Ok(name)
    }
}

/// Parents come before their children. In a cycle, any mailbox is taken, and fails.
fn take_next(create: &mut BTreeMap<String, Object>) -> Option<(String, Object)> {
    let waits = |new: &Object| {
        let parent = new.get("parentId").and_then(Value::as_str).and_then(|id| id.strip_prefix('#'));
        parent.is_some_and(|parent| create.contains_key(parent))
    };
    match create.iter().find(|(_, new)| !waits(new)).map(|(id, _)| id.clone()) {
        Some(id) => create.remove_entry(&id),
        None => create.pop_first(),
    }
}

/// Subscriptions are by name, so they have to move with the mailboxes.
fn rename(scope: &Scope, from: &MailboxName, to: &MailboxName) -> Result<Vec<Change>> {
    if from == to {
        return Ok(Vec::new());
    }

    let mut changes = vec![Change::Rename { from: scope.request_name(from)?, to: scope.request_name(to)? }];
    let moves =
        |node: &&TreeNode| is_subscribed(scope, node) && (node.name == *from || node.name.is_below(from));
    for node in scope.nodes().map(|(_, node)| node).filter(moves) {
        let name = MailboxName::new(&format!("{to}{}", &node.name.as_str()[from.as_str().len()..]));
        let name = name.map_err(|error| Error::invalid_property("name", error))?;
        changes.push(Change::Subscribe { name: scope.request_name(&node.name)?, on: false });
        changes.push(Change::Subscribe { name: scope.request_name(&name)?, on: true });
    }
    Ok(changes)
}

fn sort_order_change(mailbox: MailboxId, order: u32) -> Change {
    setting(MetadataKey::of_sort_order(mailbox), (order != 0).then(|| order.to_string().into_bytes()))
}

fn importance_change(mailbox: Option<MailboxId>) -> Change {
    setting(MetadataKey::of_important_mailbox(), mailbox.map(|id| id.to_string().into_bytes()))
}

fn only_for_owner() -> Error {
    ErrorKind::Forbidden.because("only the account's user can set role and sortOrder")
}

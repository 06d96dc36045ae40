//! Mailbox (RFC 8621 §2). An implicit parent is a Mailbox that can hold no messages.

mod query;
mod set;
pub(crate) mod subscriptions;

use account::snapshot::change_log::{Row, Subject, TreeNode};
use model::rights::Right;
use model::{MailboxId, SpecialUse};
use serde_json::{Value, json};

use crate::index::{Email, Index};
use crate::scope::Scope;
use crate::standard::get::GetArguments;
use crate::standard::mailbox_id;
use crate::state::{Changed, ChangesArguments};
use crate::{Account, Result};

const COUNTS: [&str; 4] = ["totalEmails", "unreadEmails", "totalThreads", "unreadThreads"];
const IMPORTANT: &str = "important";
const SETTABLE: [&str; 5] = ["name", "parentId", "role", "sortOrder", "isSubscribed"];

impl Account {
    pub(crate) async fn get_mailboxes(&self, arguments: GetArguments) -> Result<Value> {
        let ids = arguments.ids(self)?;
        self.with_index(move |_, scope, index| {
            let known = [&["id", "myRights"][..], &SETTABLE, &COUNTS].concat();
            // All mailboxes are returned even beyond the limit for ids, because every client starts with this call.
            let ids = ids.unwrap_or_else(|| scope.nodes().map(|(id, _)| id.to_string()).collect());
            arguments.respond(&known, scope.state(), ids, |id| describe(scope, index, mailbox_id(id)?))
        })
        .await
    }

    pub(crate) async fn mailbox_changes(&self, arguments: ChangesArguments) -> Result<Value> {
        let since = self.locate_state(&arguments.since_state).await?;
        self.with_index(move |_, scope, index| {
            let mut response = arguments.changes(scope, &since, &Mailboxes { scope, index })?;
            let only_counts = !scope.rows_after(&since)?.iter().any(is_of_mailbox);
            response["updatedProperties"] = json!(only_counts.then_some(COUNTS));
            Ok(response)
        })
        .await
    }
}

fn is_of_mailbox(row: &Row) -> bool {
    matches!(row.subject, Subject::Mailbox(_))
}

/// Special uses are the owner's alone.
fn role_of(scope: &Scope, node: &TreeNode) -> Option<String> {
    if node.name.is_inbox() {
        return Some("inbox".to_owned());
    }
    Some(match Role::of(node).filter(|_| scope.guest.is_none())? {
        Role::Special(purpose) => purpose.as_str().trim_start_matches('\\').to_ascii_lowercase(),
        Role::Important => IMPORTANT.to_owned(),
    })
}

/// The role of a mailbox other than INBOX.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Special(SpecialUse),
    /// Only JMAP has it, because earlier releases could not read another special use.
    Important,
}

impl Role {
    fn of(node: &TreeNode) -> Option<Self> {
        node.role.map(Self::Special).or(node.is_important.then_some(Self::Important))
    }

    fn parse(text: &str) -> Option<Self> {
        let special = SpecialUse::parse(&format!("\\{text}")).filter(|_| text == text.to_ascii_lowercase());
        special.map(Self::Special).or((text == IMPORTANT).then_some(Self::Important))
    }

    fn special_use(self) -> Option<SpecialUse> {
        if let Self::Special(purpose) = self { Some(purpose) } else { None }
    }
}

/// Clients hide other mailboxes, so the user's own INBOX always counts.
fn is_subscribed(scope: &Scope, node: &TreeNode) -> bool {
    if scope.guest.is_none() {
        return node.is_subscribed || node.name.is_inbox();
    }
    scope.request_name(&node.name).is_ok_and(|name| scope.readable().is_subscribed(&name))
}

fn describe(scope: &Scope, index: &Index, id: MailboxId) -> Option<Value> {
    let node = scope.node(id)?;
    let counts = index.emails.counts(Some(id));
    let has = |rights: &[Right]| scope.require(id, rights).is_ok();
    let may_use = |rights: &[Right]| node.exists && has(rights);
    let may_remove = has(&[Right::Delete]) && !node.name.is_inbox();

    Some(json!({
        "id": id.to_string(),
        "name": node.name.leaf(),
        "parentId": node.parent.map(|parent| parent.to_string()),
        "role": role_of(scope, node),
        "sortOrder": node.sort_order,
        "isSubscribed": is_subscribed(scope, node),
        "totalEmails": counts.emails,
        "unreadEmails": counts.unread_emails,
        "totalThreads": counts.threads,
        "unreadThreads": counts.unread_threads,
        "myRights": {
            "mayReadItems": may_use(&[Right::Read]),
            "mayAddItems": may_use(&[Right::Insert]),
            "mayRemoveItems": may_use(&[Right::Trash, Right::Expunge]),
            "maySetSeen": may_use(&[Right::Seen]),
            "maySetKeywords": may_use(&[Right::Write]),
            "mayCreateChild": has(&[Right::Create]),
            "mayRename": may_remove,
            "mayDelete": may_remove,
            "maySubmit": may_use(&[Right::Post]),
        },
    }))
}

struct Mailboxes<'a> {
    scope: &'a Scope,
    index: &'a Index,
}

impl Changed for Mailboxes<'_> {
    type Id = MailboxId;

    fn objects_of(&self, row: &Row) -> Vec<(MailboxId, i64)> {
        match row.subject {
            Subject::Mailbox(id) => vec![(id, row.effect.delta())],
            // One entry's flags can make the Email unread in all its mailboxes.
            Subject::Message { id, mailbox } => {
                let email = self.index.emails.email(id);
                let others = email.iter().flat_map(Email::mailboxes);
                others.filter(|other| Some(*other) != mailbox).chain(mailbox).map(|id| (id, 0)).collect()
            }
        }
    }

    fn count_now(&self, id: MailboxId) -> i64 {
        self.scope.node(id).is_some().into()
    }
}

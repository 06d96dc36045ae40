//! `Mailbox/query` and `Mailbox/queryChanges`.

use std::collections::{BTreeMap, BTreeSet};

use account::snapshot::change_log::{Subject, TreeNode};
use message::collation::folded;
use model::MailboxId;
use serde::Deserialize;
use serde_json::Value;

use super::{is_subscribed, role_of};
use crate::scope::Scope;
use crate::standard::filter::{Condition, Filter, operand, unsupported};
use crate::standard::mailbox_id;
use crate::standard::query::{Comparator, QueryChanges, SortValue, Splice, Window};
use crate::{Account, Result};

#[derive(Deserialize)]
pub(crate) struct Arguments<T> {
    #[serde(flatten)]
    search: Search,
    #[serde(flatten)]
    standard: T,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Search {
    filter: Option<Value>,
    sort: Vec<Comparator>,
    sort_as_tree: bool,
    filter_as_tree: bool,
}

enum MailboxCondition {
    Parent(Option<String>),
    Name(String),
    Role(Option<String>),
    HasAnyRole(bool),
    IsSubscribed(bool),
}

impl Condition for MailboxCondition {
    fn parse(name: &str, value: &Value) -> Result<Self> {
        match name {
            "parentId" => operand(name, value).map(Self::Parent),
            "name" => operand(name, value).map(|text: String| Self::Name(folded(&text))),
            "role" => operand(name, value).map(Self::Role),
            "hasAnyRole" => operand(name, value).map(Self::HasAnyRole),
            "isSubscribed" => operand(name, value).map(Self::IsSubscribed),
            _ => Err(unsupported(format!("there is no condition {name}"))),
        }
    }
}

impl MailboxCondition {
    fn holds(&self, scope: &Scope, node: &TreeNode) -> bool {
        match self {
            Self::Parent(parent) => *parent == node.parent.map(|id| id.to_string()),
            Self::Name(part) => folded(node.name.leaf()).contains(part),
            Self::Role(role) => *role == role_of(scope, node),
            Self::HasAnyRole(has) => *has == role_of(scope, node).is_some(),
            Self::IsSubscribed(is) => *is == is_subscribed(scope, node),
        }
    }
}

/// The mailbox, and then its ancestors.
fn lineage(scope: &Scope, id: MailboxId) -> impl Iterator<Item = MailboxId> {
    std::iter::successors(Some(id), |id| scope.node(*id)?.parent)
}

impl Search {
    fn results(&self, scope: &Scope) -> Result<Vec<MailboxId>> {
        let filter = Filter::<MailboxCondition>::parse(self.filter.as_ref())?;
        Comparator::check_all(&self.sort, &["sortOrder", "name"])?;

        let value = |by: &Comparator, node: &TreeNode| match by.property.as_str() {
            "name" => by.text(node.name.leaf()),
            _ => SortValue::Number(node.sort_order.into()),
        };
        let values_of = |node| self.sort.iter().map(|by| value(by, node)).collect::<Vec<_>>();
        let mut sorted: Vec<_> = scope.nodes().map(|(id, node)| (id, values_of(node))).collect();
        sorted.sort_by(|one, other| Comparator::compare(&self.sort, &one.1, &other.1));
        let mut ids: Vec<MailboxId> = sorted.into_iter().map(|(id, _)| id).collect();

        if self.sort_as_tree {
            let ranks: BTreeMap<MailboxId, usize> = ids.iter().copied().zip(0..).collect();
            ids.sort_by_cached_key(|id| {
                let mut path: Vec<_> = lineage(scope, *id).map(|level| ranks.get(&level)).collect();
                path.reverse();
                path
            });
        }

        let matching =
            scope.nodes().filter(|(_, node)| filter.matches(&|condition| condition.holds(scope, node)));
        let matching: BTreeSet<MailboxId> = matching.map(|(id, _)| id).collect();
        let levels = if self.filter_as_tree { usize::MAX } else { 1 };
        ids.retain(|id| lineage(scope, *id).take(levels).all(|level| matching.contains(&level)));
        Ok(ids)
    }
}

impl Account {
    pub(crate) fn query_mailboxes(&self, arguments: &Arguments<Window>) -> Result<Value> {
        let scope = self.scope()?;
        let results = arguments.search.results(&scope)?;
        arguments.standard.respond(&scope.state(), results.into_iter(), None, mailbox_id)
    }

    pub(crate) async fn mailbox_query_changes(&self, arguments: Arguments<QueryChanges>) -> Result<Value> {
        let since = self.locate_state(&arguments.standard.since_query_state).await?;
        let scope = self.scope()?;
        let results = arguments.search.results(&scope)?;

        let logged = scope.rows_after(&since)?.into_iter().filter_map(|row| match row.subject {
            Subject::Mailbox(id) => Some(id),
            Subject::Message { .. } => None,
        });
        let mut changed: BTreeSet<MailboxId> = logged.collect();
        // As a tree, a mailbox moves with its ancestors.
        let below = scope
            .nodes()
            .map(|(id, _)| id)
            .filter(|id| lineage(&scope, *id).any(|level| changed.contains(&level)));
        changed.extend(below.collect::<Vec<_>>());

        let added = results.iter().enumerate().filter(|(_, id)| changed.contains(id));
        let splice = Splice {
            removed: changed.iter().map(MailboxId::to_string).collect(),
            added: added.map(|(index, id)| (index, id.to_string())).collect(),
        };
        arguments.standard.respond(&scope.state(), &splice, || Ok(results.len()))
    }
}

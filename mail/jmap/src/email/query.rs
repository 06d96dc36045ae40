//! `Email/query` and `Email/queryChanges`.
//!
//! Results by date come straight from the index, so the first page costs the same in a mailbox of any size.

use std::collections::BTreeSet;

use account::reader::search::Searcher;
use account::snapshot::change_log::{Effect, Row};
use foldhash::HashSet;
use model::MessageId;
use serde::Deserialize;
use serde_json::Value;

use super::filter::EmailCondition;
use super::search::Search;
use super::sort::Sort;
use crate::index::{EmailList, Index, Order, ThreadId};
use crate::scope::Scope;
use crate::standard::email_id;
use crate::standard::filter::Filter;
use crate::standard::query::{Comparator, QueryChanges, Splice, Window};
use crate::state::Knowledge;
use crate::thread::{check_threads_known, message_deltas};
use crate::{Account, Host, Result};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Arguments<T> {
    filter: Option<Value>,
    #[serde(default)]
    sort: Vec<Comparator>,
    #[serde(default)]
    collapse_threads: bool,
    #[serde(flatten)]
    standard: T,
}

struct EmailQuery {
    search: Search,
    sort: Sort,
    collapses_threads: bool,
}

impl EmailQuery {
    fn results<'a>(&'a self, host: &dyn Host, scope: &Scope, index: &'a Index) -> Result<EmailList<'a>> {
        let order = if self.sort.are_ties_ascending() { Order::OldestFirst } else { Order::NewestFirst };
        let candidates = index.emails.by_date(self.search.filter.required_mailbox(), order);

        let mut results: EmailList<'a> =
            Box::new(candidates.filter(|(id, email)| self.search.matches(index, *id, email)));
        if !self.sort.is_by_date() {
            results = Box::new(self.sort.sort(host, scope, index, &results.collect::<Vec<_>>())?.into_iter());
        }
        if self.collapses_threads {
            let mut seen = HashSet::default();
            results = Box::new(results.filter(move |(_, email)| seen.insert(email.thread)));
        }
        Ok(results)
    }

    /// The number of results, if the index has it.
    fn known_total(&self, index: &Index) -> Option<usize> {
        let counts = match self.search.filter.required() {
            [] => index.emails.counts(None),
            [Filter::Condition(EmailCondition::InMailbox(Some(mailbox)))] => {
                index.emails.counts(Some(*mailbox))
            }
            _ => return None,
        };
        Some(if self.collapses_threads { counts.threads } else { counts.emails })
    }

    fn uses_keywords(&self) -> bool {
        use EmailCondition::{HasKeyword, InThread, NotKeyword};
        let conditions = self.search.filter.conditions();
        self.sort.uses_keywords()
            || conditions.iter().any(|one| matches!(one, HasKeyword(_) | NotKeyword(_) | InThread(..)))
    }

    fn uses_threads(&self) -> bool {
        let conditions = self.search.filter.conditions();
        self.collapses_threads
            || self.sort.uses_threads()
            || conditions.iter().any(|one| matches!(one, EmailCondition::InThread(..)))
    }

    /// Removes every Email whose place may have changed, and adds those of them that are results now.
    fn splice(
        &self,
        index: &Index,
        mut rows: Vec<Row>,
        knowledge: Knowledge,
        results: EmailList<'_>,
    ) -> Result<Splice> {
        if knowledge == Knowledge::Exact && !self.uses_keywords() {
            rows.retain(|row| row.effect != Effect::Touched);
        }
        let deltas = message_deltas(&rows);
        let mut changed: BTreeSet<MessageId> = deltas.keys().copied().collect();
        if self.uses_threads() {
            check_threads_known(index, &rows, knowledge)?;
            let threads: HashSet<ThreadId> = deltas.keys().filter_map(|id| index.thread_of(*id)).collect();
            changed.extend(
                threads.into_iter().flat_map(|thread| index.emails.members(thread)).map(|(id, _)| id),
            );
        }

        // The search for positions ends with the last changed result.
        let matching = changed
            .iter()
            .filter_map(|id| index.emails.email(*id).filter(|email| self.search.matches(index, *id, email)));
        let count = if self.collapses_threads {
            matching.map(|email| email.thread).collect::<HashSet<_>>().len()
        } else {
            matching.count()
        };
        let added = results.enumerate().filter(|(_, (id, _))| changed.contains(id)).take(count);

        let may_know = |id: &&MessageId| {
            let count_now = index.emails.email(**id).map_or(0, |email| email.placements.len() as i64);
            knowledge == Knowledge::AtLeast || count_now > deltas.get(*id).copied().unwrap_or(0)
        };
        Ok(Splice {
            added: added.map(|(position, (id, _))| (position, id.to_string())).collect(),
            removed: changed.iter().filter(may_know).map(MessageId::to_string).collect(),
        })
    }
}

impl Account {
    /// Runs the searches of a query, while the user's other calls go on.
    async fn begin_query<T>(&self, arguments: Arguments<T>) -> Result<(EmailQuery, T)> {
        let mut search = Search::new(Filter::parse(arguments.filter.as_ref())?);
        let sort = Sort::new(arguments.sort)?;

        let scope = self.scope()?;
        if let Some(work) = search.work(&scope) {
            let searcher = Searcher::default();
            let reader = self.host.reader()?.for_searcher(&searcher);
            search = self
                .blocking(work, move |host| search.catch_up(host, &reader, &scope).map(|()| search))
                .await?;
        }
        Ok((EmailQuery { search, sort, collapses_threads: arguments.collapse_threads }, arguments.standard))
    }

    pub(crate) async fn query_emails(&self, arguments: Arguments<Window>) -> Result<Value> {
        let (mut query, window) = self.begin_query(arguments).await?;
        self.with_index(move |host, scope, index| {
            query.search.catch_up(host, &host.reader()?, scope)?;
            let ids = query.results(host, scope, index)?.map(|(id, _)| id);
            window.respond(&scope.state(), ids, query.known_total(index), email_id)
        })
        .await
    }

    pub(crate) async fn email_query_changes(&self, arguments: Arguments<QueryChanges>) -> Result<Value> {
        let since = self.locate_state(&arguments.standard.since_query_state).await?;
        let (mut query, changes) = self.begin_query(arguments).await?;
        self.with_index(move |host, scope, index| {
            query.search.catch_up(host, &host.reader()?, scope)?;
            let results = || query.results(host, scope, index);
            let splice = query.splice(index, scope.rows_after(&since)?, since.knowledge, results()?)?;
            changes.respond(&scope.state(), &splice, || {
                query.known_total(index).map_or_else(|| Ok(results()?.count()), Ok)
            })
        })
        .await
    }
}

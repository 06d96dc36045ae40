//! Thread (RFC 8621 §3).

use std::collections::BTreeSet;

use account::snapshot::change_log::{Effect, Row, Subject};
use foldhash::HashMap;
use model::MessageId;
use serde_json::{Value, json};

use crate::index::{Index, Order, ThreadId};
use crate::standard::get::{GetArguments, check_count};
use crate::state::{Changed, ChangesArguments, Knowledge, cannot_calculate};
use crate::{Account, Result};

impl Account {
    pub(crate) async fn get_threads(&self, arguments: GetArguments) -> Result<Value> {
        let ids = arguments.ids(self)?;
        self.with_index(move |_, scope, index| {
            let all = || {
                check_count(index.emails.counts(None).threads)?;
                let emails = index.emails.by_date(None, Order::OldestFirst);
                let threads: BTreeSet<String> = emails.map(|(_, email)| email.thread.to_string()).collect();
                Result::Ok(Vec::from_iter(threads))
            };
            arguments.respond(&["id", "emailIds"], scope.state(), ids.map_or_else(all, Ok)?, |id| {
                let mut members: Vec<_> = index
                    .emails
                    .members(ThreadId::parse(id)?)
                    .map(|(id, email)| (email.received(), id))
                    .collect();
                members.sort_unstable();
                let ids: Vec<String> = members.iter().map(|(_, id)| id.to_string()).collect();
                (!ids.is_empty()).then(|| json!({ "id": id, "emailIds": ids }))
            })
        })
        .await
    }

    pub(crate) async fn thread_changes(&self, arguments: ChangesArguments) -> Result<Value> {
        let since = self.locate_state(&arguments.since_state).await?;
        self.with_index(move |_, scope, index| {
            check_threads_known(index, &scope.rows_after(&since)?, since.knowledge)?;
            arguments.changes(scope, &since, &Threads { index, knowledge: since.knowledge })
        })
        .await
    }
}

/// The sum of the changes to each message's count.
pub(crate) fn message_deltas<'a>(rows: impl IntoIterator<Item = &'a Row>) -> HashMap<MessageId, i64> {
    let mut deltas = HashMap::default();
    for row in rows {
        if let Subject::Message { id, .. } = row.subject {
            *deltas.entry(id).or_default() += row.effect.delta();
        }
    }
    deltas
}

/// Fails if the client may know an Email that was destroyed before this site had read its header.
pub(crate) fn check_threads_known(index: &Index, rows: &[Row], knowledge: Knowledge) -> Result<()> {
    let may_know = |delta: i64| delta < 0 || knowledge == Knowledge::AtLeast;
    if message_deltas(rows).into_iter().any(|(id, delta)| may_know(delta) && index.thread_of(id).is_none()) {
        return Err(cannot_calculate("the thread of a destroyed Email is not known at this site"));
    }
    Ok(())
}

struct Threads<'a> {
    index: &'a Index,
    knowledge: Knowledge,
}

impl Changed for Threads<'_> {
    type Id = ThreadId;

    fn objects_of(&self, row: &Row) -> Vec<(ThreadId, i64)> {
        let matters = row.effect != Effect::Touched || self.knowledge == Knowledge::AtLeast;
        let thread = match row.subject {
            Subject::Message { id, .. } if matters => self.index.thread_of(id),
            Subject::Message { .. } | Subject::Mailbox(_) => None,
        };
        thread.map(|thread| (thread, row.effect.delta())).into_iter().collect()
    }

    fn count_now(&self, thread: ThreadId) -> i64 {
        self.index.emails.members(thread).map(|(_, email)| email.placements.len() as i64).sum()
    }
}

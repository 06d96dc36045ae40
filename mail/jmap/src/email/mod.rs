//! Email and SearchSnippet (RFC 8621 §4, §5).

mod body;
mod budget;
mod compose;
mod create;
mod filter;
mod get;
pub(crate) mod header;
mod query;
mod search;
mod set;
mod snippet;
mod sort;
mod thread_keyword;

use account::snapshot::change_log::{Row, Subject};
use model::{Flag, Keyword, MessageId, SystemFlag};
use serde_json::Value;

use crate::index::Index;
use crate::state::{Changed, ChangesArguments};
use crate::{Account, Result};
pub(crate) use body::{decoded, leaves, parse_message};
pub(crate) use compose::{Draft, is_bracketable};
pub(crate) use filter::EmailCondition;
pub(crate) use get::describe_message;
pub(crate) use sort::SORT_PROPERTIES;

const SYSTEM_KEYWORDS: [(SystemFlag, &str); 4] = [
    (SystemFlag::Seen, "$seen"),
    (SystemFlag::Draft, "$draft"),
    (SystemFlag::Flagged, "$flagged"),
    (SystemFlag::Answered, "$answered"),
];

pub(crate) fn flag_of(keyword: &str) -> Option<Flag> {
    match SYSTEM_KEYWORDS.iter().find(|(_, name)| name.eq_ignore_ascii_case(keyword)) {
        Some((flag, _)) => Some(Flag::System(*flag)),
        None => Keyword::new(keyword).map(Flag::Keyword),
    }
}

/// `None` for `\Deleted`, and for an IMAP keyword with a name such as `$Seen`.
pub(crate) fn keyword_of(flag: &Flag) -> Option<String> {
    match flag {
        Flag::System(flag) => {
            SYSTEM_KEYWORDS.iter().find(|(known, _)| known == flag).map(|(_, name)| (*name).to_owned())
        }
        Flag::Keyword(keyword) => Some(keyword.as_str().to_ascii_lowercase())
            .filter(|name| SYSTEM_KEYWORDS.iter().all(|(_, known)| known != name)),
    }
}

fn is_of_message(row: &Row) -> bool {
    matches!(row.subject, Subject::Message { .. })
}

impl Account {
    pub(crate) async fn email_changes(&self, arguments: ChangesArguments) -> Result<Value> {
        let since = self.locate_state(&arguments.since_state).await?;
        self.with_index(move |_, scope, index| arguments.changes(scope, &since, &Emails(index))).await
    }
}

struct Emails<'a>(&'a Index);

impl Changed for Emails<'_> {
    type Id = MessageId;

    fn objects_of(&self, row: &Row) -> Vec<(MessageId, i64)> {
        match row.subject {
            Subject::Message { id, .. } => vec![(id, row.effect.delta())],
            Subject::Mailbox(_) => Vec::new(),
        }
    }

    fn count_now(&self, id: MessageId) -> i64 {
        self.0.emails.email(id).map_or(0, |email| email.placements.len() as i64)
    }
}

//! The conditions of `Email/query` (RFC 8621 §4.4.1).

use account::reader::query::Query;
use model::{Flag, MailboxId};
use serde_json::Value;

use super::flag_of;
use super::thread_keyword::{Quantity, ThreadKeyword};
use crate::limits::FILTER_SIZE_MAX;
use crate::standard::filter::{Condition, Filter, operand, unsupported};
use crate::standard::{mailbox_id, parse_date};
use crate::{Error, Result};

const TEXT_BYTES_MAX: usize = 4096;

#[derive(Clone, Debug)]
pub(crate) enum EmailCondition {
    /// `None` for an id that no mailbox can have.
    InMailbox(Option<MailboxId>),
    InMailboxOtherThan(Vec<MailboxId>),
    Before(i64),
    After(i64),
    MinSize(u64),
    MaxSize(u64),
    HasKeyword(Flag),
    NotKeyword(Flag),
    InThread(ThreadKeyword),
    HasAttachment(bool),
    /// IMAP's search evaluates it.
    Content(Query),
}

impl Condition for EmailCondition {
    fn parse(name: &str, value: &Value) -> Result<Self> {
        let invalid = |what: &str| Error::invalid_arguments(format!("the filter's {name} is not {what}"));
        let text = || operand::<String>(name, value);
        let date = || parse_date(&text()?).ok_or_else(|| invalid("a date"));
        let flag = || flag_of(&text()?).ok_or_else(|| invalid("a keyword"));

        Ok(match name {
            // Some clients send every condition that they know, the unused ones as null.
            _ if value.is_null() => Self::MinSize(0),
            "inMailbox" => Self::InMailbox(mailbox_id(&text()?)),
            "inMailboxOtherThan" => Self::InMailboxOtherThan(
                operand::<Vec<String>>(name, value)?.iter().filter_map(|id| mailbox_id(id)).collect(),
            ),
            "before" => Self::Before(date()?),
            "after" => Self::After(date()?),
            "minSize" => Self::MinSize(operand(name, value)?),
            "maxSize" => Self::MaxSize(operand(name, value)?),
            "hasKeyword" => Self::HasKeyword(flag()?),
            "notKeyword" => Self::NotKeyword(flag()?),
            "allInThreadHaveKeyword" => Self::InThread(ThreadKeyword::new(Quantity::All, flag()?)),
            "someInThreadHaveKeyword" => Self::InThread(ThreadKeyword::new(Quantity::Some, flag()?)),
            "noneInThreadHaveKeyword" => Self::InThread(ThreadKeyword::new(Quantity::None, flag()?)),
            "hasAttachment" => Self::HasAttachment(operand(name, value)?),
            "text" => Self::all_words(&text()?, |word| {
                let fields = ["from", "to", "cc", "bcc", "subject"].map(|field| in_field(field, &word));
                Query::Or(fields.into_iter().chain([Query::Body(word)]).collect())
            })?,
            "body" => Self::all_words(&text()?, Query::Body)?,
            "from" | "to" | "cc" | "bcc" | "subject" => {
                Self::all_words(&text()?, |word| in_field(name, &word))?
            }
            "header" => match operand::<Vec<String>>(name, value)?.as_slice() {
                [field] => Self::Content(in_field(field, "")),
                [field, text] if text.trim().is_empty() => Self::Content(in_field(field, "")),
                [field, text] => Self::all_words(text, |word| in_field(field, &word))?,
                _ => return Err(invalid("a field's name and perhaps a text")),
            },
            _ => return Err(unsupported(format!("there is no condition {name}"))),
        })
    }

    fn size(&self) -> usize {
        if let Self::Content(Query::And(words)) = self {
            words.len().max(1)
        } else if let Self::InMailboxOtherThan(mailboxes) = self {
            mailboxes.len().div_ceil(FILTER_SIZE_MAX / 10)
        } else {
            1
        }
    }
}

fn in_field(name: &str, contains: &str) -> Query {
    Query::Header { name: name.to_owned(), contains: contains.to_owned() }
}

impl EmailCondition {
    fn all_words(text: &str, query: impl Fn(String) -> Query) -> Result<Self> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(unsupported(format!("a text has at most {TEXT_BYTES_MAX} bytes")));
        }
        Ok(Self::Content(Query::And(words(text).into_iter().map(query).collect())))
    }
}

/// Splits a text at white space. A phrase in matched quotes stays whole.
fn words(text: &str) -> Vec<String> {
    let mut all = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let (word, after) = phrase(rest).unwrap_or_else(|| {
            let (word, after) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
            // Every word matches within longer ones, which is what a final star asks for.
            (word.strip_suffix('*').filter(|stem| !stem.is_empty()).unwrap_or(word).to_owned(), after)
        });
        all.extend((!word.is_empty()).then_some(word));
        rest = after.trim_start();
    }
    all
}

/// The quoted phrase at the start of `text`, and what follows it.
fn phrase(text: &str) -> Option<(String, &str)> {
    let mut letters = text.chars();
    let quote = letters.next().filter(|letter| matches!(letter, '"' | '\''))?;
    let mut phrase = String::new();
    loop {
        match letters.next()? {
            '\\' => phrase.push(letters.next()?),
            letter if letter == quote => return Some((phrase, letters.as_str())),
            letter => phrase.push(letter),
        }
    }
}

impl Filter<EmailCondition> {
    /// Joins the searches below each operator, so that a message is read once and a header can spare reading its body.
    pub(super) fn with_joined_searches(self) -> Self {
        let join = |parts: Vec<Self>, operator: fn(Vec<Self>) -> Self, search: fn(Vec<Query>) -> Query| {
            let mut queries = Vec::new();
            let mut others = Vec::new();
            for part in parts.into_iter().map(Self::with_joined_searches) {
                if let Self::Condition(EmailCondition::Content(query)) = part {
                    queries.push(query);
                } else {
                    others.push(part);
                }
            }

            others.extend(
                (!queries.is_empty()).then(|| Self::Condition(EmailCondition::Content(search(queries)))),
            );
            if others.len() == 1 { others.remove(0) } else { operator(others) }
        };
        match self {
            Self::And(parts) => join(parts, Self::And, Query::And),
            Self::Or(parts) => join(parts, Self::Or, Query::Or),
            Self::Not(part) => Self::Not(Box::new(part.with_joined_searches())),
            Self::Condition(_) => self,
        }
    }

    /// A mailbox that has all matches.
    pub(super) fn required_mailbox(&self) -> Option<MailboxId> {
        self.required().iter().find_map(|part| {
            if let Self::Condition(EmailCondition::InMailbox(mailbox)) = part { *mailbox } else { None }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_matched_quotes_make_a_phrase() {
        assert_eq!(words(r#" a  "b \" c" 'd e' it's "f g"#), ["a", "b \" c", "d e", "it's", "\"f", "g"]);
    }
}

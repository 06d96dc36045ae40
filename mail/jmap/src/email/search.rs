//! Evaluates a filter. The conditions that need a message's content are searched for first, without the index.

use account::reader::query::Query;
use account::{Fields, MailboxView, MessageView, Reader};
use foldhash::HashSet;
use model::{MessageId, ModSeq};

use super::filter::EmailCondition;
use super::get::{has_attachment, unless_gone};
use crate::index::{Email, Index};
use crate::scope::Scope;
use crate::standard::filter::Filter;
use crate::{Host, Result, Work};

/// The number of messages that are searched at a time.
const BATCH: usize = 1024;

pub(super) struct Search {
    pub(super) filter: Filter<EmailCondition>,
    /// The matches of each search in the filter.
    found: Vec<(Query, HashSet<MessageId>)>,
    /// `None` unless the filter asks for attachments.
    with_attachment: Option<HashSet<MessageId>>,
    /// The messages up to this mod-sequence have been searched.
    searched_to: Option<ModSeq>,
}

impl Search {
    pub(super) fn new(filter: Filter<EmailCondition>) -> Self {
        let filter = filter.with_joined_searches();
        let mut found = Vec::new();
        let mut with_attachment = None;
        for condition in filter.conditions() {
            if let EmailCondition::Content(query) = condition {
                found.push((query.clone(), HashSet::default()));
            } else if let EmailCondition::HasAttachment(_) = condition {
                with_attachment = Some(HashSet::default());
            }
        }
        Self { filter, found, with_attachment, searched_to: None }
    }

    fn views<'a>(&self, scope: &'a Scope) -> impl Iterator<Item = &'a std::sync::Arc<MailboxView>> + use<'a> {
        let only = self.filter.required_mailbox();
        scope.views().filter(move |view| only.is_none_or(|only| only == view.id))
    }

    /// `None` if the index can evaluate the whole filter.
    pub(super) fn work(&self, scope: &Scope) -> Option<Work> {
        let reads_bodies =
            self.found.iter().any(|(query, _)| query.has_key(|key| matches!(key, Query::Body(_))));
        let bytes = if reads_bodies { self.views(scope).map(|view| view.size_bytes).sum() } else { 0 };
        (!self.found.is_empty() || self.with_attachment.is_some()).then_some(Work::Search(bytes))
    }

    /// Searches the messages that have appeared since the last call. Blocking.
    pub(super) fn catch_up(&mut self, host: &dyn Host, reader: &Reader, scope: &Scope) -> Result<()> {
        if self.work(scope).is_none() {
            return Ok(());
        }

        let since = self.searched_to.filter(|since| *since >= scope.log.begins());
        for view in self.views(scope) {
            for (query, found) in &mut self.found {
                let narrowed = if since.is_none() { host.narrow(view, query) } else { None };
                let query = narrowed.as_ref().unwrap_or(query);
                let candidates =
                    unsearched(view, since).filter(|message| query.decide(message) != Some(false));
                collect(candidates, found, |batch| reader.search(host.now(), view.id, batch, query))?;
            }
            if let Some(found) = &mut self.with_attachment {
                collect(unsearched(view, since), found, |batch| {
                    let parts = reader.fetch_fields(host.now(), view.id, batch, Fields::PARTS);
                    parts.map(|cached| Ok(has_attachment(&cached?))).collect()
                })?;
            }
        }
        self.searched_to = Some(scope.log.last());
        Ok(())
    }

    pub(super) fn matches(&self, index: &Index, id: MessageId, email: &Email) -> bool {
        self.filter.matches(&|condition| match condition {
            EmailCondition::InMailbox(mailbox) => mailbox.is_some_and(|mailbox| email.is_in(mailbox)),
            EmailCondition::InMailboxOtherThan(others) => {
                email.mailboxes().any(|mailbox| !others.contains(&mailbox))
            }
            EmailCondition::Before(time) => email.received() < *time,
            EmailCondition::After(time) => email.received() >= *time,
            EmailCondition::MinSize(size) => email.size >= *size,
            EmailCondition::MaxSize(size) => email.size < *size,
            EmailCondition::HasKeyword(flag) => email.has(flag),
            EmailCondition::NotKeyword(flag) => !email.has(flag),
            EmailCondition::InThread(keyword) => keyword.holds(index, email.thread),
            EmailCondition::HasAttachment(has) => {
                self.with_attachment.iter().any(|found| found.contains(&id)) == *has
            }
            EmailCondition::Content(query) => {
                self.found.iter().any(|(known, found)| found.contains(&id) && known == query)
            }
        })
    }
}

fn unsearched(view: &MailboxView, since: Option<ModSeq>) -> Box<dyn Iterator<Item = MessageView> + '_> {
    match since {
        Some(since) => Box::new(view.changed_after(since).filter_map(view.finder())),
        None => Box::new(view.scan()),
    }
}

fn collect(
    messages: impl Iterator<Item = MessageView>,
    found: &mut HashSet<MessageId>,
    test: impl Fn(&[MessageView]) -> Vec<std::result::Result<bool, account::ReadError>>,
) -> Result<()> {
    let mut messages = messages.peekable();
    while messages.peek().is_some() {
        let batch: Vec<MessageView> = messages.by_ref().take(BATCH).collect();
        for (message, is_match) in batch.iter().zip(test(&batch)) {
            if unless_gone(is_match)? == Some(true) {
                found.insert(message.message);
            }
        }
    }
    Ok(())
}

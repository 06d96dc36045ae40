//! An account's messages as Emails and Threads.
//!
//! An Email is the set of visible entries that have one message id and lack `\Deleted`. The index is built at the first
//! request, and then follows the change log, at a cost that depends only on the changes. A large one is saved.
//!
//! Invariant: a saved table is used only if the log has exactly its mod-sequence, like a client's state. A stale owner
//! may therefore replace it.

mod checked_file;
mod counts;
mod email;
mod emails;
mod table;
#[cfg(test)]
mod tests;
mod thread_ids;

use std::sync::Arc;

use account::snapshot::change_log::Subject;
use account::{MailboxView, MessageView};
use foldhash::{HashMap, HashSet};
use model::{MessageId, ModSeq, SystemFlag};

use crate::scope::Scope;
use crate::{Host, Result};
pub(crate) use account::ThreadId;
pub(crate) use email::{Email, Placement};
use emails::Emails;
pub(crate) use emails::{EmailList, Order};
use table::Table;
pub(crate) use thread_ids::ThreadTable;

/// The number of messages whose headers are read at a time.
const BATCH: usize = 1024;
const TABLE_FILE: &str = "index";
/// A smaller index is built about as fast as it is read.
const SAVED_EMAILS_MIN: usize = 1000;
/// After this many rows of the log, the table is built again. The log keeps eight times as many.
const UNTABLED_ROWS_MAX: usize = 2048;

#[derive(Default)]
pub(crate) struct Index {
    /// `None` until the index is complete.
    reflects: Option<Version>,
    pub(crate) emails: Emails,
    /// The rows of the log after the table's mod-sequence.
    untabled_rows: usize,
    /// True if a header could not be read. The thread that stands in for the real one is not saved.
    has_guessed_threads: bool,
    thread_ids: Arc<ThreadTable>,
}

struct Version {
    modseq: ModSeq,
    rights_digest: String,
}

impl Index {
    pub(crate) fn new(thread_ids: &Arc<ThreadTable>) -> Self {
        Self { thread_ids: Arc::clone(thread_ids), ..Self::default() }
    }

    pub(crate) fn len(&self) -> usize {
        self.emails.counts(None).emails
    }

    /// Also known for a destroyed Email, if a client has seen it at this site.
    pub(crate) fn thread_of(&self, id: MessageId) -> Option<ThreadId> {
        self.emails.email(id).map(|email| email.thread).or_else(|| self.thread_ids.get(id))
    }

    /// Whether [`Self::follow`] can work from the changes alone.
    pub(crate) fn can_follow(&self, scope: &Scope) -> bool {
        self.reflects.as_ref().is_some_and(|version| {
            version.rights_digest == scope.rights_digest() && has_logged(scope, version.modseq)
        })
    }

    /// Blocking.
    pub(crate) fn follow(&mut self, host: &dyn Host, scope: &Scope) -> Result<()> {
        let since = self.reflects.as_ref().map(|version| version.modseq).filter(|_| self.can_follow(scope));
        match since {
            Some(since) if since == scope.log.last() => return Ok(()),
            Some(since) => self.apply_changes(host, scope, since)?,
            None => self.start_over(host, scope)?,
        }

        if self.untabled_rows > UNTABLED_ROWS_MAX {
            self.set_table(host, scope, self.emails.by_date(None, Order::OldestFirst).collect());
        }
        let rights_digest = scope.rights_digest().to_owned();
        self.reflects = Some(Version { modseq: scope.log.last(), rights_digest });
        self.thread_ids.save(&host.files(), scope);
        Ok(())
    }

    fn start_over(&mut self, host: &dyn Host, scope: &Scope) -> Result<()> {
        *self = Self::new(&self.thread_ids);
        self.thread_ids.load(&host.files());

        if let Some(table) = saved_table(host, scope) {
            let since = table.modseq();
            self.emails = Emails::new(table);
            return self.apply_changes(host, scope, since);
        }

        let mut emails = HashMap::default();
        for view in scope.views() {
            self.add_all(host, view, view.scan(), &mut emails)?;
        }
        self.set_table(host, scope, emails.into_iter().collect());
        Ok(())
    }

    fn set_table(&mut self, host: &dyn Host, scope: &Scope, emails: Vec<(MessageId, Email)>) {
        self.emails = Emails::new(Table::build(scope.log.last(), emails));
        self.untabled_rows = 0;

        if scope.guest.is_none() && self.len() >= SAVED_EMAILS_MIN && !self.has_guessed_threads {
            checked_file::write(&host.files(), TABLE_FILE, self.emails.table().bytes());
        }
    }

    /// Changes no Email if it fails.
    fn apply_changes(&mut self, host: &dyn Host, scope: &Scope, since: ModSeq) -> Result<()> {
        let rows = scope.log.rows_after(since).unwrap_or_default();
        let mut messages = HashSet::default();
        let mut mailboxes = HashSet::default();
        for row in &rows {
            if let Subject::Message { id, mailbox } = row.subject {
                messages.insert(id);
                mailboxes.extend(mailbox);
            }
        }

        let mut changed = HashMap::default();
        for id in messages {
            let Some(mut email) = self.emails.email(id) else { continue };
            email.placements.retain_mut(|placement| {
                let found = scope.view(placement.mailbox).and_then(|view| view.by_uid(placement.uid));
                let found = found.filter(|message| message.message == id && is_present(message));
                found.map(|message| *placement = Placement::of(placement.mailbox, &message)).is_some()
            });
            changed.insert(id, email);
        }
        for view in mailboxes.into_iter().filter_map(|mailbox| scope.view(mailbox)) {
            self.add_all(host, view, view.changed_after(since).filter_map(view.finder()), &mut changed)?;
        }

        self.emails.replace(changed);
        self.untabled_rows += rows.len();
        Ok(())
    }

    /// Adds the entries to their Emails in `changed`.
    fn add_all(
        &mut self,
        host: &dyn Host,
        view: &MailboxView,
        messages: impl Iterator<Item = MessageView>,
        changed: &mut HashMap<MessageId, Email>,
    ) -> Result<()> {
        let mut messages = messages.filter(is_present).peekable();
        while messages.peek().is_some() {
            let batch: Vec<MessageView> = messages.by_ref().take(BATCH).collect();
            let threads = self.thread_ids.learn(host, view.id, &batch)?;
            self.has_guessed_threads |= threads.contains(&None);

            for (message, thread) in batch.into_iter().zip(threads) {
                let id = message.message;
                let thread = thread.unwrap_or_else(|| account::ThreadRule::default().thread_of(id, 0, b""));
                let known = || self.emails.email(id).unwrap_or_else(|| Email::new(thread, message.wire_size));
                changed.entry(id).or_insert_with(known).place(Placement::of(view.id, &message));
            }
        }
        Ok(())
    }
}

/// Only the account's own user has one.
fn saved_table(host: &dyn Host, scope: &Scope) -> Option<Table> {
    let entries: usize = scope.views().map(|view| view.len() as usize).sum();
    if scope.guest.is_some() || entries < SAVED_EMAILS_MIN {
        return None;
    }

    let table = Table::from_bytes(checked_file::read(&host.files(), TABLE_FILE)?)?;
    has_logged(scope, table.modseq()).then_some(table)
}

fn has_logged(scope: &Scope, modseq: ModSeq) -> bool {
    scope.log.last_at(modseq) == Some(modseq)
}

fn is_present(message: &MessageView) -> bool {
    !message.flags.contains(SystemFlag::Deleted)
}

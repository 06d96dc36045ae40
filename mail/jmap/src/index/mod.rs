//! An account's messages as Emails and Threads, in memory.
//!
//! An Email is the set of visible entries that have one message id and lack `\Deleted`. The index is built at the first
//! request, and then follows the change log, at a cost that depends only on the changes.

mod email;
mod thread_ids;

use std::collections::BTreeSet;
use std::sync::Arc;

use account::snapshot::change_log::Subject;
use account::{MailboxView, MessageView};
use foldhash::{HashMap, HashSet};
use model::{MailboxId, MessageId, ModSeq, SystemFlag};

use crate::scope::Scope;
use crate::{Host, Result};
pub(crate) use account::ThreadId;
pub(crate) use email::{Email, Placement};
pub(crate) use thread_ids::ThreadTable;

/// The number of messages whose headers are read at a time.
const BATCH: usize = 1024;

/// Emails in ascending order of `receivedAt`, and then of id.
pub(crate) type ByDate = BTreeSet<(i64, MessageId)>;

#[derive(Default)]
pub(crate) struct Index {
    /// `None` until the index is complete.
    reflects: Option<Version>,
    emails: HashMap<MessageId, Email>,
    by_date: ByDate,
    threads: HashMap<ThreadId, Vec<MessageId>>,
    mailboxes: HashMap<MailboxId, Contents>,
    thread_ids: Arc<ThreadTable>,
}

struct Version {
    modseq: ModSeq,
    rights_digest: String,
}

/// The Emails of one mailbox.
#[derive(Default)]
pub(crate) struct Contents {
    pub(crate) by_date: ByDate,
    pub(crate) unread: usize,
    pub(crate) threads: Tally,
    pub(crate) unread_threads: Tally,
}

/// The number of Emails for each thread that has any.
#[derive(Default)]
pub(crate) struct Tally(HashMap<ThreadId, u32>);

impl Tally {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    fn add(&mut self, thread: ThreadId) {
        *self.0.entry(thread).or_default() += 1;
    }

    fn remove(&mut self, thread: ThreadId) {
        if let Some(count @ 2..) = self.0.remove(&thread) {
            self.0.insert(thread, count - 1);
        }
    }
}

impl Index {
    pub(crate) fn new(thread_ids: &Arc<ThreadTable>) -> Self {
        Self { thread_ids: Arc::clone(thread_ids), ..Self::default() }
    }

    pub(crate) fn len(&self) -> usize {
        self.emails.len()
    }

    pub(crate) fn email(&self, id: MessageId) -> Option<&Email> {
        self.emails.get(&id)
    }

    pub(crate) fn by_date(&self) -> &ByDate {
        &self.by_date
    }

    pub(crate) fn contents(&self, mailbox: MailboxId) -> Option<&Contents> {
        self.mailboxes.get(&mailbox)
    }

    pub(crate) fn threads(&self) -> impl ExactSizeIterator<Item = ThreadId> {
        self.threads.keys().copied()
    }

    /// In no particular order.
    pub(crate) fn members(&self, thread: ThreadId) -> impl Iterator<Item = (MessageId, &Email)> {
        self.threads.get(&thread).into_iter().flatten().filter_map(|id| Some((*id, self.email(*id)?)))
    }

    /// Also known for a destroyed Email, if a client has seen it at this site.
    pub(crate) fn thread_of(&self, id: MessageId) -> Option<ThreadId> {
        self.email(id).map(|email| email.thread).or_else(|| self.thread_ids.get(id))
    }

    /// Whether [`Self::follow`] can work from the changes alone.
    pub(crate) fn can_follow(&self, scope: &Scope) -> bool {
        self.reflects.as_ref().is_some_and(|version| {
            version.rights_digest == scope.rights_digest()
                && scope.log.last_at(version.modseq) == Some(version.modseq)
        })
    }

    /// Blocking.
    pub(crate) fn follow(&mut self, host: &dyn Host, scope: &Scope) -> Result<()> {
        let since = self.reflects.as_ref().map(|version| version.modseq).filter(|_| self.can_follow(scope));
        match since {
            Some(since) if since == scope.log.last() => return Ok(()),
            Some(since) => self.apply_changes(host, scope, since)?,
            None => self.rebuild(host, scope)?,
        }

        let rights_digest = scope.rights_digest().to_owned();
        self.reflects = Some(Version { modseq: scope.log.last(), rights_digest });
        self.thread_ids.save(&host.files(), scope);
        Ok(())
    }

    fn rebuild(&mut self, host: &dyn Host, scope: &Scope) -> Result<()> {
        *self = Self::new(&self.thread_ids);
        self.emails.reserve(scope.views().map(|view| view.len() as usize).sum());

        self.thread_ids.load(&host.files());
        scope.views().try_for_each(|view| self.add_all(host, view, view.scan()))
    }

    /// Can be repeated after a failure.
    fn apply_changes(&mut self, host: &dyn Host, scope: &Scope, since: ModSeq) -> Result<()> {
        let mut messages = HashSet::default();
        let mut mailboxes = HashSet::default();
        for row in scope.log.rows_after(since).unwrap_or_default() {
            if let Subject::Message { id, mailbox } = row.subject {
                messages.insert(id);
                mailboxes.extend(mailbox);
            }
        }

        for id in messages {
            let Some(mut email) = self.take(id) else { continue };
            email.placements.retain_mut(|placement| {
                let found = scope.view(placement.mailbox).and_then(|view| view.by_uid(placement.uid));
                let found = found.filter(|message| message.message == id && is_present(message));
                found.map(|message| *placement = Placement::of(placement.mailbox, &message)).is_some()
            });
            self.put(id, email);
        }

        for view in mailboxes.into_iter().filter_map(|mailbox| scope.view(mailbox)) {
            self.add_all(host, view, view.changed_after(since).filter_map(view.finder()))?;
        }
        Ok(())
    }

    fn add_all(
        &mut self,
        host: &dyn Host,
        view: &MailboxView,
        messages: impl Iterator<Item = MessageView>,
    ) -> Result<()> {
        let mut messages = messages.filter(is_present).peekable();
        while messages.peek().is_some() {
            let batch: Vec<MessageView> = messages.by_ref().take(BATCH).collect();
            let threads = self.thread_ids.learn(host, view.id, &batch)?;
            for (message, thread) in batch.into_iter().zip(threads) {
                let id = message.message;
                let thread = thread.unwrap_or_else(|| account::ThreadRule::default().thread_of(id, 0, b""));
                let mut email = self.take(id).unwrap_or_else(|| Email::new(thread, message.wire_size));
                email.place(Placement::of(view.id, &message));
                self.put(id, email);
            }
        }
        Ok(())
    }

    fn take(&mut self, id: MessageId) -> Option<Email> {
        let email = self.emails.remove(&id)?;
        let key = (email.received(), id);
        self.by_date.remove(&key);
        if let Some(members) = self.threads.get_mut(&email.thread) {
            members.retain(|member| *member != id);
            if members.is_empty() {
                self.threads.remove(&email.thread);
            }
        }

        for mailbox in email.mailboxes() {
            let contents = self.mailboxes.entry(mailbox).or_default();
            contents.by_date.remove(&key);
            contents.threads.remove(email.thread);
            if email.is_unread() {
                contents.unread -= 1;
                contents.unread_threads.remove(email.thread);
            }
        }
        Some(email)
    }

    /// Drops an Email that has no entry left.
    fn put(&mut self, id: MessageId, email: Email) {
        if email.placements.is_empty() {
            return;
        }

        let key = (email.received(), id);
        self.by_date.insert(key);
        self.threads.entry(email.thread).or_insert_with(|| Vec::with_capacity(1)).push(id);
        for mailbox in email.mailboxes() {
            let contents = self.mailboxes.entry(mailbox).or_default();
            contents.by_date.insert(key);
            contents.threads.add(email.thread);
            if email.is_unread() {
                contents.unread += 1;
                contents.unread_threads.add(email.thread);
            }
        }
        self.emails.insert(id, email);
    }
}

fn is_present(message: &MessageView) -> bool {
    !message.flags.contains(SystemFlag::Deleted)
}

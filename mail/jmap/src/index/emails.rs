//! The Emails of an account: a table, and those that have changed since it was built.

use std::collections::BTreeSet;

use foldhash::{HashMap, HashSet};
use model::{MailboxId, MessageId};

use super::counts::{AllCounts, Counts};
use super::table::Table;
use super::{Email, ThreadId};

pub(crate) type EmailList<'a> = Box<dyn Iterator<Item = (MessageId, Email)> + 'a>;

/// By `receivedAt`, and then by id.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    OldestFirst,
    NewestFirst,
}

#[derive(Default)]
pub(crate) struct Emails {
    table: Table,
    /// These replace the table's. A destroyed Email has no placement.
    changed: HashMap<MessageId, Email>,
    changed_by_date: BTreeSet<(i64, MessageId)>,
    changed_by_thread: HashMap<ThreadId, BTreeSet<MessageId>>,
    counts: AllCounts,
}

impl Emails {
    pub(super) fn new(table: Table) -> Self {
        Self { counts: table.counts(), table, ..Self::default() }
    }

    pub(super) fn table(&self) -> &Table {
        &self.table
    }

    /// Of a mailbox or of the account.
    pub(crate) fn counts(&self, mailbox: Option<MailboxId>) -> Counts {
        let of_mailbox = |mailbox| self.counts.mailboxes.get(&mailbox).copied().unwrap_or_default();
        mailbox.map_or(self.counts.account, of_mailbox)
    }

    pub(crate) fn email(&self, id: MessageId) -> Option<Email> {
        let email = self.changed.get(&id).cloned().or_else(|| self.table.email(id));
        email.filter(|email| !email.placements.is_empty())
    }

    /// In no particular order.
    pub(crate) fn members(&self, thread: ThreadId) -> impl Iterator<Item = (MessageId, Email)> {
        let changed = self.changed_by_thread.get(&thread).into_iter().flatten();
        let unchanged = self.table.members(thread).filter(|(id, _)| !self.changed.contains_key(id));
        unchanged.chain(changed.filter_map(|id| Some((*id, self.email(*id)?))))
    }

    /// The Emails of a mailbox or of the account.
    pub(crate) fn by_date(&self, mailbox: Option<MailboxId>, order: Order) -> EmailList<'_> {
        let unchanged = self.table.by_date(mailbox).filter(|(id, _)| !self.changed.contains_key(id));
        let changed = self.changed_by_date.iter().filter_map(move |(_, id)| {
            let email = self.changed.get(id)?;
            mailbox.is_none_or(|mailbox| email.is_in(mailbox)).then(|| (*id, email.clone()))
        });

        match order {
            Order::OldestFirst => Box::new(merge(unchanged, changed, order)),
            Order::NewestFirst => Box::new(merge(unchanged.rev(), changed.rev(), order)),
        }
    }

    /// An Email without placements is destroyed. The thread of an Email never changes.
    pub(super) fn replace(&mut self, emails: HashMap<MessageId, Email>) {
        let threads: HashSet<ThreadId> = emails.values().map(|email| email.thread).collect();
        self.counts.subtract(&self.counts_of(&threads));

        for (id, email) in emails {
            if let Some(former) = self.changed.get(&id) {
                self.changed_by_date.remove(&(former.received(), id));
                self.changed_by_thread.entry(former.thread).or_default().remove(&id);
            }
            if !email.placements.is_empty() {
                self.changed_by_date.insert((email.received(), id));
                self.changed_by_thread.entry(email.thread).or_default().insert(id);
            }
            self.changed.insert(id, email);
        }
        self.counts.add(&self.counts_of(&threads));
    }

    fn counts_of(&self, threads: &HashSet<ThreadId>) -> AllCounts {
        let mut counts = AllCounts::default();
        for thread in threads {
            let members: Vec<Email> = self.members(*thread).map(|(_, email)| email).collect();
            counts.add(&AllCounts::of_thread(members.iter()));
        }
        counts
    }
}

/// Both lists are in `order`.
fn merge(
    left: impl Iterator<Item = (MessageId, Email)>,
    right: impl Iterator<Item = (MessageId, Email)>,
    order: Order,
) -> impl Iterator<Item = (MessageId, Email)> {
    let key = |(id, email): &(MessageId, Email)| (email.received(), *id);
    let mut left = left.peekable();
    let mut right = right.peekable();

    std::iter::from_fn(move || match (left.peek(), right.peek()) {
        (Some(one), Some(other)) if (key(one) < key(other)) != (order == Order::OldestFirst) => right.next(),
        (Some(_), _) => left.next(),
        (None, _) => right.next(),
    })
}

//! The numbers of Emails and Threads, of an account and of each of its mailboxes.

use std::collections::BTreeMap;

use model::MailboxId;
use serde::{Deserialize, Serialize};

use super::Email;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Counts {
    pub(crate) emails: usize,
    pub(crate) unread_emails: usize,
    pub(crate) threads: usize,
    pub(crate) unread_threads: usize,
}

#[derive(Clone, Default)]
pub(super) struct AllCounts {
    pub(super) account: Counts,
    pub(super) mailboxes: BTreeMap<MailboxId, Counts>,
}

impl Counts {
    /// For the counts of a single thread.
    fn add_email(&mut self, email: &Email) {
        self.emails += 1;
        self.unread_emails += usize::from(email.is_unread());
        self.threads = 1;
        self.unread_threads = self.unread_emails.min(1);
    }

    fn combine(&mut self, other: Self, operation: fn(usize, usize) -> usize) {
        self.emails = operation(self.emails, other.emails);
        self.unread_emails = operation(self.unread_emails, other.unread_emails);
        self.threads = operation(self.threads, other.threads);
        self.unread_threads = operation(self.unread_threads, other.unread_threads);
    }
}

impl AllCounts {
    /// `members` are all Emails of one thread.
    pub(super) fn of_thread<'a>(members: impl Iterator<Item = &'a Email>) -> Self {
        let mut counts = Self::default();
        for email in members {
            counts.account.add_email(email);
            for mailbox in email.mailboxes() {
                counts.mailboxes.entry(mailbox).or_default().add_email(email);
            }
        }
        counts
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.combine(other, usize::saturating_add);
    }

    pub(super) fn subtract(&mut self, other: &Self) {
        self.combine(other, usize::saturating_sub);
    }

    fn combine(&mut self, other: &Self, operation: fn(usize, usize) -> usize) {
        self.account.combine(other.account, operation);
        for (mailbox, counts) in &other.mailboxes {
            self.mailboxes.entry(*mailbox).or_default().combine(*counts, operation);
        }
    }
}

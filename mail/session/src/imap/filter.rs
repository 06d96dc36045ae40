//! Resolves the mailbox filters of NOTIFY and ESEARCH (RFC 5465 §6).

use std::collections::BTreeSet;

use codec::imap::notify::MailboxFilter;
use model::MailboxName;

use super::Imap;
use super::shared::SharedAccount;

/// A filter with its names decoded. It never matches by selection.
pub(super) struct NameFilter<'a> {
    imap: &'a Imap,
    filter: &'a MailboxFilter,
    names: BTreeSet<MailboxName>,
}

impl<'a> NameFilter<'a> {
    /// An invalid name is ignored, like a mailbox that does not exist.
    pub(super) fn new(imap: &'a Imap, filter: &'a MailboxFilter) -> Self {
        let names = filter
            .parts()
            .1
            .iter()
            .filter_map(|name| Some(imap.user.as_ref()?.snapshot.mailboxes.spelling(&imap.name(name).ok()?)))
            .collect();
        Self { imap, filter, names }
    }

    pub(super) fn names(&self, name: &MailboxName) -> bool {
        self.names.contains(name)
    }

    pub(super) fn matches(&self, name: &MailboxName) -> bool {
        let Some(user) = &self.imap.user else { return false };
        let mut levels = std::iter::successors(Some(name.clone()), MailboxName::parent);
        match self.filter {
            MailboxFilter::Selected | MailboxFilter::SelectedDelayed => false,
            // Sieve can deliver to any mailbox, and in that case RFC 5465 §6.3 equates the two.
            MailboxFilter::Inboxes | MailboxFilter::Personal => {
                user.guest.is_none() && self.imap.host_of(name).is_none()
            }
            MailboxFilter::Subscribed => user.snapshot.is_subscribed(name),
            MailboxFilter::Subtree(_) => levels.any(|level| self.names(&level)),
            MailboxFilter::SubtreeOne(_) => levels.take(2).any(|level| self.names(&level)),
            MailboxFilter::Mailboxes(_) => self.names(name),
        }
    }

    /// The other accounts in which the filter can match.
    pub(super) fn hosts(&self) -> BTreeSet<SharedAccount> {
        let imap = self.imap;
        if imap.visitor.is_some() {
            return BTreeSet::new();
        }

        let mut hosts: BTreeSet<_> = self.names.iter().filter_map(|name| imap.host_of(name)).collect();
        if *self.filter == MailboxFilter::Subscribed
            || self.names.iter().any(|name| imap.is_shared_prefix(name))
        {
            hosts.extend(imap.hosts());
        }
        if self.filter.is_selected()
            && let Some(selection) = imap.shared_selection()
        {
            hosts.insert(selection.host.clone());
        }
        hosts
    }
}

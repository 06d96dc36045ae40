//! One Email, as the entries that make it up.

use std::collections::BTreeSet;
use std::sync::Arc;

use account::MessageView;
use model::{Flag, Keyword, MailboxId, SystemFlag, SystemFlags, Uid};

use super::ThreadId;
use crate::scope::Scope;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Email {
    pub(crate) thread: ThreadId,
    pub(crate) size: u64,
    /// Ascending by mailbox and UID. One mailbox can have several.
    pub(crate) placements: Vec<Placement>,
}

/// One entry of an Email.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Placement {
    pub(crate) mailbox: MailboxId,
    pub(crate) uid: Uid,
    pub(super) received: i64,
    pub(super) flags: SystemFlags,
    pub(super) keywords: Option<Arc<[Keyword]>>,
}

impl Placement {
    pub(super) fn of(mailbox: MailboxId, message: &MessageView) -> Self {
        let keywords = message.keywords.clone();
        Self { mailbox, uid: message.uid, received: message.internal_date, flags: message.flags, keywords }
    }

    pub(crate) fn has(&self, flag: &Flag) -> bool {
        match flag {
            Flag::System(flag) => self.flags.contains(*flag),
            Flag::Keyword(keyword) => self.keywords.as_ref().is_some_and(|all| all.contains(keyword)),
        }
    }

    pub(crate) fn flags(&self) -> impl Iterator<Item = Flag> {
        let keywords = self.keywords.as_deref().unwrap_or_default().iter().cloned().map(Flag::Keyword);
        self.flags.iter().map(Flag::System).chain(keywords)
    }
}

impl Email {
    pub(super) fn new(thread: ThreadId, size: u64) -> Self {
        Self { thread, size, placements: Vec::with_capacity(1) }
    }

    pub(super) fn place(&mut self, new: Placement) {
        match self
            .placements
            .binary_search_by_key(&(new.mailbox, new.uid), |known| (known.mailbox, known.uid))
        {
            Ok(at) => self.placements[at] = new,
            Err(at) => self.placements.insert(at, new),
        }
    }

    /// Adopted copies of one message can differ in their dates.
    pub(crate) fn received(&self) -> i64 {
        self.placements.iter().map(|placement| placement.received).min().unwrap_or_default()
    }

    /// Each one once.
    pub(crate) fn mailboxes(&self) -> impl Iterator<Item = MailboxId> {
        self.placements.chunk_by(|one, next| one.mailbox == next.mailbox).map(|same| same[0].mailbox)
    }

    pub(crate) fn is_in(&self, mailbox: MailboxId) -> bool {
        self.placements.iter().any(|placement| placement.mailbox == mailbox)
    }

    /// An Email is seen only if all its entries are. Any entry gives it the other flags.
    pub(crate) fn has(&self, flag: &Flag) -> bool {
        let mut each = self.placements.iter().map(|placement| placement.has(flag));
        if *flag == Flag::System(SystemFlag::Seen) { each.all(|has| has) } else { each.any(|has| has) }
    }

    pub(crate) fn keywords(&self) -> BTreeSet<String> {
        let flags = self.placements.iter().flat_map(Placement::flags).filter(|flag| self.has(flag));
        flags.filter_map(|flag| crate::email::keyword_of(&flag)).collect()
    }

    /// RFC 8621 §2.
    pub(crate) fn is_unread(&self) -> bool {
        !self.has(&Flag::System(SystemFlag::Seen)) && !self.has(&Flag::System(SystemFlag::Draft))
    }

    /// The entry from which the message is read.
    pub(crate) fn source(&self, scope: &Scope) -> Option<(MailboxId, MessageView)> {
        let placement = self.placements.first()?;
        Some((placement.mailbox, scope.view(placement.mailbox)?.by_uid(placement.uid)?))
    }
}

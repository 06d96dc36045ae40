//! Reports the full state of one message, so that an operator can see why it is or is not visible.

use super::AccountState;
use crate::op::{EntryHeader, QualifiedUid};
use crate::{Dot, EntryId, Flag, MailboxId, Stamp, Uid};

/// The full replicated state of one message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryExplanation {
    pub header: EntryHeader,
    /// Stamp and dot of the append that created it.
    pub created: (Stamp, Dot),
    /// The live tags. Concurrent operations can leave several. The first places the message, unless it is
    /// hidden.
    pub tags: Vec<ExplainedTag>,
    /// The removed tags, each with the operation that removed it. They are kept until the removal is stable.
    pub removed: Vec<(Dot, Dot)>,
    /// Every flag that was ever written, with its value and the stamp of the last write.
    pub flags: Vec<(Flag, bool, Stamp)>,
}

/// One operation that put the message into a mailbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExplainedTag {
    pub dot: Dot,
    pub mailbox: MailboxId,
    pub stamp: Stamp,
    pub uid: Option<QualifiedUid>,
    /// True if a deletion of the mailbox observed this tag and hides it (V2).
    pub hidden: bool,
    /// The UIDNEXT that some site had exposed before it learned of the message (R-U5).
    pub least_uid: Option<u32>,
}

impl AccountState {
    /// Returns the entries that were assigned this UID in a mailbox, whether or not they are shown under it.
    pub fn entries_with_uid(&self, mailbox: MailboxId, uid: Uid) -> Vec<EntryId> {
        let has_it = |tag: &super::entry::EntryTag| {
            tag.mailbox == mailbox && tag.uid.is_some_and(|(_, number)| number == uid)
        };
        self.index.tagged(mailbox).filter(|entry| self.tags(*entry).iter().any(has_it)).collect()
    }

    /// Returns the state of one entry. It scans all removed tags, so use it for diagnostics and not for
    /// client requests.
    pub fn explain(&self, entry: EntryId) -> Option<EntryExplanation> {
        let known = self.facts.entries.get(entry)?;
        let tag = |tag: &super::entry::EntryTag| ExplainedTag {
            dot: tag.dot,
            mailbox: tag.mailbox,
            stamp: tag.stamp,
            uid: tag.uid,
            hidden: self.is_hidden(tag.mailbox, tag.dot),
            least_uid: self.facts.late.get(&(entry, tag.dot)).copied(),
        };
        let mut tags: Vec<_> = known.tags().iter().map(tag).collect();
        tags.sort_by_key(|tag| (tag.hidden, std::cmp::Reverse((tag.stamp, tag.dot))));

        let removed = self.facts.removed.iter().filter(|(_, removed)| removed.entry == entry);
        let flag = |register: &super::entry::FlagRegister| {
            let flag = match register.id.system() {
                Some(system) => Flag::System(system),
                None => Flag::Keyword(self.facts.keywords.get(register.id)?.clone()),
            };
            Some((flag, register.on, register.stamp))
        };

        Some(EntryExplanation {
            header: known.header().clone(),
            created: known.creation(),
            tags,
            removed: removed.map(|(tag, removed)| (*tag, removed.by)).collect(),
            flags: known.flags().iter().filter_map(flag).collect(),
        })
    }
}

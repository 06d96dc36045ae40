//! Everything that the state holds of one message, for whoever wonders why it is shown, or is not.

use super::AccountState;
use crate::op::{Header, NumberedUid};
use crate::{Dot, EntryId, Flag, MailboxId, Stamp, Uid};

/// What operations have left of one message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explained {
    pub header: Header,
    /// Stamp and dot of the append that created it.
    pub created: (Stamp, Dot),
    /// Where it was put, by whoever did not know of the others. The first is where it is, unless that is hidden.
    pub tags: Vec<ExplainedTag>,
    /// Tags that were taken off it, each with the operation that did so; as long as some site may not know.
    pub removed: Vec<(Dot, Dot)>,
    /// Flags that were ever set, with when that changed last.
    pub flags: Vec<(Flag, bool, Stamp)>,
}

/// One operation that put it into a mailbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExplainedTag {
    pub dot: Dot,
    pub mailbox: MailboxId,
    pub stamp: Stamp,
    pub uid: Option<NumberedUid>,
    /// A deletion of the mailbox had seen it (V2).
    pub hidden: bool,
    /// Some site showed its clients numbers up to here before it knew of the message (R-U5).
    pub least_uid: Option<u32>,
}

impl AccountState {
    /// Messages that were given this number in a mailbox, whether or not they are shown under it.
    pub fn numbered(&self, mailbox: MailboxId, uid: Uid) -> Vec<EntryId> {
        let has_it = |tag: &super::entry::Tag| {
            tag.mailbox == mailbox && tag.uid.is_some_and(|(_, number)| number == uid)
        };
        self.index.tagged(mailbox).filter(|entry| self.tags(*entry).iter().any(has_it)).collect()
    }

    /// Looks through all removals: for people, not for protocols.
    pub fn explain(&self, entry: EntryId) -> Option<Explained> {
        let known = self.facts.entries.get(entry)?;
        let tag = |tag: &super::entry::Tag| ExplainedTag {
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
        Some(Explained {
            header: known.header().clone(),
            created: known.creation(),
            tags,
            removed: removed.map(|(tag, removed)| (*tag, removed.by)).collect(),
            flags: known.flags().iter().filter_map(flag).collect(),
        })
    }
}

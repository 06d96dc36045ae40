//! An entry: one instance of a message, with its immutable header, the tags that place it, and its flags.
//!
//! There can be millions of entries, so an entry contains no maps. Tags and flags are short vectors, and flag
//! names are interned as numbers. Entries that are not being changed are held [packed](super::packed).

use serde::{Deserialize, Serialize};

use crate::op::{EntryHeader, QualifiedUid};
use crate::{Dot, Flag, Keyword, MailboxId, Stamp, SystemFlag, SystemFlags};

/// The replicated state of one message instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    header: EntryHeader,
    /// The stamp and dot of the earliest append. An entry has several appends when several sites imported the
    /// message (R-ID5).
    created: Stamp,
    creation: Dot,
    tags: Vec<EntryTag>,
    flags: Vec<FlagRegister>,
}

/// The mailbox and UID of an entry (V1, V2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryPlacement {
    pub mailbox: MailboxId,
    /// The dot of the operation that placed the entry.
    pub tag: Dot,
    pub stamp: Stamp,
    /// `None` until the home site assigns one under the mailbox's present UIDVALIDITY.
    pub uid: Option<QualifiedUid>,
}

/// Records that an operation put the entry into a mailbox. It stays until an operation that observed it
/// removes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EntryTag {
    pub(super) dot: Dot,
    pub(super) mailbox: MailboxId,
    pub(super) stamp: Stamp,
    pub(super) uid: Option<QualifiedUid>,
}

impl EntryTag {
    /// Whether the tag was recovered from the message files of a site that lost its journal.
    ///
    /// A file says nothing about the message's history, so the tag is provisional. Any other tag takes
    /// precedence, and this one is dropped once the entry's creating operation is known.
    pub(super) fn is_recovered(&self) -> bool {
        self.stamp == Stamp::ZERO
    }
}

/// An interned flag. The system flags come first, then the account's keywords in order of first use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct FlagId(pub(super) u32);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FlagRegister {
    pub(super) id: FlagId,
    pub(super) on: bool,
    pub(super) stamp: Stamp,
}

const KEYWORDS_FROM: u32 = SystemFlag::ALL.len() as u32;

impl FlagId {
    fn of_system(flag: SystemFlag) -> Self {
        Self((flag as u8).trailing_zeros())
    }

    pub(super) fn system(self) -> Option<SystemFlag> {
        SystemFlag::ALL.into_iter().find(|flag| Self::of_system(*flag) == self)
    }
}

impl Entry {
    pub(super) fn new(header: &EntryHeader, created: Stamp, creation: Dot) -> Self {
        Self::from_parts(header.clone(), (created, creation), Vec::new(), Vec::new())
    }

    pub(super) fn from_parts(
        header: EntryHeader,
        (created, creation): (Stamp, Dot),
        tags: Vec<EntryTag>,
        flags: Vec<FlagRegister>,
    ) -> Self {
        Self { header, created, creation, tags, flags }
    }

    pub fn header(&self) -> &EntryHeader {
        &self.header
    }

    /// Sets the local name of the body. It can differ from the name assigned while the body was pending.
    pub(super) fn set_base(&mut self, base: &str) {
        if *self.header.base != *base {
            self.header.base = base.into();
        }
    }

    /// Stamp of the append that created it.
    pub fn created(&self) -> Stamp {
        self.created
    }

    /// Returns when the entry was moved into `mailbox`, or `None` if it was created there or is not there.
    pub fn moved_into(&self, mailbox: MailboxId) -> Option<Stamp> {
        // Each site that imported the message added its own tag, so use the earliest.
        let here = self.tags.iter().filter(|tag| tag.mailbox == mailbox && !tag.is_recovered());
        let first = here.map(|tag| tag.stamp).min()?;
        (first != self.created).then_some(first)
    }

    pub fn system_flags(&self) -> SystemFlags {
        self.flags.iter().filter(|flag| flag.on).filter_map(|flag| flag.id.system()).collect()
    }

    pub(super) fn keyword_ids(&self) -> impl Iterator<Item = FlagId> {
        self.flags.iter().filter(|flag| flag.on && flag.id.0 >= KEYWORDS_FROM).map(|flag| flag.id)
    }

    pub(super) fn flags(&self) -> &[FlagRegister] {
        &self.flags
    }

    pub(super) fn tags(&self) -> &[EntryTag] {
        &self.tags
    }

    pub(super) fn has_tag_in(&self, mailbox: MailboxId) -> bool {
        self.tags.iter().any(|tag| tag.mailbox == mailbox)
    }

    /// Merges the header from another append of the same entry. The earliest append wins, but the local name
    /// of the body is kept.
    pub(super) fn join_header(&mut self, header: &EntryHeader, created: Stamp, creation: Dot) {
        // A header recovered after a journal loss was only reconstructed from the file, so it ranks last.
        let order = |created: Stamp, creation: Dot| (created == Stamp::ZERO, created, creation);
        if order(created, creation) < order(self.created, self.creation) {
            let base = std::sync::Arc::clone(&self.header.base);
            self.header = EntryHeader { base, ..header.clone() };
            self.created = created;
            self.creation = creation;
        }
    }

    /// The stamp and dot of the append that created the entry.
    pub fn creation(&self) -> (Stamp, Dot) {
        (self.created, self.creation)
    }

    pub(super) fn add_tag(&mut self, tag: EntryTag) {
        // Nearly every entry only ever has one tag, and the default growth would reserve four.
        self.tags.reserve_exact(1);
        self.tags.push(tag);
    }

    /// Removes a tag and returns it, if it was present.
    pub(super) fn remove_tag(&mut self, dot: Dot) -> Option<EntryTag> {
        let at = self.tags.iter().position(|tag| tag.dot == dot)?;
        Some(self.tags.swap_remove(at))
    }

    /// Merges a UID into a tag's register. The greatest (UIDVALIDITY, UID) wins. Returns the tag's mailbox.
    pub(super) fn join_uid(&mut self, dot: Dot, uid: QualifiedUid) -> Option<MailboxId> {
        let tag = self.tags.iter_mut().find(|tag| tag.dot == dot)?;
        tag.uid = tag.uid.max(Some(uid));
        Some(tag.mailbox)
    }

    /// Merges a flag write. The greater stamp wins, and on equal stamps setting wins over clearing.
    ///
    /// Returns true if this write won, even if the value is unchanged: it may be a change at a site that has
    /// not seen the previous write.
    pub(super) fn join_flag(&mut self, id: FlagId, on: bool, stamp: Stamp) -> bool {
        match self.flags.iter_mut().find(|flag| flag.id == id) {
            Some(flag) if (stamp, on) > (flag.stamp, flag.on) => {
                flag.stamp = stamp;
                flag.on = on;
            }
            Some(_) => return false,
            None => {
                self.flags.reserve_exact(1);
                self.flags.push(FlagRegister { id, on, stamp });
            }
        }
        true
    }
}

/// Interns the keywords of an account. Each keeps the case in which it was first used.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Vec<Keyword>", into = "Vec<Keyword>")]
pub(super) struct KeywordInterner {
    names: Vec<Keyword>,
    numbers: std::collections::BTreeMap<Keyword, u32>,
}

impl KeywordInterner {
    /// Returns the id of a flag, assigning the next id to a new keyword.
    pub(super) fn intern(&mut self, flag: &Flag) -> FlagId {
        match flag {
            Flag::System(flag) => FlagId::of_system(*flag),
            Flag::Keyword(keyword) => {
                let next = u32::try_from(self.names.len()).unwrap_or(u32::MAX - KEYWORDS_FROM);
                let number = *self.numbers.entry(keyword.clone()).or_insert_with(|| {
                    self.names.push(keyword.clone());
                    next
                });
                FlagId(KEYWORDS_FROM + number)
            }
        }
    }

    /// Returns the id of a flag, or `None` for an unknown keyword.
    pub(super) fn find(&self, flag: &Flag) -> Option<FlagId> {
        match flag {
            Flag::System(flag) => Some(FlagId::of_system(*flag)),
            Flag::Keyword(keyword) => self.numbers.get(keyword).map(|number| FlagId(KEYWORDS_FROM + number)),
        }
    }

    pub(super) fn get(&self, id: FlagId) -> Option<&Keyword> {
        self.names.get(usize::try_from(id.0.checked_sub(KEYWORDS_FROM)?).ok()?)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Keyword> {
        self.names.iter()
    }
}

impl From<Vec<Keyword>> for KeywordInterner {
    fn from(names: Vec<Keyword>) -> Self {
        let numbers = names.iter().cloned().zip(0..).collect();
        Self { names, numbers }
    }
}

impl From<KeywordInterner> for Vec<Keyword> {
    fn from(keywords: KeywordInterner) -> Self {
        keywords.names
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keywords_keep_the_case_first_given_and_their_number() {
        let mut keywords = KeywordInterner::default();
        let flag = |name| Flag::Keyword(Keyword::new(name).unwrap());
        let first = keywords.intern(&flag("$Forwarded"));
        assert_eq!(keywords.intern(&flag("$forwarded")), first);
        assert_ne!(keywords.intern(&flag("other")), first);
        assert_eq!(keywords.get(first).unwrap().as_str(), "$Forwarded");
        let mut again = KeywordInterner::from(Vec::from(keywords.clone()));
        assert_eq!(again.intern(&flag("$FORWARDED")), first);
    }
}

//! Finds the entries that several sites have adopted, each from its own copy of one store (R-ID6).
//!
//! The adoptions are concurrent operations, so the later one would undo what a user did after the earlier one. The
//! caller looks for them before it applies a peer's changes, and afterwards asks what they have undone.

use super::entry::{Entry, EntryTag, FlagId};
use super::{AccountState, PartialState};
use crate::op::{Append, QualifiedUid};
use crate::{Dot, EntryId, Flag, MailboxId, Op, Record, SiteId, Stamp};

/// An entry with more than one adoption.
#[derive(Clone, Debug)]
pub struct RepeatedAdoption {
    pub entry: EntryId,
    /// The tags of the adoptions. Some may be removed.
    tags: Vec<Dot>,
    /// Flags that a user has cleared, and the stamp with which an adoption sets them.
    cleared: Vec<(Flag, Stamp)>,
}

impl AccountState {
    /// The repeated adoptions that a peer's operation makes or affects.
    pub fn adoptions_in_record(&self, record: &Record) -> Vec<RepeatedAdoption> {
        let twins = |entry: EntryId| {
            let tags = if entry.is_imported() { twin_tags(&self.tags(entry)) } else { Vec::new() };
            let tags: Vec<_> = tags.iter().map(|tag| tag.dot).collect();
            (!tags.is_empty()).then_some(RepeatedAdoption { entry, tags, cleared: Vec::new() })
        };

        if let Op::Append(append) = &record.op {
            return self.adoption_in_append(append, record).into_iter().collect();
        }
        if let Op::Expunge { entries } = &record.op {
            return entries.iter().filter_map(|(entry, _)| twins(*entry)).collect();
        }
        if let Op::Move { entry, .. } = &record.op { twins(*entry).into_iter().collect() } else { Vec::new() }
    }

    fn adoption_in_append(&self, append: &Append, record: &Record) -> Option<RepeatedAdoption> {
        if !append.entry.is_imported() || record.stamp == Stamp::ZERO {
            return None;
        }
        let known = self.entry(append.entry)?;
        let (created, creation) = known.creation();
        if created == Stamp::ZERO || !self.has_used(append.mailbox, append.uid) {
            return None;
        }

        let cleared = append.flags.iter().filter(|flag| self.has_cleared(&known, flag));
        let cleared = cleared.map(|flag| (flag.clone(), record.stamp)).collect();
        Some(RepeatedAdoption { entry: append.entry, tags: vec![creation, record.dot], cleared })
    }

    /// The repeated adoptions in this state and a peer's together.
    pub fn adoptions_in_state(&self, parts: &PartialState) -> Vec<RepeatedAdoption> {
        let theirs = &parts.state;
        let mut found = Vec::new();
        for (id, other) in theirs.entries().filter(|(id, _)| id.is_imported()) {
            let Some(own) = self.entry(id) else { continue };
            let mut tags: Vec<Dot> = Vec::new();
            let mut cleared = Vec::new();

            for (state, entry, other_state, other_entry) in
                [(self, &own, theirs, &other), (theirs, &other, self, &own)]
            {
                let mut adoptions = twin_tags(entry.tags());
                let (other_created, other_creation) = other_entry.creation();
                let is_repeated = |tag: &&EntryTag| {
                    (tag.stamp, tag.dot) == entry.creation()
                        && tag.dot != other_creation
                        && !tag.is_recovered()
                        && other_created != Stamp::ZERO
                        && other_state.has_used(tag.mailbox, tag.uid)
                };
                if let Some(tag) = entry.tags().iter().find(is_repeated) {
                    adoptions.push(*tag);
                    tags.push(other_creation);
                }

                tags.extend(adoptions.iter().map(|tag| tag.dot));
                let set = adoptions.iter().flat_map(|tag| state.flags_set_at(entry, tag.stamp));
                cleared.extend(set.filter(|(flag, _)| other_state.has_cleared(other_entry, flag)));
            }

            if !tags.is_empty() {
                found.push(RepeatedAdoption { entry: id, tags, cleared });
            }
        }
        found
    }

    /// The tags that would put the message back where it was adopted, although a user has moved or removed it.
    pub fn outdated_tags(&self, adoption: &RepeatedAdoption) -> Vec<Dot> {
        let tags = self.tags(adoption.entry);
        let is_live = |dot: Dot| tags.iter().any(|tag| tag.dot == dot && !self.is_hidden(tag.mailbox, dot));

        let mut live: Vec<Dot> = adoption.tags.iter().copied().filter(|dot| is_live(*dot)).collect();
        if live.len() == adoption.tags.len() {
            return Vec::new();
        }
        live.sort_unstable();
        live.dedup();
        live
    }

    /// The flags that a user has cleared, and that only an adoption has set again.
    pub fn outdated_flags(&self, adoption: &RepeatedAdoption) -> Vec<Flag> {
        let Some(entry) = self.entry(adoption.entry) else { return Vec::new() };
        let is_current = |cleared: &&(Flag, Stamp)| self.flags_set_at(&entry, cleared.1).contains(cleared);
        adoption.cleared.iter().filter(is_current).map(|(flag, _)| flag.clone()).collect()
    }

    /// Whether `site` has put the entry into the mailbox by `until`, and nothing has removed that.
    pub fn is_placed_by(&self, entry: EntryId, mailbox: MailboxId, site: SiteId, until: Stamp) -> bool {
        self.tags(entry)
            .iter()
            .any(|tag| tag.mailbox == mailbox && tag.dot.rid().site() == site && tag.stamp <= until)
    }

    /// An adoption repeats a UID. An import of a message that was removed long ago has a new one.
    fn has_used(&self, mailbox: MailboxId, uid: Option<QualifiedUid>) -> bool {
        let known = self.mailbox(mailbox).zip(uid);
        known.is_some_and(|(mailbox, (validity, uid))| uid.get() <= mailbox.greatest_uid(validity))
    }

    fn has_cleared(&self, entry: &Entry, flag: &Flag) -> bool {
        let id = self.facts.keywords.find(flag);
        entry.flags().iter().any(|register| Some(register.id) == id && !register.on)
    }

    fn flags_set_at(&self, entry: &Entry, stamp: Stamp) -> Vec<(Flag, Stamp)> {
        let keyword = |id: FlagId| self.facts.keywords.get(id).cloned().map(Flag::Keyword);
        let set = entry.flags().iter().filter(|register| register.on && register.stamp == stamp);
        let flags = set
            .filter_map(|register| register.id.system().map(Flag::System).or_else(|| keyword(register.id)));
        flags.map(|flag| (flag, stamp)).collect()
    }
}

/// The tags that share their mailbox and UID with another. No UID is assigned twice, so these are adoptions.
fn twin_tags(tags: &[EntryTag]) -> Vec<EntryTag> {
    let placed = || tags.iter().filter(|tag| tag.uid.is_some() && !tag.is_recovered());
    let has_twin = |tag: &&EntryTag| {
        placed().any(|other| other.dot != tag.dot && (other.mailbox, other.uid) == (tag.mailbox, tag.uid))
    };
    placed().filter(has_twin).copied().collect()
}

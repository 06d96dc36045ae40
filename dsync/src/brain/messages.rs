//! Plans the sync of the messages in one mailbox.
//!
//! An imported message is matched to the source by its ID, which is derived from its source location. A local
//! message that was not imported matches a source message with the same UID, date and size.

use std::collections::{BTreeSet, HashMap, HashSet};

use account::MessageView;
use account::import::{FlagChange, Seen};
use model::{EntryId, MessageId};

use super::Mode;
use crate::Flags;
use crate::memory::{Known, Memory};
use crate::source::{Facts, Listing, Message, Missing};

/// The local mailbox that the source is compared with.
#[derive(Clone, Copy, Debug)]
pub struct Here<'a> {
    pub messages: &'a [MessageView],
    /// True if this mailbox has the same UIDVALIDITY as the source mailbox.
    pub same_numbers: bool,
}

/// The work for one mailbox. Messages are copied before the changes are applied.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Work {
    /// Messages to copy, in UID order.
    pub bring: Vec<Message>,
    pub changes: Vec<Change>,
    /// Number of messages that were removed at the source but are kept because they were changed locally.
    pub kept: u32,
}

/// An update to one message and its sync state.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// The source UID, or 0 if the message exists only locally.
    pub uid: u32,
    /// The sync state to store after the change. `None` removes the entry.
    pub known: Option<Known>,
    pub act: Act,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Act {
    /// The local message needs no change.
    Nothing,
    Flag(Seen, Flags, Flags),
    Remove(Seen),
}

impl Work {
    pub fn removals(&self) -> u32 {
        self.changes.iter().filter(|change| matches!(change.act, Act::Remove(_))).count() as u32
    }

    pub fn flagged(&self) -> u32 {
        self.changes.iter().filter(|change| matches!(change.act, Act::Flag(..))).count() as u32
    }
}

impl Change {
    /// The flag update to request from the account, if any.
    pub fn flags(&self) -> Option<FlagChange> {
        match &self.act {
            Act::Flag(message, before, after) => {
                Some(FlagChange { message: *message, set: after.beyond(before), clear: before.beyond(after) })
            }
            Act::Nothing | Act::Remove(_) => None,
        }
    }

    pub fn removal(&self) -> Option<Seen> {
        match self.act {
            Act::Remove(message) => Some(message),
            Act::Nothing | Act::Flag(..) => None,
        }
    }

    /// The local message that this change modifies or removes.
    pub fn about(&self) -> Option<EntryId> {
        match &self.act {
            Act::Flag(message, ..) | Act::Remove(message) => Some(message.entry),
            Act::Nothing => None,
        }
    }
}

struct Search<'a> {
    mode: Mode,
    memory: &'a Memory,
    here: Here<'a>,
    by_name: HashMap<MessageId, &'a MessageView>,
    by_entry: HashMap<EntryId, &'a MessageView>,
    /// Messages synced under the mailbox's previous UIDVALIDITY whose date and size are unique.
    former: HashMap<Facts, (&'a MessageView, &'a Known)>,
    /// Local messages that have been matched to a source message.
    found: HashSet<EntryId>,
}

/// Plans the work for a source listing. Call `Memory::open` on `memory` and `former` first.
pub fn work(mode: Mode, listing: &Listing, memory: &Memory, former: Option<&Memory>, here: Here<'_>) -> Work {
    // Iterate in reverse so that the first of several copies wins.
    let by_name = here.messages.iter().rev().map(|message| (message.message, message)).collect();
    let by_entry = here.messages.iter().map(|message| (message.entry, message)).collect();
    let mut search =
        Search { mode, memory, here, by_name, by_entry, former: HashMap::new(), found: HashSet::new() };
    search.former = search.former_messages(listing, former);
    let mut work = Work::default();
    for message in &listing.messages {
        search.message(message, &mut work);
    }
    for (uid, known) in gone(listing, memory) {
        search.gone(uid, known, &mut work);
    }
    if mode == Mode::Mirror {
        search.strangers(&mut work);
    }
    work
}

/// Previously synced messages that the source no longer has.
fn gone<'a>(listing: &Listing, memory: &'a Memory) -> Vec<(u32, &'a Known)> {
    let listed: HashSet<u32> = listing.messages.iter().map(|message| message.uid).collect();
    let unlisted = memory.iter().filter(|(uid, _)| !listed.contains(uid));
    match &listing.missing {
        Missing::AreGone => unlisted.collect(),
        Missing::AreGoneIf(vanished) => {
            let vanished: BTreeSet<_> = vanished.iter().copied().collect();
            vanished.into_iter().filter_map(|uid| Some((uid, memory.get(uid)?))).collect()
        }
        Missing::AreGoneBut(present) => {
            let present: HashSet<_> = present.iter().copied().collect();
            unlisted.filter(|(uid, _)| !present.contains(uid)).collect()
        }
    }
}

fn facts(message: &MessageView) -> Facts {
    Facts { internal_date: message.internal_date, size: message.wire_size }
}

fn seen(message: &MessageView) -> Seen {
    Seen { entry: message.entry, modseq: message.modseq }
}

impl<'a> Search<'a> {
    fn former_messages(
        &self,
        listing: &Listing,
        former: Option<&'a Memory>,
    ) -> HashMap<Facts, (&'a MessageView, &'a Known)> {
        let Some(former) = former else { return HashMap::new() };
        let mut there: HashMap<Facts, u32> = HashMap::new();
        listing.messages.iter().filter_map(|message| message.facts).for_each(|facts| {
            *there.entry(facts).or_default() += 1;
        });
        let mut found = HashMap::new();
        let mut twice = HashSet::new();
        for (uid, known) in former.iter() {
            let Some(message) = self.find(former, uid, known) else { continue };
            let facts = facts(message);
            if found.insert(facts, (message, known)).is_some() || there.get(&facts) != Some(&1) {
                twice.insert(facts);
            }
        }
        found.retain(|facts, _| !twice.contains(facts));
        found
    }

    fn find(&self, memory: &Memory, uid: u32, known: &Known) -> Option<&'a MessageView> {
        match known.twin {
            Some(twin) => self.by_entry.get(&twin).copied(),
            None => self.by_name.get(&memory.message(uid)).copied(),
        }
    }

    fn message(&mut self, there: &Message, work: &mut Work) {
        if let Some(known) = self.memory.get(there.uid) {
            let here = self.find(self.memory, there.uid, known);
            match here {
                Some(here) => self.compare(there, here, Some(&known.flags), known.twin, work),
                None if self.mode == Mode::Mirror => work.bring.push(there.clone()),
                // The message was removed or moved locally.
                None if known.flags != there.flags => {
                    let known = Some(Known { flags: there.flags.clone(), twin: known.twin });
                    work.changes.push(Change { uid: there.uid, known, act: Act::Nothing });
                }
                None => {}
            }
        } else if let Some(here) = self.by_name.get(&self.memory.message(there.uid)).copied() {
            // An earlier run imported the message but stopped before it saved the sync state.
            self.compare(there, here, None, None, work);
        } else if let Some((here, before)) = self.twin(there) {
            self.compare(there, here, before, Some(here.entry), work);
        } else {
            work.bring.push(there.clone());
        }
    }

    /// Finds an equivalent local message that was not imported under this source UID, and its last synced
    /// flags.
    fn twin(&self, there: &Message) -> Option<(&'a MessageView, Option<&'a Flags>)> {
        let wanted = there.facts?;
        let by_number = || {
            let at = self.here.messages.binary_search_by_key(&there.uid, |message| message.uid.get()).ok()?;
            let same = self.here.messages.get(at).filter(|_| self.here.same_numbers)?;
            (facts(same) == wanted).then_some((same, None))
        };
        let by_facts = || self.former.get(&wanted).map(|(message, known)| (*message, Some(&known.flags)));
        by_number().or_else(by_facts)
    }

    fn compare(
        &mut self,
        there: &Message,
        here: &MessageView,
        before: Option<&Flags>,
        twin: Option<EntryId>,
        work: &mut Work,
    ) {
        self.found.insert(here.entry);
        let ours = Flags::of(here);
        let wanted = match self.mode {
            Mode::Sync => Flags::merged(before, &there.flags, &ours),
            Mode::Mirror => there.flags.clone(),
        };
        let known = Known { flags: there.flags.clone(), twin };
        let is_known = self.memory.get(there.uid) == Some(&known);
        let act = if wanted == ours { Act::Nothing } else { Act::Flag(seen(here), ours, wanted) };
        if !is_known || act != Act::Nothing {
            work.changes.push(Change { uid: there.uid, known: Some(known), act });
        }
    }

    fn gone(&mut self, uid: u32, known: &Known, work: &mut Work) {
        let here = self.find(self.memory, uid, known);
        here.into_iter().for_each(|here| _ = self.found.insert(here.entry));
        let act = match here {
            Some(here) if self.mode == Mode::Mirror || Flags::of(here) == known.flags => {
                Act::Remove(seen(here))
            }
            Some(_) => {
                work.kept += 1;
                Act::Nothing
            }
            None => Act::Nothing,
        };
        work.changes.push(Change { uid, known: None, act });
    }

    /// Plans the removal of local messages that match no source message.
    fn strangers(&self, work: &mut Work) {
        for here in self.here.messages.iter().filter(|here| !self.found.contains(&here.entry)) {
            work.changes.push(Change { uid: 0, known: None, act: Act::Remove(seen(here)) });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use model::{ContentId, Flag, MailboxId, ModSeq, SystemFlags, Uid};
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::memory::Remembered;

    fn flags(text: &str) -> Flags {
        text.split_whitespace().map(|flag| Flag::parse(flag).unwrap()).collect()
    }

    fn memory(uid_validity: u32) -> Memory {
        Remembered::read("x", BTreeMap::new()).begin("INBOX", uid_validity, MailboxId::from_bytes([1; 16]))
    }

    fn there(uid: u32, text: &str) -> Message {
        let facts = Some(Facts { internal_date: i64::from(uid) * 60, size: 100 });
        Message { uid, flags: flags(text), facts }
    }

    fn here(uid: u32, entry: EntryId, date: i64, text: &str) -> MessageView {
        let mut system = SystemFlags::NONE;
        let mut keywords = Vec::new();
        for flag in flags(text).iter() {
            match flag {
                Flag::System(flag) => system.set(flag, true),
                Flag::Keyword(keyword) => keywords.push(keyword),
            }
        }
        MessageView {
            uid: Uid::new(uid).unwrap(),
            flags: system,
            keywords: (!keywords.is_empty()).then(|| keywords.into()),
            modseq: ModSeq(u64::from(uid)),
            internal_date: date,
            save_date: 0,
            wire_size: 100,
            size: 100,
            entry,
            message: MessageId::from_bytes(*entry.as_bytes()),
            content: ContentId::from_bytes([0; 32]).into(),
            base: "base".into(),
            uidl: None,
        }
    }

    fn all(messages: Vec<Message>) -> Listing {
        Listing { messages, missing: Missing::AreGone }
    }

    /// Records the plan in `memory` and describes it, for example `bring 7, remove 3`.
    fn told(work: &Work, memory: &mut Memory) -> String {
        let mut text: Vec<String> =
            work.bring.iter().map(|message| format!("bring {}", message.uid)).collect();
        for message in &work.bring {
            memory.learn(message.uid, Some(Known { flags: message.flags.clone(), twin: None }));
        }
        for change in &work.changes {
            match &change.act {
                Act::Nothing => {}
                Act::Flag(_, _, after) => {
                    let names: Vec<_> = after.iter().map(|flag| flag.to_string()).collect();
                    text.push(format!("{} is {}", change.uid, names.join(" ")));
                }
                Act::Remove(seen) => text.push(format!("remove {}", seen.modseq.0)),
            }
            if change.uid > 0 {
                memory.learn(change.uid, change.known.clone());
            }
        }
        text.join(", ")
    }

    #[test]
    fn a_second_look_at_the_same_has_nothing_to_do() {
        let mut memory = memory(1);
        let listing = all(vec![there(1, "\\Seen"), there(3, "")]);
        let before = Here { messages: &[], same_numbers: true };
        let first = work(Mode::Sync, &listing, &memory, None, before);
        assert_eq!(told(&first, &mut memory), "bring 1, bring 3");
        let now_here = [here(1, memory.entry(1), 60, "\\Seen"), here(3, memory.entry(3), 180, "")];
        let after = Here { messages: &now_here, same_numbers: true };
        for mode in [Mode::Sync, Mode::Mirror] {
            assert_eq!(work(mode, &listing, &memory, None, after), Work::default());
        }
    }

    #[test]
    fn changes_there_come_over_and_changes_here_stay() {
        let mut memory = memory(1);
        for (uid, had) in [(1, ""), (2, "\\Seen"), (3, ""), (4, ""), (5, ""), (6, "")] {
            memory.learn(uid, Some(Known { flags: flags(had), twin: None }));
        }
        let messages = [
            here(1, memory.entry(1), 60, ""),
            here(2, memory.entry(2), 120, "work"),
            here(3, memory.entry(3), 180, ""),
            here(4, memory.entry(4), 240, "\\Flagged"),
            here(9, EntryId::from_bytes([9; 16]), 5, ""),
        ];
        let now_here = Here { messages: &messages, same_numbers: false };
        // 3 and 4 were removed at the source, 5 locally, and 6 on both sides. 7 is new.
        let listing =
            all(vec![there(1, "\\Answered"), there(2, "\\Seen \\Flagged"), there(5, "\\Seen"), there(7, "")]);
        let sync = work(Mode::Sync, &listing, &memory, None, now_here);
        let mirror = work(Mode::Mirror, &listing, &memory, None, now_here);
        assert_eq!(sync.kept, 1);
        assert_eq!(
            told(&sync, &mut memory.clone()),
            "bring 7, 1 is \\Answered, 2 is \\Flagged work, remove 3"
        );
        assert_eq!(
            told(&mirror, &mut memory),
            "bring 5, bring 7, 1 is \\Answered, 2 is \\Flagged \\Seen, remove 3, remove 4, remove 9"
        );
    }

    #[test]
    fn a_listing_of_changes_alone_says_the_same() {
        let mut memory = memory(1);
        (1..=4).for_each(|uid| memory.learn(uid, Some(Known { flags: Flags::default(), twin: None })));
        let messages: Vec<_> = (1..=4).map(|uid| here(uid, memory.entry(uid), 0, "")).collect();
        let now_here = Here { messages: &messages, same_numbers: true };
        for missing in [Missing::AreGoneIf(vec![2, 77]), Missing::AreGoneBut(vec![1, 3, 4, 5])] {
            let listing = Listing { messages: vec![there(4, "\\Seen"), there(5, "")], missing };
            let work = work(Mode::Sync, &listing, &memory, None, now_here);
            assert_eq!(told(&work, &mut memory.clone()), "bring 5, 4 is \\Seen, remove 2");
        }
    }

    #[test]
    fn the_same_message_is_recognised_by_its_number_or_after_it_got_another_one() {
        let copied = [
            here(1, EntryId::from_bytes([8; 16]), 60, "\\Seen"),
            here(2, EntryId::from_bytes([9; 16]), 7, ""),
        ];
        let now_here = Here { messages: &copied, same_numbers: true };
        let mut first = memory(1);
        let listing = all(vec![there(1, ""), there(2, "")]);
        let found = work(Mode::Sync, &listing, &first, None, now_here);
        assert_eq!(told(&found, &mut first), "bring 2", "the other one only has the same number");
        assert_eq!(first.get(1).unwrap().twin, Some(copied[0].entry));

        // The source lost its UIDVALIDITY and assigned new UIDs.
        let mut anew = memory(2);
        let listing = all(vec![Message { uid: 11, ..there(1, "\\Flagged") }, there(12, "")]);
        let found = work(Mode::Sync, &listing, &anew, Some(&first), now_here);
        assert_eq!(told(&found, &mut anew), "bring 12, 11 is \\Flagged \\Seen");
    }

    /// Changes two mailboxes at random and syncs them occasionally. Messages with no local change must match
    /// the source.
    #[test]
    fn whatever_happens_at_both_places_a_sync_loses_nothing_of_either() {
        let mut random = StdRng::seed_from_u64(testkit::seed(0));
        let names = ["", "\\Seen", "\\Seen work", "\\Flagged"];
        for _ in 0..200 {
            let mut memory = memory(1);
            let mut theirs: BTreeMap<u32, Flags> = BTreeMap::new();
            let mut ours: Vec<MessageView> = Vec::new();
            // Local changes made since each message was imported. A sync must not undo them.
            let mut touched: HashMap<EntryId, Option<Flags>> = HashMap::new();
            let mut next = 1;
            for _ in 0..40 {
                match random.random_range(0..6) {
                    0 | 1 => {
                        theirs.insert(next, flags(names[random.random_range(0..4)]));
                        next += 1;
                    }
                    2 => drop(theirs.remove(&random.random_range(1..=next))),
                    3 => {
                        if let Some(known) = theirs.get_mut(&random.random_range(1..=next)) {
                            *known = flags(names[random.random_range(0..4)]);
                        }
                    }
                    4 if !ours.is_empty() => {
                        let at = random.random_range(0..ours.len());
                        let old = ours.remove(at);
                        let new = random.random_bool(0.5).then(|| {
                            let text = names[random.random_range(0..4)];
                            here(old.uid.get(), old.entry, old.internal_date, text)
                        });
                        touched.insert(old.entry, new.as_ref().map(Flags::of));
                        ours.extend(new);
                        ours.sort_by_key(|message| message.uid);
                    }
                    _ => {
                        let listed = theirs
                            .iter()
                            .map(|(uid, flags)| Message { flags: flags.clone(), ..there(*uid, "") });
                        let now_here = Here { messages: &ours.clone(), same_numbers: true };
                        let work = work(Mode::Sync, &all(listed.collect()), &memory, None, now_here);
                        carry_out(&work, &mut memory, &mut ours);
                        for (uid, flags) in &theirs {
                            let entry = memory.entry(*uid);
                            let here = ours.iter().find(|message| message.entry == entry);
                            match touched.get(&entry) {
                                None => assert_eq!(here.map(Flags::of).as_ref(), Some(flags), "{uid}"),
                                Some(None) => assert!(here.is_none(), "{uid} was removed here"),
                                Some(Some(_)) => assert!(here.is_some(), "{uid} was changed here"),
                            }
                        }
                    }
                }
            }
        }
    }

    fn carry_out(work: &Work, memory: &mut Memory, ours: &mut Vec<MessageView>) {
        for message in &work.bring {
            let names: Vec<_> = message.flags.iter().map(|flag| flag.to_string()).collect();
            ours.push(here(
                message.uid,
                memory.entry(message.uid),
                i64::from(message.uid) * 60,
                &names.join(" "),
            ));
        }
        for change in &work.changes {
            let Some(about) = change.about() else { continue };
            let at = ours.iter().position(|message| message.entry == about).unwrap();
            let old = ours.remove(at);
            if let Act::Flag(_, _, after) = &change.act {
                let names: Vec<_> = after.iter().map(|flag| flag.to_string()).collect();
                ours.push(here(old.uid.get(), old.entry, old.internal_date, &names.join(" ")));
            }
        }
        ours.sort_by_key(|message| message.uid);
        told(work, memory);
    }
}

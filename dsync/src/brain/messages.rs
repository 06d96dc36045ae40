//! Plans the sync of the messages in one mailbox.
//!
//! An imported message is matched to the source by its ID, which is derived from its source location. A local
//! message that was not imported matches a source message with the same UID, date and size.

use std::collections::{BTreeSet, HashMap, HashSet};

use account::MessageView;
use account::api::import::{FlagChange, MessageVersion};
use model::{EntryId, MessageId};

use super::DsyncMode;
use crate::Flags;
use crate::listing::{DateAndSize, SourceListing, SourceMessage, UnlistedMessages};
use crate::sync_state::{SyncState, SyncedMessage};

/// The local mailbox that the source is compared with.
#[derive(Clone, Copy, Debug)]
pub struct LocalMessages<'a> {
    pub messages: &'a [MessageView],
    /// True if this mailbox has the same UIDVALIDITY as the source mailbox.
    pub same_numbers: bool,
}

/// The work for one mailbox. Messages are copied before the changes are applied.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MessagePlan {
    /// Messages to copy, in UID order.
    pub to_copy: Vec<SourceMessage>,
    pub changes: Vec<MessageChange>,
    /// Number of messages that were removed at the source but are kept because they were changed locally.
    pub kept: u32,
}

/// An update to one message and its sync state.
#[derive(Clone, Debug, PartialEq)]
pub struct MessageChange {
    /// The source UID, or 0 if the message exists only locally.
    pub uid: u32,
    /// The sync state to store after the change. `None` removes the entry.
    pub known: Option<SyncedMessage>,
    pub act: LocalAction,
}

#[derive(Clone, Debug, PartialEq)]
pub enum LocalAction {
    /// The local message needs no change.
    Nothing,
    Flag(MessageVersion, Flags, Flags),
    Remove(MessageVersion),
}

impl MessagePlan {
    pub fn removals(&self) -> u32 {
        self.changes.iter().filter(|change| matches!(change.act, LocalAction::Remove(_))).count() as u32
    }

    pub fn flag_changes(&self) -> u32 {
        self.changes.iter().filter(|change| matches!(change.act, LocalAction::Flag(..))).count() as u32
    }
}

impl MessageChange {
    /// The flag update to request from the account, if any.
    pub fn flags(&self) -> Option<FlagChange> {
        match &self.act {
            LocalAction::Flag(message, before, after) => Some(FlagChange {
                message: *message,
                set: after.difference(before),
                clear: before.difference(after),
            }),
            LocalAction::Nothing | LocalAction::Remove(_) => None,
        }
    }

    pub fn removal(&self) -> Option<MessageVersion> {
        match self.act {
            LocalAction::Remove(message) => Some(message),
            LocalAction::Nothing | LocalAction::Flag(..) => None,
        }
    }

    /// The local message that this change modifies or removes.
    pub fn target(&self) -> Option<EntryId> {
        match &self.act {
            LocalAction::Flag(message, ..) | LocalAction::Remove(message) => Some(message.entry),
            LocalAction::Nothing => None,
        }
    }
}

struct MessageMatcher<'a> {
    mode: DsyncMode,
    sync_state: &'a SyncState,
    local: LocalMessages<'a>,
    by_name: HashMap<MessageId, &'a MessageView>,
    by_entry: HashMap<EntryId, &'a MessageView>,
    /// Messages synced under the mailbox's previous UIDVALIDITY whose date and size are unique.
    previous: HashMap<DateAndSize, (&'a MessageView, &'a SyncedMessage)>,
    /// Local messages that have been matched to a source message.
    found: HashSet<EntryId>,
}

/// Plans the work for a source listing. Call `SyncState::decode_messages` on `sync_state` and `previous` first.
pub fn plan_messages(
    mode: DsyncMode,
    listing: &SourceListing,
    sync_state: &SyncState,
    previous: Option<&SyncState>,
    local: LocalMessages<'_>,
) -> MessagePlan {
    // Iterate in reverse so that the first of several copies wins.
    let by_name = local.messages.iter().rev().map(|message| (message.message, message)).collect();
    let by_entry = local.messages.iter().map(|message| (message.entry, message)).collect();
    let mut search = MessageMatcher {
        mode,
        sync_state,
        local,
        by_name,
        by_entry,
        previous: HashMap::new(),
        found: HashSet::new(),
    };
    search.previous = search.previous_messages(listing, previous);

    let mut work = MessagePlan::default();
    for message in &listing.messages {
        search.plan_listed(message, &mut work);
    }
    for (uid, known) in removed_at_source(listing, sync_state) {
        search.plan_removed(uid, known, &mut work);
    }
    if mode == DsyncMode::Mirror {
        search.plan_local_only(&mut work);
    }
    work
}

/// Previously synced messages that the source no longer has.
fn removed_at_source<'a>(
    listing: &SourceListing,
    sync_state: &'a SyncState,
) -> Vec<(u32, &'a SyncedMessage)> {
    let listed: HashSet<u32> = listing.messages.iter().map(|message| message.uid).collect();
    let unlisted = sync_state.iter().filter(|(uid, _)| !listed.contains(uid));
    match &listing.missing {
        UnlistedMessages::AreGone => unlisted.collect(),
        UnlistedMessages::AreGoneIf(vanished) => {
            let vanished: BTreeSet<_> = vanished.iter().copied().collect();
            vanished.into_iter().filter_map(|uid| Some((uid, sync_state.get(uid)?))).collect()
        }
        UnlistedMessages::AreGoneBut(present) => {
            let present: HashSet<_> = present.iter().copied().collect();
            unlisted.filter(|(uid, _)| !present.contains(uid)).collect()
        }
    }
}

pub(crate) fn date_and_size(message: &MessageView) -> DateAndSize {
    DateAndSize { internal_date: message.internal_date, size: message.wire_size }
}

fn seen(message: &MessageView) -> MessageVersion {
    MessageVersion { entry: message.entry, modseq: message.modseq }
}

impl<'a> MessageMatcher<'a> {
    fn previous_messages(
        &self,
        listing: &SourceListing,
        previous: Option<&'a SyncState>,
    ) -> HashMap<DateAndSize, (&'a MessageView, &'a SyncedMessage)> {
        let Some(previous) = previous else { return HashMap::new() };
        let mut there: HashMap<DateAndSize, u32> = HashMap::new();
        for facts in listing.messages.iter().filter_map(|message| message.facts) {
            *there.entry(facts).or_default() += 1;
        }

        let mut found = HashMap::new();
        let mut twice = HashSet::new();
        for (uid, known) in previous.iter() {
            let Some(message) = self.find(previous, uid, known) else { continue };
            let facts = date_and_size(message);
            if found.insert(facts, (message, known)).is_some() || there.get(&facts) != Some(&1) {
                twice.insert(facts);
            }
        }

        found.retain(|facts, _| !twice.contains(facts));
        found
    }

    fn find(&self, sync_state: &SyncState, uid: u32, known: &SyncedMessage) -> Option<&'a MessageView> {
        match known.duplicate {
            Some(twin) => self.by_entry.get(&twin).copied(),
            None => self.by_name.get(&sync_state.message(uid)).copied(),
        }
    }

    fn plan_listed(&mut self, there: &SourceMessage, work: &mut MessagePlan) {
        if let Some(known) = self.sync_state.get(there.uid) {
            let here = self.find(self.sync_state, there.uid, known);
            match here {
                Some(here) => self.compare(there, here, Some(&known.flags), known.duplicate, work),
                None if self.mode == DsyncMode::Mirror => work.to_copy.push(there.clone()),
                // The message was removed or moved locally.
                None if known.flags != there.flags => {
                    let known =
                        Some(SyncedMessage { flags: there.flags.clone(), duplicate: known.duplicate });
                    work.changes.push(MessageChange { uid: there.uid, known, act: LocalAction::Nothing });
                }
                None => {}
            }
        } else if let Some(here) = self.by_name.get(&self.sync_state.message(there.uid)).copied() {
            // An earlier run imported the message but stopped before it saved the sync state.
            self.compare(there, here, None, None, work);
        } else if let Some((here, before)) = self.find_equivalent(there) {
            self.compare(there, here, before, Some(here.entry), work);
        } else {
            work.to_copy.push(there.clone());
        }
    }

    /// Finds an equivalent local message that was not imported under this source UID, and its last synced
    /// flags.
    fn find_equivalent(&self, there: &SourceMessage) -> Option<(&'a MessageView, Option<&'a Flags>)> {
        let wanted = there.facts?;
        let by_number = || {
            let at =
                self.local.messages.binary_search_by_key(&there.uid, |message| message.uid.get()).ok()?;
            let same = self.local.messages.get(at)?;
            (self.local.same_numbers && date_and_size(same) == wanted).then_some((same, None))
        };
        let by_facts = || self.previous.get(&wanted).map(|(message, known)| (*message, Some(&known.flags)));
        by_number().or_else(by_facts)
    }

    fn compare(
        &mut self,
        there: &SourceMessage,
        here: &MessageView,
        before: Option<&Flags>,
        duplicate: Option<EntryId>,
        work: &mut MessagePlan,
    ) {
        self.found.insert(here.entry);
        let ours = Flags::of(here);
        let wanted = match self.mode {
            DsyncMode::Sync => Flags::merged(before, &there.flags, &ours),
            DsyncMode::Mirror => there.flags.clone(),
        };

        let known = SyncedMessage { flags: there.flags.clone(), duplicate };
        let is_known = self.sync_state.get(there.uid) == Some(&known);
        let act =
            if wanted == ours { LocalAction::Nothing } else { LocalAction::Flag(seen(here), ours, wanted) };
        if !is_known || act != LocalAction::Nothing {
            work.changes.push(MessageChange { uid: there.uid, known: Some(known), act });
        }
    }

    fn plan_removed(&mut self, uid: u32, known: &SyncedMessage, work: &mut MessagePlan) {
        let here = self.find(self.sync_state, uid, known);
        if let Some(here) = here {
            self.found.insert(here.entry);
        }

        let act = match here {
            Some(here) if self.mode == DsyncMode::Mirror || Flags::of(here) == known.flags => {
                LocalAction::Remove(seen(here))
            }
            Some(_) => {
                work.kept += 1;
                LocalAction::Nothing
            }
            None => LocalAction::Nothing,
        };
        work.changes.push(MessageChange { uid, known: None, act });
    }

    /// Plans the removal of local messages that match no source message.
    fn plan_local_only(&self, work: &mut MessagePlan) {
        for here in self.local.messages.iter().filter(|here| !self.found.contains(&here.entry)) {
            work.changes.push(MessageChange { uid: 0, known: None, act: LocalAction::Remove(seen(here)) });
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
    use crate::sync_state::SourceState;

    fn flags(text: &str) -> Flags {
        text.split_whitespace().map(|flag| Flag::parse(flag).unwrap()).collect()
    }

    fn empty_state(uid_validity: u32) -> SyncState {
        SourceState::read("x", BTreeMap::new()).new_mailbox(
            "INBOX",
            uid_validity,
            MailboxId::from_bytes([1; 16]),
        )
    }

    fn source_message(uid: u32, text: &str) -> SourceMessage {
        let facts = Some(DateAndSize { internal_date: i64::from(uid) * 60, size: 100 });
        SourceMessage { uid, flags: flags(text), facts }
    }

    fn local_message(uid: u32, entry: EntryId, date: i64, text: &str) -> MessageView {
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

    fn full_listing(messages: Vec<SourceMessage>) -> SourceListing {
        SourceListing { messages, missing: UnlistedMessages::AreGone }
    }

    /// Records the plan in `sync_state` and describes it, for example `bring 7, remove 3`.
    fn record_and_describe(work: &MessagePlan, sync_state: &mut SyncState) -> String {
        let mut text: Vec<String> =
            work.to_copy.iter().map(|message| format!("bring {}", message.uid)).collect();
        for message in &work.to_copy {
            sync_state
                .record(message.uid, Some(SyncedMessage { flags: message.flags.clone(), duplicate: None }));
        }
        for change in &work.changes {
            match &change.act {
                LocalAction::Nothing => {}
                LocalAction::Flag(_, _, after) => {
                    let names: Vec<_> = after.iter().map(|flag| flag.to_string()).collect();
                    text.push(format!("{} is {}", change.uid, names.join(" ")));
                }
                LocalAction::Remove(seen) => text.push(format!("remove {}", seen.modseq.0)),
            }
            if change.uid > 0 {
                sync_state.record(change.uid, change.known.clone());
            }
        }
        text.join(", ")
    }

    #[test]
    fn a_second_run_without_changes_has_nothing_to_do() {
        let mut sync_state = empty_state(1);
        let listing = full_listing(vec![source_message(1, "\\Seen"), source_message(3, "")]);
        let before = LocalMessages { messages: &[], same_numbers: true };
        let first = plan_messages(DsyncMode::Sync, &listing, &sync_state, None, before);
        assert_eq!(record_and_describe(&first, &mut sync_state), "bring 1, bring 3");
        let now_here = [
            local_message(1, sync_state.entry(1), 60, "\\Seen"),
            local_message(3, sync_state.entry(3), 180, ""),
        ];
        let after = LocalMessages { messages: &now_here, same_numbers: true };
        for mode in [DsyncMode::Sync, DsyncMode::Mirror] {
            assert_eq!(plan_messages(mode, &listing, &sync_state, None, after), MessagePlan::default());
        }
    }

    #[test]
    fn source_changes_are_applied_and_a_sync_keeps_local_changes() {
        let mut sync_state = empty_state(1);
        for (uid, had) in [(1, ""), (2, "\\Seen"), (3, ""), (4, ""), (5, ""), (6, "")] {
            sync_state.record(uid, Some(SyncedMessage { flags: flags(had), duplicate: None }));
        }
        let messages = [
            local_message(1, sync_state.entry(1), 60, ""),
            local_message(2, sync_state.entry(2), 120, "work"),
            local_message(3, sync_state.entry(3), 180, ""),
            local_message(4, sync_state.entry(4), 240, "\\Flagged"),
            local_message(9, EntryId::from_bytes([9; 16]), 5, ""),
        ];
        let now_here = LocalMessages { messages: &messages, same_numbers: false };
        // 3 and 4 were removed at the source, 5 locally, and 6 on both sides. 7 is new.
        let listing = full_listing(vec![
            source_message(1, "\\Answered"),
            source_message(2, "\\Seen \\Flagged"),
            source_message(5, "\\Seen"),
            source_message(7, ""),
        ]);
        let sync = plan_messages(DsyncMode::Sync, &listing, &sync_state, None, now_here);
        let mirror = plan_messages(DsyncMode::Mirror, &listing, &sync_state, None, now_here);
        assert_eq!(sync.kept, 1);
        assert_eq!(
            record_and_describe(&sync, &mut sync_state.clone()),
            "bring 7, 1 is \\Answered, 2 is \\Flagged work, remove 3"
        );
        assert_eq!(
            record_and_describe(&mirror, &mut sync_state),
            "bring 5, bring 7, 1 is \\Answered, 2 is \\Flagged \\Seen, remove 3, remove 4, remove 9"
        );
    }

    #[test]
    fn both_kinds_of_incremental_listing_give_the_same_plan() {
        let mut sync_state = empty_state(1);
        (1..=4).for_each(|uid| {
            sync_state.record(uid, Some(SyncedMessage { flags: Flags::default(), duplicate: None }))
        });
        let messages: Vec<_> = (1..=4).map(|uid| local_message(uid, sync_state.entry(uid), 0, "")).collect();
        let now_here = LocalMessages { messages: &messages, same_numbers: true };
        for missing in
            [UnlistedMessages::AreGoneIf(vec![2, 77]), UnlistedMessages::AreGoneBut(vec![1, 3, 4, 5])]
        {
            let listing =
                SourceListing { messages: vec![source_message(4, "\\Seen"), source_message(5, "")], missing };
            let work = plan_messages(DsyncMode::Sync, &listing, &sync_state, None, now_here);
            assert_eq!(record_and_describe(&work, &mut sync_state.clone()), "bring 5, 4 is \\Seen, remove 2");
        }
    }

    #[test]
    fn a_message_is_matched_by_uid_and_after_a_uidvalidity_change() {
        let copied = [
            local_message(1, EntryId::from_bytes([8; 16]), 60, "\\Seen"),
            local_message(2, EntryId::from_bytes([9; 16]), 7, ""),
        ];
        let now_here = LocalMessages { messages: &copied, same_numbers: true };
        let mut first = empty_state(1);
        let listing = full_listing(vec![source_message(1, ""), source_message(2, "")]);
        let found = plan_messages(DsyncMode::Sync, &listing, &first, None, now_here);
        assert_eq!(
            record_and_describe(&found, &mut first),
            "bring 2",
            "the other one only has the same number"
        );
        assert_eq!(first.get(1).unwrap().duplicate, Some(copied[0].entry));

        // The source lost its UIDVALIDITY and assigned new UIDs.
        let mut anew = empty_state(2);
        let listing = full_listing(vec![
            SourceMessage { uid: 11, ..source_message(1, "\\Flagged") },
            source_message(12, ""),
        ]);
        let found = plan_messages(DsyncMode::Sync, &listing, &anew, Some(&first), now_here);
        assert_eq!(record_and_describe(&found, &mut anew), "bring 12, 11 is \\Flagged \\Seen");
    }

    /// Changes two mailboxes at random and syncs them occasionally. Messages with no local change must match
    /// the source.
    #[test]
    fn a_sync_keeps_random_changes_from_both_sides() {
        let mut random = StdRng::seed_from_u64(testkit::seed(0));
        let names = ["", "\\Seen", "\\Seen work", "\\Flagged"];
        for _ in 0..200 {
            let mut sync_state = empty_state(1);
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
                            local_message(old.uid.get(), old.entry, old.internal_date, text)
                        });
                        touched.insert(old.entry, new.as_ref().map(Flags::of));
                        ours.extend(new);
                        ours.sort_by_key(|message| message.uid);
                    }
                    _ => {
                        let listed = theirs.iter().map(|(uid, flags)| SourceMessage {
                            flags: flags.clone(),
                            ..source_message(*uid, "")
                        });
                        let now_here = LocalMessages { messages: &ours.clone(), same_numbers: true };
                        let work = plan_messages(
                            DsyncMode::Sync,
                            &full_listing(listed.collect()),
                            &sync_state,
                            None,
                            now_here,
                        );
                        apply_plan(&work, &mut sync_state, &mut ours);
                        for (uid, flags) in &theirs {
                            let entry = sync_state.entry(*uid);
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

    fn apply_plan(work: &MessagePlan, sync_state: &mut SyncState, ours: &mut Vec<MessageView>) {
        for message in &work.to_copy {
            let names: Vec<_> = message.flags.iter().map(|flag| flag.to_string()).collect();
            ours.push(local_message(
                message.uid,
                sync_state.entry(message.uid),
                i64::from(message.uid) * 60,
                &names.join(" "),
            ));
        }
        for change in &work.changes {
            let Some(about) = change.target() else { continue };
            let at = ours.iter().position(|message| message.entry == about).unwrap();
            let old = ours.remove(at);
            if let LocalAction::Flag(_, _, after) = &change.act {
                let names: Vec<_> = after.iter().map(|flag| flag.to_string()).collect();
                ours.push(local_message(old.uid.get(), old.entry, old.internal_date, &names.join(" ")));
            }
        }
        ours.sort_by_key(|message| message.uid);
        record_and_describe(work, sync_state);
    }
}

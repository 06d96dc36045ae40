//! Builds the mailbox views of the next snapshot incrementally, as records are applied.
//!
//! Invariants:
//! - The views match [`AccountState`]. [`ViewBuilder::apply`] is called for every record, and [`ViewBuilder::load`]
//!   gives the same result from a full state.
//! - The cost of a record is proportional to what it touches. Code that changes a draft adds it to
//!   `unpublished`.
//! - A message's modseq is that of the last record that changed it at this site. It is not part of the
//!   replicated state, so the checkpoint stores it separately.

mod draft;
mod logging;
mod names;
mod paged;
mod publish;
mod renumbered;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use model::state::{DirtyEntries, Effects};
use model::{AccountId, AccountState, EntryId, Keyword, MailboxId, MailboxName, ModSeq, Uid, UidValidity};
use serde::{Deserialize, Serialize};

use crate::owner::replica::modseq_map::EntryUid;
use crate::owner::state::pending::{LateUid, PendingMessages};
use crate::owner::state::writeback_queue::{FileInMailbox, WritebackQueue};
use crate::snapshot::change_log::{ChangeLog, Effect};
use crate::snapshot::quota::{QuotaAmount, QuotaLimits};
use crate::snapshot::user_history::{UnchangedUsers, UserHistory};
use crate::snapshot::{MailboxView, Mailboxes, MessageView, Vanished};
use draft::{Draft, KeywordUses, count_keywords, uid_next};
use names::MailboxIndex;
pub(crate) use names::NamedMailbox;
pub(crate) use paged::SpilledViews;
use paged::VisibleIndex;
use publish::AuxiliaryData;
use renumbered::RenumberedEntries;

/// In accounts with fewer mailboxes, tests compare each incremental update with a full computation.
#[cfg(test)]
const CHECKED_MAILBOXES_MAX: usize = 50;

/// The mutable state from which snapshots are published.
pub(crate) struct ViewBuilder {
    account: AccountId,
    drafts: BTreeMap<MailboxId, Draft>,
    shown: VisibleIndex,
    /// Entries that are hidden because another message has their UID.
    displaced: BTreeSet<EntryId>,
    renumbered: RenumberedEntries,
    /// Entries that got a new modseq since the last checkpoint.
    touched: DirtyEntries,
    names: MailboxIndex,
    /// A listing of the store that agreed with the journal. LIST skips the comparison until the listing or a mailbox changes.
    pub(crate) checked_listing: Option<Arc<[store::format::FoundMailbox]>>,
    /// The mailboxes of the last snapshot.
    published: Mailboxes,
    /// Drafts that may differ from the last snapshot.
    unpublished: BTreeSet<MailboxId>,
    /// `None` until they are read from the state.
    subscriptions: Option<Arc<BTreeSet<MailboxName>>>,
    /// Metadata, scripts and access lists; `None` until they are read from the state.
    notes: Option<AuxiliaryData>,
    /// Mailboxes whose `notes` a record has changed. `None` stands for the account itself.
    stale_notes: BTreeSet<Option<MailboxId>>,
    users: Arc<dyn UserHistory>,
    /// The version of `users` that the access lists reflect.
    users_version: u64,
    /// Interned keyword sets.
    keyword_sets: HashSet<Arc<[Keyword]>>,
    used_bytes: u64,
    messages: u64,
    pub(crate) pending: PendingMessages,
    /// The estimated usage of the folders whose messages are [not read yet](crate::owner::migrate::on_demand).
    pub(crate) unadopted: BTreeMap<MailboxId, QuotaAmount>,
    /// Passed on to each snapshot.
    pub(crate) quota: Arc<QuotaLimits>,
    log: Option<Arc<ChangeLog>>,
}

/// The parts of a view that a checkpoint stores in addition to the state.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedView {
    highest_modseq: ModSeq,
    recent: u32,
    forgotten_to: ModSeq,
    vanished: Vec<(ModSeq, Uid)>,
    /// If a UID appears twice, the later pair wins.
    modseqs: Vec<(Uid, ModSeq)>,
}

impl SavedView {
    /// Uses the older view's modseqs for messages that this one omits.
    pub(crate) fn overlay(&mut self, mut older: Self) {
        older.modseqs.append(&mut self.modseqs);
        self.modseqs = older.modseqs;
    }
}

impl ViewBuilder {
    pub(crate) fn new(account: AccountId) -> Self {
        Self {
            account,
            drafts: BTreeMap::new(),
            shown: VisibleIndex::default(),
            displaced: BTreeSet::new(),
            renumbered: RenumberedEntries::new(),
            touched: DirtyEntries::default(),
            names: MailboxIndex::new(MailboxId::derive(account, None, "INBOX", 0)),
            checked_listing: None,
            published: Mailboxes::default(),
            unpublished: BTreeSet::new(),
            subscriptions: None,
            notes: None,
            stale_notes: BTreeSet::new(),
            users: Arc::new(UnchangedUsers),
            users_version: 0,
            keyword_sets: HashSet::new(),
            used_bytes: 0,
            messages: 0,
            pending: PendingMessages::default(),
            unadopted: BTreeMap::new(),
            quota: Arc::default(),
            log: None,
        }
    }

    /// Builds the views from a checkpoint. Takes the saved views, the entries whose body is pending and the
    /// announced UIDNEXT values.
    pub(crate) fn load(
        state: &AccountState,
        mut kept: BTreeMap<MailboxId, SavedView>,
        without_body: BTreeSet<EntryId>,
        reported: &BTreeMap<MailboxId, Uid>,
    ) -> Self {
        let mut builder = Self::new(state.account());
        builder.pending.without_body = without_body;

        let mut shown = Vec::with_capacity(state.entry_count());
        for (id, _) in state.mailboxes() {
            let reported = reported.get(&id).copied().unwrap_or(Uid::FIRST);
            builder.load_mailbox(state, (id, kept.remove(&id).unwrap_or_default()), reported, &mut shown);
        }

        builder.shown.extend(shown);
        builder.pending.returned.clear();
        builder
    }

    /// Builds the view of an empty mailbox again, after its messages were added to the state alone.
    pub(crate) fn fill_mailbox(&mut self, state: &AccountState, id: MailboxId, modseqs: Vec<(Uid, ModSeq)>) {
        let Some(draft) = self.drafts.get_mut(&id) else { return };
        draft.finish(state, &self.pending);

        let reported = draft.view.uid_next;
        let mut kept = draft.save(modseqs);
        kept.highest_modseq =
            kept.modseqs.iter().map(|(_, modseq)| *modseq).fold(kept.highest_modseq, ModSeq::max);

        let mut shown = Vec::with_capacity(kept.modseqs.len());
        let returned = std::mem::take(&mut self.pending.returned);
        self.load_mailbox(state, (id, kept), reported, &mut shown);
        self.pending.returned = returned;
        self.shown.extend(shown);
    }

    /// The UIDNEXT announced to clients for each mailbox.
    pub(crate) fn announced_uid_next(&self) -> BTreeMap<MailboxId, Uid> {
        self.drafts.iter().map(|(id, draft)| (*id, draft.view.uid_next)).collect()
    }

    /// Builds one mailbox's view, and adds its visible messages to `shown_as`.
    fn load_mailbox(
        &mut self,
        state: &AccountState,
        (id, kept): (MailboxId, SavedView),
        reported: Uid,
        shown_as: &mut Vec<(EntryId, (MailboxId, Uid))>,
    ) {
        let Some(uid_validity) = state.mailbox(id).and_then(|mailbox| mailbox.uid_validity()) else { return };
        let mut modseqs = kept.modseqs;
        modseqs.sort_by_key(|(uid, _)| *uid);

        let pending = &mut self.pending;
        let mut shown = |entry| {
            let shown = pending.classify(state, entry, false).map(|(_, uid)| uid).filter(|uid| {
                *uid < reported || !pending.must_wait(state, entry, (id, *uid), reported.get())
            });
            if shown.is_none() && !pending.without_body.contains(&entry) {
                pending.hidden.push((entry, id));
            }
            shown
        };
        let placed = state
            .entries_in(id)
            .filter_map(|(entry, placement)| Some((entry, shown(entry)?, placement.stamp)));
        let mut placed: Vec<_> = placed.collect();

        let mut last = None;
        placed.sort_unstable_by_key(|(entry, uid, _)| (*uid, *entry));
        for (entry, uid, _) in placed.extract_if(.., |(_, uid, _)| last.replace(*uid) == Some(*uid)) {
            self.pending.late.push(LateUid { entry, mailbox: id, uid });
            self.displaced.insert(entry);
        }

        let mut view = MailboxView::empty(id, uid_validity, kept.recent);
        let mut modseqs = modseqs.into_iter().peekable();
        view.highest_modseq = kept.highest_modseq;
        view.vanished = Vanished::new(kept.forgotten_to, kept.vanished);
        let mut keyword_uses = KeywordUses::new();
        let messages = placed.iter().filter_map(|&(entry, uid, stamp)| {
            let up_to = std::iter::from_fn(|| modseqs.next_if(|(kept, _)| *kept <= uid));
            let modseq =
                up_to.last().filter(|(kept, _)| *kept == uid).map_or(stamp.into(), |(_, modseq)| modseq);
            let message = self.message_view(state, entry, (id, uid), modseq)?;
            count_keywords(&mut keyword_uses, &message);
            Some(message)
        });
        view.fill(messages);

        self.used_bytes += view.size_bytes;
        self.messages += u64::from(view.len());
        shown_as.extend(placed.into_iter().map(|(entry, uid, _)| (entry, (id, uid))));
        view.uid_next =
            uid_next(state, &self.pending, (id, uid_validity), Some(reported)).max(view.after_last());
        self.add_draft(Draft { keyword_uses, ..Draft::of(view) });
    }

    fn add_draft(&mut self, draft: Draft) {
        self.unpublished.insert(draft.view.id);
        self.drafts.insert(draft.view.id, draft);
    }

    /// A draft that is about to be changed.
    fn edit(&mut self, mailbox: MailboxId) -> Option<&mut Draft> {
        self.unpublished.insert(mailbox);
        self.drafts.get_mut(&mailbox)
    }

    /// Rebuilds the views after the history before `modseq` was lost. Every message gets that modseq, and
    /// clients see every absent UID as vanished. No edits may be pending.
    pub(crate) fn with_history_reset(&self, state: &AccountState, modseq: ModSeq) -> Self {
        let renewed = |(id, kept): (MailboxId, SavedView)| {
            let modseqs = kept.modseqs.into_iter().map(|(uid, _)| (uid, modseq)).collect();
            let view = SavedView {
                highest_modseq: modseq,
                forgotten_to: modseq,
                recent: kept.recent,
                vanished: Vec::new(),
                modseqs,
            };
            (id, view)
        };

        let without_body = self.pending.without_body.clone();
        let kept = self.save().into_iter().map(renewed).collect();
        let mut renewed = Self::load(state, kept, without_body, &self.announced_uid_next());
        renewed.quota = Arc::clone(&self.quota);
        renewed.pending.lost = self.pending.lost.clone();
        renewed.restart_log(state, modseq);
        renewed
    }

    /// Marks the expunge history of all mailboxes as unknown up to `modseq`.
    pub(crate) fn forget_vanished(&mut self, modseq: ModSeq) {
        self.unpublished.extend(self.drafts.keys());
        for draft in self.drafts.values_mut() {
            Arc::make_mut(&mut draft.view).vanished.forgotten_to = modseq;
        }
    }

    /// Marks one mailbox as changed at `modseq`, and its expunge history as unknown up to then.
    pub(crate) fn forget_vanished_of(&mut self, mailbox: MailboxId, modseq: ModSeq) {
        if let Some(draft) = self.edit(mailbox) {
            draft.touched = draft.touched.max(modseq);
            Arc::make_mut(&mut draft.view).vanished.forgotten_to = draft.touched;
        }
    }

    /// The view data for a full checkpoint. No edits may be pending.
    pub(crate) fn save(&self) -> BTreeMap<MailboxId, SavedView> {
        let modseqs =
            |draft: &Draft| draft.view.flags_from(0).map(|marks| (marks.uid, marks.modseq)).collect();
        self.drafts.iter().map(|(id, draft)| (*id, draft.save(modseqs(draft)))).collect()
    }

    /// The view data for an incremental checkpoint that covers only `entries`.
    pub(crate) fn save_entries(&self, entries: &BTreeSet<EntryId>) -> BTreeMap<MailboxId, SavedView> {
        let mut kept: BTreeMap<_, _> =
            self.drafts.iter().map(|(id, draft)| (*id, draft.save(Vec::new()))).collect();
        for (mailbox, message) in entries.iter().filter_map(|entry| self.visible(*entry)) {
            kept.entry(mailbox).or_default().modseqs.push((message.uid, message.modseq));
        }
        kept
    }

    /// Messages that got a modseq since the last call, or since the views were loaded.
    pub(crate) fn take_touched(&mut self) -> DirtyEntries {
        std::mem::take(&mut self.touched)
    }
}

/// Applying records.
impl ViewBuilder {
    /// Updates the views with a record's effects, and queues the resulting file operations. `can_be_late` is
    /// true if messages may arrive out of UID order ([`PendingMessages`]).
    pub(crate) fn apply(
        &mut self,
        state: &AccountState,
        effects: &Effects,
        modseq: ModSeq,
        can_be_late: bool,
        writeback: &mut WritebackQueue,
    ) {
        self.names.invalidate(&effects.mailboxes);
        if !effects.mailboxes.is_empty() {
            writeback.rearrange = true;
            self.checked_listing = None;
        }

        let may_end_waiting = self.pending.touch(effects);
        for id in &effects.mailboxes {
            self.apply_mailbox(state, *id, modseq, writeback);
        }

        let mut shown_in = BTreeSet::new();
        for entry in &effects.entries {
            let was_hidden = self.log.is_some() && self.shown.get(*entry).is_none();
            let shown = self.apply_entry(state, *entry, modseq, can_be_late, writeback);
            if was_hidden && shown.is_none() && self.pending.force_modseq {
                self.log_hidden(state, *entry, modseq);
            }
            shown_in.extend(shown);
        }
        if may_end_waiting {
            let early: Vec<_> = self.pending.early.iter().copied().collect();
            for entry in early {
                shown_in.extend(self.apply_entry(state, entry, modseq, true, writeback));
            }
        }

        for mailbox in shown_in {
            if let Some(draft) = self.drafts.get_mut(&mailbox) {
                draft.exposed_next.0 = draft.exposed_next.1;
            }
        }
    }

    /// Updates one mailbox. If its UIDVALIDITY rose, clients treat it as a different mailbox, so its view is
    /// rebuilt.
    fn apply_mailbox(
        &mut self,
        state: &AccountState,
        id: MailboxId,
        modseq: ModSeq,
        writeback: &mut WritebackQueue,
    ) {
        let Some(uid_validity) = state.mailbox(id).and_then(|mailbox| mailbox.uid_validity()) else { return };
        let known = self.drafts.get(&id).map(|draft| draft.view.uid_validity);
        if known == Some(uid_validity) {
            self.touch(id, modseq);
            return;
        }

        let mut before = BTreeSet::new();
        if let Some(old) = self.drafts.remove(&id) {
            let view = old.finished(state, &self.pending);
            before = view.iter().map(|message| message.entry).collect();
            self.used_bytes -= view.size_bytes;
            self.messages -= u64::from(view.len());
            for message in view.iter() {
                self.shown.set(message.entry, None);
                self.log_message(id, &message, modseq, Effect::Removed);
                writeback.hide([(message.entry, FileInMailbox { mailbox: id, base: message.base.shared() })]);
            }
        }

        let mut view = MailboxView::empty(id, uid_validity, 0);
        view.vanished.forgotten_to = modseq;
        view.highest_modseq = modseq;
        self.add_draft(Draft::of(view));
        writeback.rewrite_list(id);

        // Changing views revives no message. One that an earlier record revived may still lack its body.
        let returned_earlier = std::mem::take(&mut self.pending.returned);
        let entries: Vec<_> = state.entries_in(id).map(|(entry, ..)| entry).collect();
        for entry in entries {
            // No client has seen the new view, so no UID can be late.
            self.apply_entry(state, entry, modseq, self.pending.orders_new_views, writeback);
        }
        self.pending.returned.retain(|entry| !before.contains(entry));
        self.pending.returned.extend(returned_earlier);

        if let Some(draft) = self.drafts.get_mut(&id) {
            draft.exposed_next.0 = draft.exposed_next.1;
        }
    }

    /// Updates one entry. Returns its mailbox if it was inserted or reinserted there.
    fn apply_entry(
        &mut self,
        state: &AccountState,
        entry: EntryId,
        modseq: ModSeq,
        can_be_late: bool,
        writeback: &mut WritebackQueue,
    ) -> Option<MailboxId> {
        let before = self.shown.get(entry);
        let shown_in = self.update_entry(state, entry, before, modseq, can_be_late, writeback);
        self.follow_renumbering(state, entry, before, modseq);
        shown_in
    }

    /// `before` is the place at which the entry is visible so far.
    fn update_entry(
        &mut self,
        state: &AccountState,
        entry: EntryId,
        before: Option<(MailboxId, Uid)>,
        modseq: ModSeq,
        can_be_late: bool,
        writeback: &mut WritebackQueue,
    ) -> Option<MailboxId> {
        self.displaced.remove(&entry);
        let old = before.and_then(|(mailbox, uid)| self.message(mailbox, uid));
        let after = self.pending.classify(state, entry, before.is_some());
        let after = self.unless_waiting(state, entry, [before, after], can_be_late);
        if self.pending.force_modseq {
            self.mark_others_vanished(state, entry, [before, after], modseq);
        }

        let new = after.and_then(|place| self.message_view(state, entry, place, modseq));
        if let (Some(old), Some(new)) = (&old, &new)
            && before == after
        {
            if old.flags != new.flags || old.keywords != new.keywords {
                writeback.flags_changed(entry, old, modseq);
            } else if old.base == new.base && old.uidl == new.uidl && !self.pending.force_modseq {
                self.update_silently(before?.0, old, new);
                return None;
            }
        }

        if before.is_none() && after.is_none() && !self.pending.without_body.contains(&entry) {
            writeback.hide_new(state, entry);
        }
        let is_listed_alike =
            |(old, new): (&MessageView, &MessageView)| old.base == new.base && old.uidl == new.uidl;
        if before != after || !old.as_ref().zip(new.as_ref()).is_some_and(is_listed_alike) {
            if let Some((mailbox, _)) = before {
                writeback.rewrite_list(mailbox);
            }
            if let Some((mailbox, uid)) = after {
                writeback.extend_list(mailbox, uid);
            }
        }
        writeback.entry_changed(state, entry, before.map(|(mailbox, _)| mailbox).zip(old.as_ref()), after);

        if let (Some((mailbox, uid)), Some(old)) = (before, old) {
            self.remove(mailbox, uid, &old, modseq, before != after);
            if before != after || new.is_none() {
                self.shown.set(entry, None);
            }
        }

        let (mailbox, uid) = after?;
        let new = new?;
        let is_taken = before != after && self.message(mailbox, uid).is_some_and(|held| held.entry != entry);
        if is_taken || can_be_late && before != after && self.drafts.get(&mailbox)?.exposed_next.0 > uid.get()
        {
            self.pending.late.push(LateUid { entry, mailbox, uid });
        }
        if is_taken {
            self.displaced.insert(entry);
            return None;
        }

        self.insert(mailbox, new, modseq);
        Some(mailbox)
    }

    /// Updates a message without a new modseq, so clients are not notified. A message that was recovered
    /// after a loss, or imported at two sites, takes the dates and id of its earliest append.
    fn update_silently(&mut self, mailbox: MailboxId, old: &MessageView, new: &MessageView) {
        let new = MessageView { modseq: old.modseq, ..new.clone() };
        if let Some(draft) = self.drafts.get_mut(&mailbox)
            && new != *old
        {
            self.unpublished.insert(mailbox);
            self.used_bytes = self.used_bytes - old.wire_size + new.wire_size;
            draft.edits.insert(new.uid, Some(new));
        }
    }

    /// Returns `after`, unless the entry must wait for messages with lower UIDs ([`PendingMessages`]).
    fn unless_waiting(
        &mut self,
        state: &AccountState,
        entry: EntryId,
        [before, after]: [Option<(MailboxId, Uid)>; 2],
        can_be_late: bool,
    ) -> Option<(MailboxId, Uid)> {
        let was_early = self.pending.early.remove(&entry);
        let place = after?;
        if before == after || !(can_be_late || was_early) {
            return after;
        }
        let exposed_next = self.drafts.get(&place.0).map_or(1, |draft| draft.exposed_next.0);
        (!self.pending.must_wait(state, entry, place, exposed_next)).then_some(place)
    }

    fn remove(&mut self, mailbox: MailboxId, uid: Uid, old: &MessageView, modseq: ModSeq, vanishes: bool) {
        self.used_bytes -= old.wire_size;
        self.messages -= 1;
        self.log_message(mailbox, old, modseq, Effect::Removed);
        if let Some(draft) = self.edit(mailbox) {
            draft.edits.insert(uid, None);
            draft.touched = draft.touched.max(modseq);
            if vanishes {
                draft.vanished.push((modseq, uid));
            }
        }
    }

    fn insert(&mut self, mailbox: MailboxId, new: MessageView, modseq: ModSeq) {
        self.log_message(mailbox, &new, modseq, Effect::Added);

        // A UID is valid only under a UIDVALIDITY from a mailbox claim, and that claim created the draft.
        let Some(draft) = self.drafts.get_mut(&mailbox) else { return };
        self.unpublished.insert(mailbox);
        self.used_bytes += new.wire_size;
        self.messages += 1;
        self.shown.set(new.entry, Some((mailbox, new.uid)));
        self.touched.mark(new.entry, self.shown.len());
        draft.touched = draft.touched.max(modseq);
        draft.exposed_next.1 = draft.exposed_next.1.max(new.uid.get().saturating_add(1));
        draft.edits.insert(new.uid, Some(new));
    }

    pub(crate) fn touch(&mut self, mailbox: MailboxId, modseq: ModSeq) {
        if let Some(draft) = self.edit(mailbox) {
            draft.touched = draft.touched.max(modseq);
        }
    }

    /// Gives the visible ones of these messages a new modseq.
    pub(crate) fn raise_modseqs(
        &mut self,
        mailbox: MailboxId,
        uid_validity: UidValidity,
        uids: &[Uid],
        modseq: ModSeq,
    ) {
        if self.drafts.get(&mailbox).is_none_or(|draft| draft.view.uid_validity != uid_validity) {
            return;
        }
        for uid in uids {
            if let Some(old) = self.message(mailbox, *uid) {
                self.remove(mailbox, *uid, &old, modseq, false);
                self.insert(mailbox, MessageView { modseq: modseq.max(old.modseq), ..old }, modseq);
            }
        }
    }

    /// Records the UID as vanished, unless the message is visible under it. Clients of a peer site may have
    /// seen that UID.
    pub(crate) fn mark_vanished(&mut self, (entry, mailbox, uid): EntryUid, modseq: ModSeq) {
        let (uid_validity, uid) = uid;
        if let Some(draft) = self.drafts.get_mut(&mailbox)
            && draft.view.uid_validity == uid_validity
            && self.shown.get(entry) != Some((mailbox, uid))
        {
            self.unpublished.insert(mailbox);
            draft.vanished.push((modseq, uid));
        }
    }

    /// Records all UIDs of a message as vanished, except those under which it is or was just visible.
    fn mark_others_vanished(
        &mut self,
        state: &AccountState,
        entry: EntryId,
        shown: [Option<(MailboxId, Uid)>; 2],
        modseq: ModSeq,
    ) {
        for (mailbox, uid) in state.uids_of(entry) {
            if !shown.contains(&Some((mailbox, uid.1))) {
                self.mark_vanished((entry, mailbox, uid), modseq);
            }
        }
    }

    fn message_view(
        &mut self,
        state: &AccountState,
        entry: EntryId,
        (mailbox, uid): (MailboxId, Uid),
        modseq: ModSeq,
    ) -> Option<MessageView> {
        let known = state.entry(entry)?;
        let header = known.header();
        let moved = known.moved_into(mailbox).and_then(|stamp| i64::try_from(stamp.unix_ms() / 1000).ok());
        Some(MessageView {
            flags: known.system_flags(),
            keywords: self.keyword_set(state.keywords_of(&known)),
            save_date: moved.unwrap_or(header.save_date),
            ..MessageView::from_header(entry, header, uid, modseq)
        })
    }

    fn keyword_set(&mut self, keywords: Vec<Keyword>) -> Option<Arc<[Keyword]>> {
        if keywords.is_empty() {
            return None;
        }
        if let Some(known) = self.keyword_sets.get(keywords.as_slice()) {
            return Some(Arc::clone(known));
        }
        let set: Arc<[Keyword]> = keywords.into();
        self.keyword_sets.insert(Arc::clone(&set));
        Some(set)
    }
}

/// Lookups that include pending edits.
impl ViewBuilder {
    pub(crate) fn message(&self, mailbox: MailboxId, uid: Uid) -> Option<MessageView> {
        let draft = self.drafts.get(&mailbox)?;
        match draft.edits.get(&uid) {
            Some(edit) => edit.clone(),
            None => draft.view.messages.by_uid(uid),
        }
    }

    /// The mailbox and view of an entry, if it is visible.
    pub(crate) fn visible(&self, entry: EntryId) -> Option<(MailboxId, MessageView)> {
        let (mailbox, uid) = self.shown.get(entry)?;
        Some((mailbox, self.message(mailbox, uid)?))
    }

    /// The mailbox's view, with all pending edits applied.
    pub(crate) fn view(&mut self, state: &AccountState, mailbox: MailboxId) -> Option<Arc<MailboxView>> {
        let draft = self.drafts.get_mut(&mailbox)?;
        draft.finish(state, &self.pending);
        Some(Arc::clone(&draft.view))
    }

    pub(crate) fn names(&mut self, state: &AccountState) -> &MailboxIndex {
        self.names.update(state);
        &self.names
    }

    /// Looks a name up, under any equivalent spelling.
    pub(crate) fn named(&mut self, state: &AccountState, name: &MailboxName) -> Option<NamedMailbox> {
        let names = self.names(state);
        names.get(&names.spelling(name))
    }

    /// The name of a mailbox that exists.
    pub(crate) fn name_of(&mut self, state: &AccountState, id: MailboxId) -> Option<MailboxName> {
        self.names(state).name_of(id).cloned()
    }

    /// The mailboxes that may have been created, renamed or deleted since the last call, with the names that they have now.
    pub(crate) fn take_moved(&mut self, state: &AccountState) -> Vec<(MailboxId, Option<MailboxName>)> {
        self.names.update(state);
        let moved = std::mem::take(&mut self.names.moved);
        moved.into_iter().map(|id| (id, self.names.name_of(id).cloned())).collect()
    }

    /// All mailbox views, without their pending edits.
    pub(crate) fn views(&self) -> impl Iterator<Item = (MailboxId, &Arc<MailboxView>)> {
        self.drafts.iter().map(|(id, draft)| (*id, &draft.view))
    }

    /// A bound above every UID that clients have seen in the mailbox, or will see once the pending edits are
    /// published.
    pub(crate) fn exposed_next(&self, mailbox: MailboxId) -> u32 {
        self.drafts.get(&mailbox).map_or(1, |draft| draft.exposed_next.1)
    }

    /// The highest UID reported to any session as `\Recent`.
    pub(crate) fn recent(&self, mailbox: MailboxId) -> u32 {
        self.drafts.get(&mailbox).map_or(0, |draft| draft.view.recent.load(Ordering::Acquire))
    }

    /// The highest UID reported as `\Recent` in each mailbox.
    pub(crate) fn recents(&self) -> BTreeMap<MailboxId, u32> {
        self.drafts.iter().map(|(id, draft)| (*id, draft.view.recent.load(Ordering::Acquire))).collect()
    }

    /// Marks messages up to `uid` as no longer recent. Returns whether the mark rose.
    pub(crate) fn raise_recent(&self, mailbox: MailboxId, uid: u32) -> bool {
        let known = self.drafts.get(&mailbox).map(|draft| draft.view.recent.fetch_max(uid, Ordering::AcqRel));
        known.is_some_and(|known| known < uid)
    }

    /// Total usage, including messages that wait for a UID or for their adoption.
    pub(crate) fn used(&self) -> QuotaAmount {
        let shown = QuotaAmount { bytes: self.used_bytes, messages: self.messages };
        self.unadopted.values().copied().fold(shown.plus(self.pending.without_uid.total()), QuotaAmount::plus)
    }

    /// One mailbox's part of [`Self::used`].
    pub(crate) fn used_in(&mut self, state: &AccountState, mailbox: MailboxId) -> QuotaAmount {
        let shown = self.view(state, mailbox);
        let shown = shown.map(|view| QuotaAmount { bytes: view.size_bytes, messages: u64::from(view.len()) });
        let unadopted = self.unadopted.get(&mailbox).copied().unwrap_or_default();
        shown.unwrap_or_default().plus(self.pending.without_uid.in_mailbox(mailbox)).plus(unadopted)
    }
}

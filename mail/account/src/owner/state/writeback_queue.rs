//! Queue of file operations that follow a commit: moving message files into a mailbox (placing) or out of it
//! (retiring), renaming them to show new flags, and rewriting `dovecot-uidlist`.
//!
//! The journal is authoritative, so this work can be deferred. After a crash, replay rebuilds the queue.
//!
//! Invariants:
//! - No operation runs before its record is witnessed (L-OB1).
//! - A power failure can undo a rename. The mailbox stays in `unsynced` until its directories are synced,
//!   which happens before every checkpoint. All of a previous owner's renames since its last checkpoint are
//!   treated as unsynced.
//! - The data that distinguishes an undone rename from an external change is kept, also in checkpoints, for
//!   as long as it can be needed. Earlier flags are kept until the new name is durable. Removed files
//!   (`departed`) are kept until every mailbox has been scanned and synced.
//! - If a file name may show outdated flags, those flags are recorded here, so they are never mistaken for an
//!   external change (L-OB1).

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use model::{AccountState, EntryId, Epoch, Keyword, MailboxId, ModSeq, Stamp, SystemFlags, Uid};
use serde::{Deserialize, Serialize};
use store::format::adopted::is_reference;

use crate::snapshot::MessageView;

/// Maximum earlier flag states remembered for one message. The oldest is dropped first.
const FLAG_HISTORY_MAX: usize = 32;
/// Maximum removed files remembered whose names other programs chose.
const RETIRED_MAX: usize = 10_000;

/// Flags as a file name shows them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FlagState {
    pub(crate) system: SystemFlags,
    pub(crate) keywords: Vec<Keyword>,
}

impl FlagState {
    pub(crate) fn of(message: &MessageView) -> Self {
        let keywords = message.keywords.as_ref().map_or_else(Vec::new, |keywords| keywords.to_vec());
        Self { system: message.flags, keywords }
    }

    /// Whether a file name that shows `self` is consistent with `flags`. Some keywords have no Maildir
    /// letter.
    pub(crate) fn may_show(&self, flags: &Self) -> bool {
        self.system == flags.system && self.keywords.iter().all(|keyword| flags.keywords.contains(keyword))
    }

    fn differences(&self, other: &Self) -> usize {
        let lacks = |one: &Self, other: &Self| {
            one.system.iter().filter(|flag| !other.system.contains(*flag)).count()
                + one.keywords.iter().filter(|keyword| !other.keywords.contains(keyword)).count()
        };
        lacks(self, other) + lacks(other, self)
    }
}

/// A message whose file name may show outdated flags.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct OutdatedName {
    /// Earlier flag states, each with the epoch in which it was replaced.
    pub(crate) former: Vec<(Epoch, FlagState)>,
    /// True if the file still has to be renamed.
    pub(crate) unwritten: bool,
    /// Time of the last change, from its stamp.
    pub(crate) changed_unix_us: u64,
}

/// A pending move of a body into its mailbox.
#[derive(Clone, Debug)]
pub(crate) struct PendingPlacement {
    pub(crate) mailbox: MailboxId,
    pub(crate) base: Arc<str>,
    /// Earlier mailboxes that may still hold the file, oldest first. A power failure may have undone any of
    /// the moves.
    pub(crate) from: Vec<MailboxId>,
    /// Attempts that did not find the file.
    pub(crate) attempts: u8,
}

impl PendingPlacement {
    /// The possible locations of the file if this move is cancelled.
    pub(crate) fn source_files(&self) -> impl Iterator<Item = FileInMailbox> {
        self.from.iter().map(|mailbox| FileInMailbox { mailbox: *mailbox, base: Arc::clone(&self.base) })
    }
}

/// The location of the file of a removed or hidden message.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct FileInMailbox {
    pub(crate) mailbox: MailboxId,
    pub(crate) base: Arc<str>,
}

/// Where a `dovecot-uidlist` ended when it was last written.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ListEnd {
    pub(crate) length: u64,
    pub(crate) uid_next: Uid,
}

pub(crate) struct WritebackQueue {
    /// The epoch under which flag changes are recorded.
    pub(crate) epoch: Epoch,
    /// True if all directories must be checked against the mailbox tree.
    pub(crate) reconcile_all: bool,
    /// True if records changed mailboxes whose directories must be updated.
    pub(crate) rearrange: bool,
    pub(crate) place: BTreeMap<EntryId, PendingPlacement>,
    pub(crate) retire: Vec<FileInMailbox>,
    /// The entries whose files may be queued to be retired.
    left: HashSet<EntryId>,
    /// File locations of messages that are in a mailbox but hidden, such as duplicate deliveries and messages
    /// that wait for a UID.
    hidden: BTreeMap<EntryId, FileInMailbox>,
    /// Files that previous owners retired or were about to retire. A crash may have restored them. Any other
    /// file that appears under an old name is an external change.
    pub(crate) departed: BTreeSet<FileInMailbox>,
    /// When `departed` was last extended.
    pub(crate) departed_unix_us: u64,
    /// Mailboxes scanned since the account was opened.
    pub(crate) scanned: BTreeSet<MailboxId>,
    /// No stale owner can still write flags that were replaced before this epoch (L-OB1).
    pub(crate) oldest: Epoch,
    behind: BTreeMap<EntryId, OutdatedName>,
    /// Entries whose file must be renamed, ordered by the time of their last change.
    unwritten: BTreeSet<(u64, EntryId)>,
    /// True if the queue that the next owner would load has renames to do.
    pub(crate) has_saved_renames: bool,
    /// Mailboxes whose `dovecot-uidlist` is out of date.
    pub(crate) lists: BTreeSet<MailboxId>,
    /// The UID lists that lack at most new lines at their end.
    pub(crate) list_ends: BTreeMap<MailboxId, ListEnd>,
    pub(crate) subscriptions: bool,
    /// Mailboxes with renames that are not yet durable.
    pub(crate) unsynced: BTreeSet<MailboxId>,
}

/// The part of the queue that a checkpoint stores.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct SavedWriteback {
    behind: BTreeMap<EntryId, OutdatedName>,
    lists: BTreeSet<MailboxId>,
    subscriptions: bool,
    departed: Vec<FileInMailbox>,
}

impl Default for WritebackQueue {
    fn default() -> Self {
        Self {
            epoch: Epoch::from_u64(0),
            reconcile_all: false,
            rearrange: false,
            place: BTreeMap::new(),
            retire: Vec::new(),
            left: HashSet::new(),
            hidden: BTreeMap::new(),
            departed: BTreeSet::new(),
            departed_unix_us: 0,
            scanned: BTreeSet::new(),
            oldest: Epoch::from_u64(0),
            behind: BTreeMap::new(),
            unwritten: BTreeSet::new(),
            has_saved_renames: false,
            lists: BTreeSet::new(),
            list_ends: BTreeMap::new(),
            subscriptions: false,
            unsynced: BTreeSet::new(),
        }
    }
}

impl WritebackQueue {
    pub(crate) fn load(saved: SavedWriteback) -> Self {
        let SavedWriteback { behind, lists, subscriptions, departed } = saved;
        let unwritten = behind.iter().filter(|(_, behind)| behind.unwritten);
        let unwritten: BTreeSet<_> =
            unwritten.map(|(entry, behind)| (behind.changed_unix_us, *entry)).collect();
        let has_saved_renames = !unwritten.is_empty();
        let departed = departed.into_iter().collect();
        Self { behind, unwritten, has_saved_renames, lists, subscriptions, departed, ..Self::default() }
    }

    /// Replaces the queue that replay built with the one saved at a clean close. The rest of the work is
    /// already done.
    pub(crate) fn reset_to(&mut self, saved: SavedWriteback) {
        let hidden = std::mem::take(&mut self.hidden);
        *self = Self { epoch: self.epoch, hidden, ..Self::load(saved) };
    }

    /// Queues a rewrite of the mailbox's UID list.
    pub(crate) fn rewrite_list(&mut self, mailbox: MailboxId) {
        self.lists.insert(mailbox);
        self.list_ends.remove(&mailbox);
    }

    /// Queues a new line for the mailbox's UID list.
    pub(crate) fn extend_list(&mut self, mailbox: MailboxId, uid: Uid) {
        self.lists.insert(mailbox);
        if self.list_ends.get(&mailbox).is_some_and(|end| uid < end.uid_next) {
            self.list_ends.remove(&mailbox);
        }
    }

    pub(crate) fn save(&self) -> SavedWriteback {
        let lists = self.lists.clone();
        let subscriptions = self.subscriptions;
        let departed = self.departed.iter().cloned().collect();
        SavedWriteback { behind: self.behind.clone(), lists, subscriptions, departed }
    }

    /// Call it when the result of [`Self::save`] is on the volume.
    pub(crate) fn note_saved(&mut self) {
        self.has_saved_renames = !self.unwritten.is_empty();
    }

    /// Queues a rename after a flag change. `old` is the message before the change.
    pub(crate) fn flags_changed(&mut self, entry: EntryId, old: &MessageView, modseq: ModSeq) {
        if is_reference(&old.base) {
            return;
        }
        self.note_outdated_name(entry, FlagState::of(old), modseq);
    }

    /// Queues a rename of a file that may still show the flags `left`.
    pub(crate) fn note_outdated_name(&mut self, entry: EntryId, left: FlagState, modseq: ModSeq) {
        self.queue_rename(entry);
        let Some(behind) = self.behind.get_mut(&entry) else { return };
        let changed_unix_us = Stamp::from_u64(modseq.0).unix_ms() * 1000;
        self.unwritten.remove(&(behind.changed_unix_us, entry));
        self.unwritten.insert((changed_unix_us, entry));
        behind.changed_unix_us = changed_unix_us;
        behind.former.retain(|(_, previous)| *previous != left);
        behind.former.push((self.epoch, left));
        if behind.former.len() > FLAG_HISTORY_MAX {
            behind.former.remove(0);
        }
    }

    /// Queues the file operations for a message that appeared, moved, got a new UID or was removed.
    pub(crate) fn entry_changed(
        &mut self,
        state: &AccountState,
        entry: EntryId,
        before: Option<(MailboxId, &MessageView)>,
        after: Option<(MailboxId, Uid)>,
    ) {
        match (before, after) {
            (Some((from, _)), Some((to, _))) if from == to => {}
            (before, Some((mailbox, _))) => {
                let Some(known) = state.entry(entry) else { return };
                // If an earlier move is still pending, the file is in one of its source mailboxes or their
                // staging areas.
                let mut from = self.place.remove(&entry).map_or_else(Vec::new, |placing| placing.from);
                let lay =
                    self.hidden.remove(&entry).map(|hidden| hidden.mailbox).filter(|lay| *lay != mailbox);
                let came_from = before.map(|(from, _)| from).into_iter().chain(lay);
                for came_from in came_from {
                    if !from.contains(&came_from) {
                        from.push(came_from);
                    }
                }

                let base = Arc::clone(&known.header().base);
                // The message was removed and revived before write-back ran, so its file has not moved.
                if self.left.remove(&entry) {
                    for left in self.retire.extract_if(.., |left| left.base == base) {
                        if !from.contains(&left.mailbox) {
                            from.push(left.mailbox);
                        }
                    }
                }
                self.place.insert(entry, PendingPlacement { mailbox, base, from, attempts: 0 });
            }
            (Some((from, old)), None) => {
                self.hidden.insert(entry, FileInMailbox { mailbox: from, base: old.base.shared() });
                self.hidden_changed(state, entry);
            }
            (None, None) => self.hidden_changed(state, entry),
        }
    }

    /// Moves or retires the file of a hidden message that was moved or removed. This cannot wait, because the
    /// file's location would be unknown later.
    fn hidden_changed(&mut self, state: &AccountState, entry: EntryId) {
        let Some(location) = self.hidden.get(&entry).cloned() else { return };
        match state.place_of(entry) {
            None => {
                self.hidden.remove(&entry);
                self.queue_retire(entry, location);
            }
            Some(to) if to.mailbox != location.mailbox => {
                let mut from = self.place.remove(&entry).map_or_else(Vec::new, |placing| placing.from);
                if !from.contains(&location.mailbox) {
                    from.push(location.mailbox);
                }

                let mailbox = to.mailbox;
                let base = Arc::clone(&location.base);
                self.place.insert(entry, PendingPlacement { mailbox, base, from, attempts: 0 });
                self.hidden.insert(entry, FileInMailbox { mailbox, ..location });
            }
            // A duplicate delivery is only hidden, and its file stays (V7).
            Some(_) => {}
        }
    }

    /// Records the file locations of hidden messages.
    pub(crate) fn hide(&mut self, hidden: impl IntoIterator<Item = (EntryId, FileInMailbox)>) {
        self.hidden.extend(hidden);
    }

    /// Records the file location of a new message that is not visible yet.
    pub(crate) fn hide_new(&mut self, state: &AccountState, entry: EntryId) {
        if let (Some(placement), Some(known)) = (state.place_of(entry), state.entry(entry)) {
            let mailbox = placement.mailbox;
            let base = Arc::clone(&known.header().base);
            self.hidden.entry(entry).or_insert(FileInMailbox { mailbox, base });
        }
    }

    /// Queues the file of a message that is no longer in any mailbox to be retired.
    pub(crate) fn queue_retire(&mut self, entry: EntryId, location: FileInMailbox) {
        if let Some(behind) = self.behind.remove(&entry) {
            self.unwritten.remove(&(behind.changed_unix_us, entry));
        }
        // If a move is pending, the file is still in a source mailbox.
        if let Some(placing) = self.place.remove(&entry) {
            self.retire.extend(placing.source_files().filter(|left| left.mailbox != location.mailbox));
        }
        self.retire.push(location);
        self.left.insert(entry);
    }

    /// Queues the placement of a replacement body for a message that has not moved.
    pub(crate) fn place_again(&mut self, entry: EntryId, mailbox: MailboxId, base: &Arc<str>) {
        let placing = PendingPlacement { mailbox, base: Arc::clone(base), from: Vec::new(), attempts: 0 };
        let before = self.place.insert(entry, placing);
        if let (Some(before), Some(placing)) = (before, self.place.get_mut(&entry)) {
            placing.from = before.from;
        }
    }

    /// Whether the journal held these flags for the message earlier, so that a file name showing them is
    /// merely outdated.
    pub(crate) fn had_flags(&self, entry: EntryId, seen: &FlagState) -> bool {
        self.behind
            .get(&entry)
            .is_some_and(|behind| behind.former.iter().any(|(_, previous)| seen.may_show(previous)))
    }

    /// Guesses which flags the file name showed before another program changed it to `seen`. Returns the
    /// closest earlier state, or `None` if the current flags, `have`, are closer.
    pub(crate) fn changed_from(
        &self,
        entry: EntryId,
        seen: &FlagState,
        have: &FlagState,
    ) -> Option<FlagState> {
        let former = self.behind.get(&entry)?.former.iter().map(|(_, former)| former);
        let likest = former.min_by_key(|former| former.differences(seen))?;
        (likest.differences(seen) <= have.differences(seen)).then(|| likest.clone())
    }

    /// Takes the first files that are queued to be retired.
    pub(crate) fn take_retiring(&mut self, count: usize) -> Vec<FileInMailbox> {
        if count < self.retire.len() {
            return self.retire.drain(..count).collect();
        }

        self.left = HashSet::new();
        std::mem::take(&mut self.retire)
    }

    /// Queues a rename of the message's file.
    pub(crate) fn queue_rename(&mut self, entry: EntryId) {
        let new = OutdatedName { former: Vec::new(), unwritten: true, changed_unix_us: 0 };
        let behind = self.behind.entry(entry).or_insert(new);
        behind.unwritten = true;
        self.unwritten.insert((behind.changed_unix_us, entry));
    }

    /// The change time of the oldest queued rename.
    pub(crate) fn oldest_rename(&self) -> Option<u64> {
        self.unwritten.first().map(|(changed_unix_us, _)| *changed_unix_us)
    }

    /// The queued renames for changes up to the given time, oldest first.
    pub(crate) fn renames_due(&self, until_unix_us: u64) -> impl Iterator<Item = EntryId> {
        let due =
            self.unwritten.iter().take_while(move |(changed_unix_us, _)| *changed_unix_us <= until_unix_us);
        due.map(|(_, entry)| *entry)
    }

    pub(crate) fn rename_done(&mut self, entry: EntryId) {
        if let Some(behind) = self.behind.get_mut(&entry) {
            behind.unwritten = false;
            self.unwritten.remove(&(behind.changed_unix_us, entry));
        }
    }

    /// Prepares the replayed queue for a new owner. Files that the previous owner retired are checked when
    /// their mailbox is scanned, because retiring each again would cost a listing. Returns whether that owner
    /// may have left unsynced renames.
    pub(crate) fn resume(&mut self, oldest: Epoch, now_unix_us: u64) -> bool {
        self.oldest = oldest;
        self.departed_unix_us = now_unix_us;
        let retiring = self.take_retiring(usize::MAX);
        self.departed.extend(retiring);
        !(self.departed.is_empty() && self.behind.is_empty() && self.place.is_empty())
    }

    /// After opening, cancels moves into deleted mailboxes. The files may still be in their source mailboxes.
    pub(crate) fn cancel_placements(&mut self, wanted: &BTreeSet<MailboxId>) {
        self.place.retain(|_, placing| {
            let is_wanted = wanted.contains(&placing.mailbox);
            if !is_wanted {
                self.departed.extend(placing.source_files());
            }
            is_wanted
        });
    }

    /// Whether an unknown file is a retired one that a crash restored.
    ///
    /// Such a file is in its last mailbox or, if Roost named it (`own`), in any earlier one. A file that
    /// appears after the mailbox's first scan cannot result from the crash. On a shared volume, however, a
    /// stale owner can put it anywhere at any time.
    pub(crate) fn was_retired(&self, mailbox: MailboxId, base: &str, own: bool, shared: bool) -> bool {
        let is_it = |gone: &FileInMailbox| &*gone.base == base && (own || shared || gone.mailbox == mailbox);
        (shared || !self.scanned.contains(&mailbox)) && self.departed.iter().any(is_it)
    }

    /// Remembers a retired file that another program named, for as long as a stale owner could move it back.
    pub(crate) fn note_retired(&mut self, departed: FileInMailbox, now_unix_us: u64) {
        if self.departed.len() < RETIRED_MAX {
            self.departed_unix_us = now_unix_us;
            self.departed.insert(departed);
        }
    }

    /// Drops earlier flag states once all renames are durable. Only a stale owner can then restore an old
    /// name (L-OB1), so states are kept if they changed after `late_unix_us` or in a recent epoch. Pass
    /// `None` on a private volume, which has no stale owners.
    pub(crate) fn names_are_durable(&mut self, late_unix_us: Option<u64>) {
        let oldest = self.oldest;
        self.behind.retain(|_, behind| {
            let is_recent = late_unix_us.is_some_and(|late| behind.changed_unix_us >= late);
            let can_come_back = |epoch: Epoch| is_recent || (late_unix_us.is_some() && epoch >= oldest);
            behind.former.retain(|(epoch, _)| behind.unwritten || can_come_back(*epoch));
            behind.unwritten || !behind.former.is_empty()
        });
    }

    /// Whether all file moves and directory changes are done. Checkpoints do not store those.
    pub(crate) fn is_placed(&self) -> bool {
        !self.has_file_moves() && !self.reconcile_all && !self.rearrange
    }

    pub(crate) fn has_file_moves(&self) -> bool {
        !self.place.is_empty() || !self.retire.is_empty()
    }
}

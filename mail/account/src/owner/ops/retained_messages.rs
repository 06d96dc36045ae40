//! Retains expunged messages so that an operator can restore them (R-GC2).
//!
//! Invariants:
//! - For [`Limits::hold_expunged`](crate::owner::setup::Limits::hold_expunged) after an expunge at any site, the
//!   message stays in the state without a mailbox, and the store keeps its body. It is invisible to clients
//!   and uses no quota.
//! - The messages of a mass removal (`mass_removal`) stay likewise for `Limits::hold`.
//! - If the volume is full, the owner releases retained messages at its next check.
//! - A legal hold or retention period ([`super::retention`]) overrides both limits. So does the protection of
//!   messages whose files vanished at another site (`recovery::inferred_removals`).
//! - A restored message is a copy with a new UID. Clients have seen the old UID expunged (I8), and peer sites
//!   may have dropped the entry.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use model::op::EntryHeader;
use model::removals::is_burst;
use model::state::Mailbox;
use model::{EntryId, Flag, MailboxId, MailboxName, MessageId, SpecialUse, Stamp, SystemFlag, Uid};
use serde::{Deserialize, Serialize};

use crate::api::Refused;
use crate::api::admin::ExpungedMail;
use crate::api::now::Now;
use crate::owner::Owner;
use crate::owner::ops::deleted_mailboxes::RetainedMessage;
use crate::owner::ops::expiry::ExpiryTime;
use crate::owner::recovery::inferred_removals::vanished_flag;
use crate::snapshot::{MailboxView, MessageView};

/// The window over which removals are counted as one burst.
const BURST_US: u64 = 300_000_000;

/// A message's last mailbox and UID, and when it was expunged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExpungedEntry {
    pub(crate) mailbox: MailboxId,
    pub(crate) uid: Uid,
    pub(crate) stamp: Stamp,
    /// For formats with shared files: true if the store has not yet been told that it may reclaim the space.
    pub(crate) is_kept_back: bool,
    /// True once a copy of the message is in a mailbox again.
    pub(crate) is_back: bool,
}

impl ExpungedEntry {
    /// A message that this site did not see leave its mailbox. It has no time of removal, so only a legal hold or a
    /// retention period retains it.
    pub(crate) fn unseen(mailbox: MailboxId, uid: Uid) -> Self {
        Self { mailbox, uid, stamp: Stamp::ZERO, is_kept_back: false, is_back: false }
    }

    /// Whether the message is still away, and the time of its removal is known.
    pub(crate) fn can_be_undone(&self) -> bool {
        !self.is_back && self.stamp != Stamp::ZERO
    }
}

/// Counts the removals in the current window.
#[derive(Debug, Default)]
pub(crate) struct RemovalBurst {
    began_us: u64,
    removed: u64,
    /// The account's highest message count during the window.
    of: u64,
    is_logged: bool,
}

impl Owner {
    /// The expunged messages that are still retained, with their headers.
    pub(crate) fn retained_expunged(
        &self,
        now: Now,
    ) -> impl Iterator<Item = (EntryId, &ExpungedEntry, EntryHeader)> {
        let expiry = self.expiry_time(now);
        let has_room = self.has_free_space();
        let held = self
            .image
            .expunged
            .iter()
            .filter(move |(entry, gone)| self.is_within_retention(**entry, gone, expiry, has_room));
        held.filter_map(|(entry, gone)| {
            Some((*entry, gone, self.image.state.entry(*entry)?.header().clone()))
        })
    }

    fn is_within_retention(
        &self,
        entry: EntryId,
        gone: &ExpungedEntry,
        now: ExpiryTime,
        has_space: bool,
    ) -> bool {
        let is_within = |period| gone.stamp != Stamp::ZERO && now.is_within(gone.stamp.unix_ms(), period);
        let is_mass_removal = is_within(self.setup.limits.hold) && self.image.removals.is_marked(gone.stamp);
        let is_held = has_space && (is_mass_removal || is_within(self.setup.limits.hold_expunged));
        let is_last_copy = is_within(self.setup.limits.hold) && self.may_be_last_copy(entry);
        !gone.is_back && (is_held || is_last_copy || self.must_keep(entry, now))
    }

    pub(crate) fn is_retained(&self, entry: EntryId, now: Now) -> bool {
        self.image.expunged.get(&entry).is_some_and(|gone| {
            self.is_within_retention(entry, gone, self.expiry_time(now), self.has_free_space())
        })
    }

    pub(crate) fn has_free_space(&self) -> bool {
        let space = self.setup.fencing.watched.space();
        !self.log.reserve.is_short() && space.is_none_or(|space| self.setup.limits.full(space).is_none())
    }

    /// Returns whether the message is retained. If so, [`expire_expunged`](Self::expire_expunged)
    /// releases its space later.
    pub(crate) fn defer_release(&mut self, entry: EntryId, now: Now) -> bool {
        let is_held = self.is_retained(entry, now);
        if is_held && let Some(gone) = self.image.expunged.get_mut(&entry) {
            gone.is_kept_back = true;
        }
        is_held
    }

    /// Releases the messages whose retention has expired, or all of them if the volume is full.
    pub(crate) fn expire_expunged(&mut self, now: Now) {
        let expiry = self.expiry_time(now);
        let has_room = self.has_free_space();
        let over = self
            .image
            .expunged
            .iter()
            .filter(|(entry, gone)| !self.is_within_retention(**entry, gone, expiry, has_room))
            .filter(|(_, gone)| !has_room || !self.is_in_grace(gone, expiry));
        let over: Vec<_> = over.map(|(entry, gone)| (*entry, *gone)).collect();

        for (entry, gone) in over {
            self.timers.sweep.note_release(now);
            self.forget_expunged(entry);
            if gone.is_kept_back
                && let Some(known) = self.image.state.entry(entry)
            {
                // The wait for readers counts from the end of the period. Otherwise it would start again each
                // time that an idle account is opened for a purge.
                let limits = &self.setup.limits;
                let period = limits.hold.max(limits.hold_expunged).max(limits.retention);
                let end = Duration::from_millis(gone.stamp.unix_ms()).saturating_add(period);
                let end = Now { unix_us: u64::try_from(end.as_micros()).unwrap_or(u64::MAX) };
                self.release_body(gone.mailbox, &known.header().base, now.min(end));
            }
        }
        self.prune_removal_notes(expiry);
    }

    /// Stops retaining a message. An undo that reaches back to its removal is incomplete from now on.
    pub(crate) fn forget_expunged(&mut self, entry: EntryId) {
        if let Some(gone) = self.image.expunged.remove(&entry)
            && gone.can_be_undone()
        {
            self.image.removals.note_released(gone.stamp.unix_ms());
        }
    }

    /// Lists the restorable messages and `others`, except those that still have a visible copy.
    pub(crate) fn list_expunged(
        &self,
        now: Now,
        others: Vec<(EntryId, ExpungedEntry, EntryHeader)>,
    ) -> ExpungedMail {
        let builder = &self.image.view_builder;
        let shown: HashSet<MessageId> =
            builder.views().flat_map(|(_, view)| view.iter().map(|message| message.message)).collect();

        let mut last: BTreeMap<MessageId, (EntryId, &ExpungedEntry, EntryHeader)> = BTreeMap::new();
        let held = self
            .retained_expunged(now)
            .filter(|(entry, ..)| builder.pending.has_body(*entry))
            .chain(others.iter().map(|(entry, gone, header)| (*entry, gone, header.clone())));
        let rank = |entry, gone: &ExpungedEntry| (builder.pending.has_body(entry), gone.stamp);
        for held in held.filter(|(.., header)| !shown.contains(&header.message)) {
            if last.get(&held.2.message).is_none_or(|last| rank(last.0, last.1) < rank(held.0, held.1)) {
                last.insert(held.2.message, held);
            }
        }

        let mut mailboxes: BTreeMap<MailboxId, Vec<_>> = BTreeMap::new();
        for held in last.into_values() {
            mailboxes.entry(held.1.mailbox).or_default().push(held);
        }

        // A recreated mailbox shares its name with the deleted one.
        let mut named: BTreeMap<MailboxName, (MailboxId, Vec<_>)> = BTreeMap::new();
        for (id, messages) in mailboxes {
            if let Some(name) = self.last_name(id) {
                named.entry(name).or_insert((id, Vec::new())).1.extend(messages);
            }
        }

        let views = named.into_iter().filter_map(|(name, (id, messages))| {
            let uid_validity = self.image.state.mailbox(id)?.uid_validity()?;
            let view = MailboxView::from_messages(id, uid_validity, self.expunged_views(messages));
            Some((name, Arc::new(view)))
        });
        ExpungedMail(views.collect())
    }

    /// Builds views under the original UIDs, moving to higher ones where UIDs collide or are unknown.
    fn expunged_views(&self, mut messages: Vec<(EntryId, &ExpungedEntry, EntryHeader)>) -> Vec<MessageView> {
        messages.sort_by_cached_key(|(entry, gone, _)| {
            (self.last_uid(*entry).is_none(), gone.uid, gone.stamp, *entry)
        });
        let mut next = messages.first().map(|(_, gone, _)| gone.uid);
        let numbered = messages.into_iter().map_while(|(entry, gone, header)| {
            let uid = gone.uid.max(next?);
            next = uid.next();
            Some(self.expunged_view(entry, gone, &header, uid))
        });
        numbered.collect()
    }

    fn expunged_view(
        &self,
        entry: EntryId,
        gone: &ExpungedEntry,
        header: &EntryHeader,
        uid: Uid,
    ) -> MessageView {
        let state = &self.image.state;
        let keywords = state.keywords(entry);
        MessageView {
            flags: state.system_flags(entry),
            keywords: (!keywords.is_empty()).then(|| keywords.into()),
            ..MessageView::from_header(entry, header, uid, gone.stamp.into())
        }
    }

    /// Restores messages into a mailbox atomically, and returns their count. Skips those that are no longer
    /// retained or have no body.
    pub(crate) fn unexpunge(
        &mut self,
        now: Now,
        entries: &[EntryId],
        into: &MailboxName,
    ) -> Result<u64, Refused> {
        let id = self.writable_mailbox(into)?;
        let held = entries.iter().copied().filter(|entry| self.is_retained(*entry, now));
        let messages = held.filter_map(|entry| {
            let header = self.image.state.entry(entry)?.header().clone();
            Some(RetainedMessage { entry, header, uid: None })
        });
        let messages: Vec<_> = messages.collect();
        self.check_message_limit(id, messages.len())?;

        let count = messages.len();
        let uids = self.assign_uids(id, count)?.with_validity().collect();
        let (_, missing) = self.restore_copies(
            now,
            id,
            messages,
            uids,
            &[Flag::System(SystemFlag::Deleted), vanished_flag()],
        )?;
        for entry in &missing {
            // The loss of kept mail stays reported.
            if self.kept_in(*entry, now).is_none() {
                self.forget_expunged(*entry);
            }
        }
        Ok((count - missing.len()) as u64)
    }

    /// When the current burst of removals began, in Unix microseconds, if it is large enough for a warning.
    pub fn removal_burst_since_us(&self) -> Option<u64> {
        self.burst.is_logged.then_some(self.burst.began_us)
    }

    /// Warns about a burst of removals, because a client may have removed more than the user intended. The
    /// removals are not blocked. Trash and Junk are ignored.
    pub(crate) fn note_removals(&mut self, now: Now, mailbox: MailboxId, removed: u64) {
        let special_use = self.image.state.mailbox(mailbox).and_then(Mailbox::special_use);
        if matches!(special_use, Some(SpecialUse::Trash | SpecialUse::Junk)) {
            return;
        }

        let burst = &mut self.burst;
        if now.unix_us.saturating_sub(burst.began_us) > BURST_US {
            *burst = RemovalBurst { began_us: now.unix_us, ..RemovalBurst::default() };
        }
        burst.removed += removed;
        burst.of = burst.of.max(self.snapshot.messages).max(burst.removed);

        if !burst.is_logged && is_burst(burst.removed, burst.of) {
            burst.is_logged = true;
            let limits = &self.setup.limits;
            let is_held = self.has_free_space() && !limits.hold.max(limits.hold_expunged).is_zero();
            let advice = if is_held || self.keeps_mail() {
                "`roost undo` restores them"
            } else {
                "only a backup has them, because mail.hold is 0 or the volume is full"
            };
            tracing::warn!(
                account = %self.setup.account,
                user = self.setup.user,
                removed = self.burst.removed,
                of = self.burst.of,
                "many messages were removed within five minutes; if that was a mistake: {advice}"
            );
        }
    }
}

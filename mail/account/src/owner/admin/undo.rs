//! Brings back the messages and mailboxes that were removed since a time, for `roost undo`.
//!
//! Invariants:
//! - An undo only adds. It reverses no move, rename or flag change.
//! - A step commits its copies together with the record that their sources are back, so it can be repeated at any site.
//! - Only a copy that took a removed message's place keeps it away. A copy that the user had beside it does not.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};

use model::state::Mailbox;
use model::{
    ContentId, DeliveryKey, EntryId, Flag, MailboxId, MailboxName, MessageId, SpecialUse, Stamp, SystemFlag,
    Uid,
};
use store::format::maildir::HOLD;

use crate::api::Refused;
use crate::api::undo::{UndoCounts, UndoMailbox, UndoPlan, UndoScope};
use crate::owner::ops::append::refused_by_disk;
use crate::owner::ops::deleted_mailboxes::RetainedMessage;
use crate::owner::recovery::inferred_removals::vanished_flag;
use crate::owner::state::removal_notes::WINDOW_MS;
use crate::owner::{Now, Owner};
use crate::snapshot::MessageView;

/// How and when a message left its mailbox.
#[derive(Clone, Copy)]
enum Removal {
    Expunged(Stamp),
    WithMailbox { unix_ms: u64 },
}

impl Removal {
    fn unix_ms(self) -> u64 {
        match self {
            Self::Expunged(stamp) => stamp.unix_ms(),
            Self::WithMailbox { unix_ms } => unix_ms,
        }
    }

    fn precedes(self, other: Stamp) -> bool {
        match self {
            // All changes of a merged state have one stamp.
            Self::Expunged(stamp) => stamp <= other,
            Self::WithMailbox { unix_ms } => unix_ms < other.unix_ms(),
        }
    }
}

struct RemovedMessage {
    entry: EntryId,
    mailbox: MailboxId,
    uid: Option<Uid>,
    message: MessageId,
    content: ContentId,
    delivery: Option<DeliveryKey>,
    created: Stamp,
    removal: Removal,
}

/// An entry of a removed message that is still in a mailbox.
struct PlacedCopy {
    mailbox: MailboxId,
    created: Stamp,
}

/// The name that each mailbox has, or would have if it came back.
type Names = HashMap<MailboxId, MailboxName>;

/// Planning.
impl Owner {
    pub(crate) fn plan_undo(
        &mut self,
        now: Now,
        since_ms: u64,
        scope: UndoScope,
    ) -> Result<UndoPlan, Refused> {
        self.check_space()?;
        self.expire_retained(now);

        let names = self.present_or_last_names();
        let mut removed = self.restorable_since(since_ms);
        let all = removed.len();
        if all > 0 {
            self.skip_restored(&mut removed, &names);
            self.skip_moved(&mut removed, since_ms);
        }
        let absent = removed.len();
        if scope == UndoScope::Users {
            let stamps = self.operator_expunges();
            removed
                .retain(|gone| !matches!(gone.removal, Removal::Expunged(stamp) if stamps.contains(&stamp)));
        }

        let mut plan = UndoPlan {
            present: (all - absent) as u64,
            by_operator: (absent - removed.len()) as u64,
            released_until_ms: self.image.removals.released_until.filter(|until_ms| *until_ms >= since_ms),
            ..UndoPlan::default()
        };

        let empty =
            |mailbox, name: &MailboxName| UndoMailbox { mailbox, name: name.clone(), messages: Vec::new() };
        let mut mailboxes = BTreeMap::new();
        for (id, deleted_ms) in self.deleted_since(since_ms) {
            // An implicit parent is created and deleted at once.
            let claim = self.image.state.mailbox(id).and_then(Mailbox::name);
            if claim.is_some_and(|claim| claim.stamp.unix_ms() != deleted_ms)
                && let Some(name) = names.get(&id)
            {
                mailboxes.insert(name, empty(id, name));
            }
        }

        removed.sort_unstable_by_key(|gone| (gone.mailbox, gone.uid, gone.entry));
        for RemovedMessage { entry, mailbox, .. } in removed {
            match names.get(&mailbox) {
                Some(name) if self.image.view_builder.pending.has_body(entry) => {
                    mailboxes.entry(name).or_insert_with(|| empty(mailbox, name)).messages.push(entry);
                }
                Some(_) | None => plan.lost += 1,
            }
        }

        plan.mailboxes = mailboxes.into_values().collect();
        Ok(plan)
    }

    fn present_or_last_names(&mut self) -> Names {
        let ids = self.image.state.mailboxes().map(|(id, _)| id);
        let mut names: Names = ids.filter_map(|id| Some((id, self.last_name(id)?))).collect();
        names.extend(self.existing_mailboxes());
        names
    }

    fn deleted_since(&self, since_ms: u64) -> impl Iterator<Item = (MailboxId, u64)> {
        let deleted = self.image.deleted.iter().map(|(id, deleted_ms)| (*id, *deleted_ms));
        deleted.filter(move |(_, deleted_ms)| *deleted_ms >= since_ms)
    }

    fn restorable_since(&self, since_ms: u64) -> Vec<RemovedMessage> {
        let state = &self.image.state;
        let describe = |entry, mailbox, uid, removal| {
            let known = state.entry(entry)?;
            let header = known.header();
            Some(RemovedMessage {
                entry,
                mailbox,
                uid,
                message: header.message,
                content: header.content,
                delivery: header.delivery,
                created: known.creation().0,
                removal,
            })
        };

        let mut removed = Vec::new();
        for (entry, gone) in &self.image.expunged {
            if gone.can_be_undone() && gone.stamp.unix_ms() >= since_ms {
                removed.extend(describe(*entry, gone.mailbox, Some(gone.uid), Removal::Expunged(gone.stamp)));
            }
        }

        for (id, unix_ms) in self.deleted_since(since_ms) {
            let Some(mailbox) = state.mailbox(id) else { continue };
            // A parent keeps its id when it is created again, so it can also hide the mail of an earlier deletion.
            let has_earlier_life = mailbox.deletes().count() > 1
                && mailbox.name().is_some_and(|claim| claim.stamp.unix_ms() < since_ms);

            for (entry, _, uid) in state.hidden_in(id) {
                if !has_earlier_life || uid.is_none_or(|(of, _)| Some(of) == mailbox.uid_validity()) {
                    removed.extend(describe(
                        entry,
                        id,
                        uid.map(|(_, uid)| uid),
                        Removal::WithMailbox { unix_ms },
                    ));
                }
            }
        }
        removed
    }

    /// Drops the messages that have returned to their mailbox in another way, such as from a backup.
    fn skip_restored(&self, removed: &mut Vec<RemovedMessage>, names: &Names) {
        let mut arrivals: HashMap<_, Vec<Stamp>> = HashMap::new();
        for gone in removed.iter() {
            arrivals.entry((names.get(&gone.mailbox), gone.content)).or_default().push(gone.created);
        }
        for (id, view) in self.image.view_builder.views() {
            for message in view.iter() {
                if let Some(times) = arrivals.get_mut(&(names.get(&id), message.content.id())) {
                    times.push(self.arrival(&message));
                }
            }
        }
        for times in arrivals.values_mut() {
            times.sort_unstable();
        }

        // Each arrival stands for one removal before it.
        removed.sort_by_key(|gone| Reverse(gone.removal.unix_ms()));
        removed.retain(|gone| {
            let times = arrivals.get_mut(&(names.get(&gone.mailbox), gone.content));
            times.and_then(|times| times.pop_if(|arrived| gone.removal.precedes(*arrived))).is_none()
        });

        let state = &self.image.state;
        let mut deliveries = HashSet::new();
        removed.retain(|gone| {
            let Some(key) = gone.delivery else { return true };
            state.duplicates_of(gone.entry).into_iter().all(|twin| state.place_of(twin).is_none())
                && deliveries.insert((gone.mailbox, key, (!key.is_bound()).then_some(gone.content)))
        });
    }

    /// When a message appeared in its mailbox. If another site put it there, only an upper bound is known.
    fn arrival(&self, message: &MessageView) -> Stamp {
        let placed = self.image.state.place_of(message.entry).map(|placement| placement.stamp);
        placed.filter(|stamp| stamp.site() == self.setup.site).unwrap_or(Stamp::from_u64(message.modseq.0))
    }

    /// Drops what a client without MOVE leaves behind: the source of a copy that still exists, and the copy in Trash
    /// of a message that is elsewhere or returns there.
    fn skip_moved(&self, removed: &mut Vec<RemovedMessage>, since_ms: u64) {
        let state = &self.image.state;
        let is_trash = |id| state.mailbox(id).and_then(Mailbox::special_use) == Some(SpecialUse::Trash);
        let wanted: HashSet<_> = removed.iter().map(|gone| gone.message).collect();
        let mut outside_trash: HashSet<_> =
            removed.iter().filter(|gone| !is_trash(gone.mailbox)).map(|gone| gone.message).collect();

        let mut copies: HashMap<MessageId, Vec<PlacedCopy>> = HashMap::new();
        for (mailbox, view) in self.image.view_builder.views() {
            for shown in view.iter().filter(|shown| wanted.contains(&shown.message)) {
                if !is_trash(mailbox) {
                    outside_trash.insert(shown.message);
                }
                if let Some((created, _)) = state.entry(shown.entry).map(|known| known.creation())
                    && created.unix_ms() >= since_ms
                {
                    let of_message = copies.entry(shown.message).or_default();
                    if of_message.last().is_none_or(|last| last.mailbox != mailbox) {
                        of_message.push(PlacedCopy { mailbox, created });
                    }
                }
            }
        }

        removed.retain(|gone| {
            let is_successor = |copy: &PlacedCopy| {
                copy.mailbox != gone.mailbox
                    && copy.created > gone.created
                    && copy.created.unix_ms() + WINDOW_MS > gone.removal.unix_ms()
                    && !gone.removal.precedes(copy.created)
            };
            let has_moved = copies.get(&gone.message).is_some_and(|copies| copies.iter().any(is_successor));
            let is_discarded_copy = is_trash(gone.mailbox) && outside_trash.contains(&gone.message);
            !has_moved && !is_discarded_copy
        });
    }
}

/// Restoring.
impl Owner {
    /// Recreates the mailbox if necessary, and restores those of the messages that are not back yet.
    pub(crate) fn undo(&mut self, now: Now, step: &UndoMailbox) -> Result<UndoCounts, Refused> {
        self.check_space()?;
        let named = self.image.view_builder.named(&self.image.state, &step.name);
        let id = named.map_or(step.mailbox, |named| named.id);
        self.recreate_deleted(now, id, &step.name)?;

        let mut counts = UndoCounts::default();
        let mut messages = Vec::new();
        for entry in step.messages.iter().copied().filter(|entry| !self.is_back(*entry)) {
            match self.restorable(now, entry).map_err(|error| refused_by_disk(&error))? {
                Some(message) => messages.push(message),
                None => counts.lost += 1,
            }
        }

        let count = messages.len();
        self.check_message_limit(id, count)?;
        let uids = self.assign_uids(id, count)?.with_validity().collect();
        let mut sources: Vec<_> = messages.iter().map(|message| message.entry).collect();
        let without = [Flag::System(SystemFlag::Deleted), vanished_flag()];
        let (stamp, missing) = self.restore_copies(now, id, messages, uids, &without)?;

        let state = &self.image.state;
        sources.retain(|entry| !missing.contains(entry));
        let twins = sources.iter().flat_map(|entry| state.duplicates_of(*entry));
        let mut hidden: Vec<_> = twins.chain(sources.iter().copied()).collect();
        hidden.retain(|entry| !state.is_removed(*entry) && state.place_of(*entry).is_none());
        self.issue_expunge_exact(stamp, &hidden);

        counts.restored = (count - missing.len()) as u64;
        counts.lost += missing.len() as u64;
        Ok(counts)
    }

    fn is_back(&self, entry: EntryId) -> bool {
        self.image.state.place_of(entry).is_some()
            || self.image.expunged.get(&entry).is_some_and(|gone| !gone.can_be_undone())
    }

    fn restorable(&self, now: Now, entry: EntryId) -> nfs_compat::Result<Option<RetainedMessage>> {
        let state = &self.image.state;
        let Some(mut header) = state.entry(entry).map(|known| known.header().clone()) else {
            return Ok(None);
        };

        // During the grace period the store has already released the body, so a stale owner may still purge it.
        let is_released = state.is_removed(entry) && !self.is_retained(entry, now);
        if is_released && !self.setup.format.restore_body(HOLD, &header.base)? {
            return Ok(None);
        }

        // Otherwise `autoexpunge` could remove it again at once.
        header.save_date = header.save_date.max(now.unix_s());
        Ok(Some(RetainedMessage { entry, header, uid: None }))
    }
}

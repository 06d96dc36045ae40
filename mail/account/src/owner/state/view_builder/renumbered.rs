//! Remembers the former UIDs of renumbered messages (R-U5), which sessions use until they are told (R-U11).
//!
//! Invariant: a former UID leads to the present state of its message while that stays in the mailbox, also while it is
//! hidden because it waits for its new UID.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::{AccountState, EntryId, MailboxId, ModSeq, Uid, UidValidity};

use super::ViewBuilder;
use crate::snapshot::MessageView;

/// Beyond this many messages of an account, a former UID counts as expunged.
const RENUMBERED_MAX: usize = 10_000;

pub(super) type RenumberedEntries = BTreeMap<EntryId, FormerUids>;

pub(super) struct FormerUids {
    mailbox: MailboxId,
    uid_validity: UidValidity,
    /// Oldest first.
    uids: Vec<Uid>,
}

impl ViewBuilder {
    /// Call this after a change of an entry, with the place at which it was visible before.
    pub(super) fn follow_renumbering(
        &mut self,
        state: &AccountState,
        entry: EntryId,
        before: Option<(MailboxId, Uid)>,
        modseq: ModSeq,
    ) {
        let left = before.filter(|before| self.shown.get(entry) != Some(*before));
        if left.is_none() && !self.renumbered.contains_key(&entry) {
            return;
        }
        let mut former = self.withdraw_former_uids(entry);

        let Some(placement) = state.place_of(entry).filter(|_| state.shown_duplicate(entry).is_none()) else {
            return;
        };
        let mailbox = placement.mailbox;
        let Some(uid_validity) = self.drafts.get(&mailbox).map(|draft| draft.view.uid_validity) else {
            return;
        };
        former.take_if(|former| (former.mailbox, former.uid_validity) != (mailbox, uid_validity));

        let mut uids = former.map(|former| former.uids).unwrap_or_default();
        uids.extend(left.filter(|(from, _)| *from == mailbox).map(|(_, uid)| uid));
        let Some(&last) = uids.last() else { return };
        let shown = self.visible(entry).map(|(_, message)| message);
        let Some(message) = shown.or_else(|| self.message_view(state, entry, (mailbox, last), modseq)) else {
            return;
        };

        if self.renumbered.len() >= RENUMBERED_MAX
            && let Some(&other) = self.renumbered.keys().next()
        {
            self.withdraw_former_uids(other);
        }
        if let Some(draft) = self.edit(mailbox) {
            for uid in &uids {
                Arc::make_mut(&mut draft.view).renumbered.insert_mut(*uid, message.clone());
            }
        }
        self.renumbered.insert(entry, FormerUids { mailbox, uid_validity, uids });
    }

    /// Makes an entry's former UIDs name nothing.
    pub(crate) fn forget_former_uids(&mut self, entry: EntryId) {
        self.withdraw_former_uids(entry);
    }

    fn withdraw_former_uids(&mut self, entry: EntryId) -> Option<FormerUids> {
        let former = self.renumbered.remove(&entry)?;
        let draft = self.edit(former.mailbox)?;
        for uid in &former.uids {
            if draft.view.renumbered.get(uid).is_some_and(|message| message.entry == entry) {
                Arc::make_mut(&mut draft.view).renumbered.remove_mut(uid);
            }
        }
        Some(former)
    }

    /// The message that a client means by this UID, under its present UID if it has one.
    pub(crate) fn known_message(&self, mailbox: MailboxId, uid: Uid) -> Option<MessageView> {
        self.message(mailbox, uid).or_else(|| self.drafts.get(&mailbox)?.view.renumbered.get(&uid).cloned())
    }

    /// The messages that were visible in the mailbox, and are hidden until they get a new UID.
    pub(crate) fn awaiting_new_uid(&self, mailbox: MailboxId) -> impl Iterator<Item = &MessageView> {
        let renumbered = self.drafts.get(&mailbox).into_iter().flat_map(|draft| draft.view.renumbered.iter());
        let hidden = renumbered
            .filter(|(uid, message)| **uid == message.uid && self.shown.get(message.entry).is_none());
        hidden.map(|(_, message)| message)
    }
}

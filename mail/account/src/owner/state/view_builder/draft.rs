//! Collects the edits to one mailbox, so that its view is copied once for each snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use model::{AccountState, Keyword, MailboxId, ModSeq, Uid, UidValidity};

use super::SavedView;
use crate::owner::state::pending::PendingMessages;
use crate::snapshot::chunks::{Edits, MessageList, is_unseen};
use crate::snapshot::{MailboxView, MessageView};

/// A mailbox view and its pending edits.
pub(super) struct Draft {
    pub(super) view: Arc<MailboxView>,
    pub(super) edits: Edits,
    pub(super) vanished: Vec<(ModSeq, Uid)>,
    pub(super) touched: ModSeq,
    /// The UIDNEXT exposed to clients, before and after the record being applied. Each is above every UID
    /// visible by then.
    pub(super) exposed_next: (u32, u32),
    /// How many messages of the view have each keyword.
    pub(super) keyword_uses: KeywordUses,
}

pub(super) type KeywordUses = BTreeMap<Keyword, u32>;

impl Draft {
    pub(super) fn of(view: MailboxView) -> Self {
        let touched = view.highest_modseq;
        let next = view.uid_next.get();
        Self {
            view: Arc::new(view),
            edits: Edits::new(),
            vanished: Vec::new(),
            touched,
            exposed_next: (next, next),
            keyword_uses: KeywordUses::new(),
        }
    }

    pub(super) fn save(&self, modseqs: Vec<(Uid, ModSeq)>) -> SavedView {
        SavedView {
            highest_modseq: self.view.highest_modseq,
            recent: self.view.recent.load(Ordering::Acquire),
            forgotten_to: self.view.vanished.forgotten_to,
            vanished: self.view.vanished.iter().collect(),
            modseqs,
        }
    }

    pub(super) fn finished(mut self, state: &AccountState, pending: &PendingMessages) -> Arc<MailboxView> {
        self.finish(state, pending);
        self.view
    }

    /// Applies the pending edits to a copy of the view.
    pub(super) fn finish(&mut self, state: &AccountState, pending: &PendingMessages) {
        let mailbox = (self.view.id, self.view.uid_validity);
        // Replay publishes once, at its end. Clients have also seen the messages that came and went before that.
        let announced = Uid::new(self.exposed_next.1).unwrap_or(Uid::FIRST).max(self.view.uid_next);
        let uid_next = uid_next(state, pending, mailbox, Some(announced));
        let is_same = self.edits.is_empty() && self.vanished.is_empty() && uid_next <= self.view.uid_next;
        if is_same && self.touched <= self.view.highest_modseq {
            return;
        }

        let keywords = Arc::clone(&self.view.keywords);
        let recent = Arc::clone(&self.view.recent);
        let messages = MessageList::default();
        let vanished = self.view.vanished.clone();
        let renumbered = self.view.renumbered.clone();
        let mut view = MailboxView {
            keywords,
            recent,
            messages,
            vanished,
            renumbered,
            reader: None,
            origins: None,
            ..*self.view
        };

        let mut unused = Vec::new();
        let mut find = self.view.messages.finder();
        for (uid, edit) in &self.edits {
            if let Some(old) = find(*uid) {
                view.unseen -= u32::from(is_unseen(&old));
                view.size_bytes -= old.wire_size;
                for keyword in old.keywords.as_deref().unwrap_or_default() {
                    if let Some(uses) = self.keyword_uses.get_mut(keyword) {
                        *uses -= 1;
                        if *uses == 0 {
                            unused.push(keyword.clone());
                        }
                    }
                }
            }
            if let Some(new) = edit {
                view.unseen += u32::from(is_unseen(new));
                view.size_bytes += new.wire_size;
                count_keywords(&mut self.keyword_uses, new);
            }
        }
        drop(find);

        for keyword in unused {
            if self.keyword_uses.get(&keyword) == Some(&0) {
                self.keyword_uses.remove(&keyword);
                Arc::make_mut(&mut view.keywords).remove(&keyword);
            }
        }

        view.learn_keywords(self.edits.values().flatten());
        view.messages = self.view.messages.edited(std::mem::take(&mut self.edits));
        view.vanished.extend(std::mem::take(&mut self.vanished));
        view.highest_modseq = view.highest_modseq.max(self.touched);

        // A message whose body is pending can have a UID below visible ones. It will get a new UID.
        view.uid_next = view.uid_next.max(uid_next).max(view.after_last());
        let next = view.uid_next.get().max(self.exposed_next.1);
        self.exposed_next = (next, next);
        self.view = Arc::new(view);
    }
}

pub(super) fn count_keywords(uses: &mut KeywordUses, message: &MessageView) {
    for keyword in message.keywords.as_deref().unwrap_or_default() {
        *uses.entry(keyword.clone()).or_default() += 1;
    }
}

/// The UIDNEXT to announce. It is held back to the lowest UID whose body is pending, so that those messages
/// can keep the UIDs that they have at peer sites. It never falls below the value already announced.
pub(super) fn uid_next(
    state: &AccountState,
    pending: &PendingMessages,
    (mailbox, uid_validity): (MailboxId, UidValidity),
    reported: Option<Uid>,
) -> Uid {
    let greatest = state.mailbox(mailbox).map_or(0, |mailbox| mailbox.greatest_uid(uid_validity));
    let next = Uid::new(greatest.saturating_add(1)).unwrap_or(Uid::FIRST);
    let Some(reported) = reported.filter(|reported| *reported < next) else { return next };
    pending
        .lowest_pending_uid(state, mailbox, uid_validity)
        .map_or(next, |lowest| lowest.min(next))
        .max(reported)
}

//! Builds the next [`Snapshot`] from the previous one.
//!
//! Records mark the mailboxes, subscriptions, metadata, scripts and ACLs that they change. Only those are
//! recomputed, so the cost of a commit does not grow with the number of mailboxes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::{AccountState, EntryId, Epoch, MailboxId, MailboxName, ModSeq, Op};

use super::{ViewBuilder, uid_next};
use crate::snapshot::acl::AccessLists;
use crate::snapshot::metadata::Metadata;
use crate::snapshot::private_seen::PrivateSeen;
use crate::snapshot::quota::QuotaAmount;
use crate::snapshot::scripts::Scripts;
use crate::snapshot::seen_counters::SeenKey;
use crate::snapshot::user_history::UserHistory;
use crate::snapshot::{MailboxEntry, Snapshot, VisibleVersion};

/// User data other than mail.
#[derive(Clone, Default)]
pub(super) struct AuxiliaryData {
    metadata: Arc<Metadata>,
    scripts: Arc<Scripts>,
    access: Arc<AccessLists>,
    private_seen: PrivateSeen,
}

impl ViewBuilder {
    /// Marks what an operation changes beyond its [`Effects`](model::state::Effects).
    pub(crate) fn invalidate_op(&mut self, state: &AccountState, op: &Op) {
        match op {
            // These can raise UIDNEXT without showing a message.
            Op::Append(append) | Op::Copy { append, .. } => self.unpublished.extend([append.mailbox]),
            Op::Move { to: mailbox, .. } | Op::UidLate { mailbox, .. } => self.unpublished.extend([*mailbox]),
            Op::AssignUid { uids } => {
                self.unpublished
                    .extend(uids.iter().filter_map(|(entry, tag, _)| state.mailbox_of_tag(*entry, *tag)));
            }
            Op::Subscribe { name, .. } => {
                if let (Some(subscriptions), Ok(valid)) = (&mut self.subscriptions, MailboxName::new(name)) {
                    let subscriptions = Arc::make_mut(subscriptions);
                    if state.is_subscribed(name) {
                        subscriptions.insert(valid);
                    } else {
                        subscriptions.remove(&valid);
                    }
                }
            }
            Op::Metadata { mailbox, .. } => self.stale_notes.extend([*mailbox]),
            Op::Acl { mailbox, .. } => self.stale_notes.extend([Some(*mailbox)]),
            Op::ScriptPut { .. } | Op::ScriptDelete { .. } | Op::ScriptActivate { .. } => {
                self.stale_notes.insert(None);
            }
            Op::Expunge { .. }
            | Op::Flags { .. }
            | Op::Horizon { .. }
            | Op::MailboxCreate(_)
            | Op::MailboxRename(_)
            | Op::MailboxUndelete(_)
            | Op::MailboxDelete { .. }
            | Op::SpecialUse { .. }
            | Op::Home { .. }
            | Op::Filled { .. } => {}
        }
    }

    /// Marks everything as changed, after another site's state was merged in.
    pub(crate) fn invalidate_all(&mut self) {
        self.notes = None;
        self.subscriptions = None;
        self.unpublished.extend(self.drafts.keys());
    }

    /// Marks the ACLs and private flags as changed if a user was renamed or deleted. Returns whether it marked any.
    pub(crate) fn follow(&mut self, state: &AccountState, users: &Arc<dyn UserHistory>) -> bool {
        let version = users.version();
        if version == self.users_version {
            return false;
        }

        self.users = Arc::clone(users);
        self.users_version = version;
        let shared = state.mailboxes().filter(|(_, mailbox)| {
            mailbox.acl().next().is_some() || mailbox.metadata().any(|(key, _)| SeenKey::parse(key).is_some())
        });
        self.stale_notes.extend(shared.map(|(id, _)| Some(id)));
        !self.stale_notes.is_empty()
    }

    pub(crate) fn subscriptions(&mut self, state: &AccountState) -> &Arc<BTreeSet<MailboxName>> {
        let all = || Arc::new(state.subscriptions().filter_map(|name| MailboxName::new(name).ok()).collect());
        self.subscriptions.get_or_insert_with(all)
    }

    pub(crate) fn metadata(&mut self, state: &AccountState) -> Arc<Metadata> {
        self.auxiliary_data(state).metadata
    }

    pub(crate) fn private_seen(&mut self, state: &AccountState) -> PrivateSeen {
        self.auxiliary_data(state).private_seen
    }

    /// Builds the next snapshot, sharing unchanged parts with the previous one. `modseq` is the highest
    /// committed mod-sequence.
    pub(crate) fn snapshot(
        &mut self,
        state: &AccountState,
        (epoch, lsn): (Epoch, u64),
        modseq: ModSeq,
    ) -> Arc<Snapshot> {
        self.publish_mailboxes(state);
        #[cfg(test)]
        self.check_published(state);

        let AuxiliaryData { metadata, scripts, access, private_seen } = self.auxiliary_data(state);
        Arc::new(Snapshot {
            account: self.account,
            epoch,
            lsn,
            mailboxes: self.published.clone(),
            subscriptions: Arc::clone(self.subscriptions(state)),
            metadata,
            scripts,
            access,
            private_seen,
            sharers: Vec::new(),
            used_bytes: self.used_bytes,
            messages: self.messages,
            quota: Arc::clone(&self.quota),
            last_own: state.version().last_of(state.clock().site()),
            pending_uids: self.pending.without_uid.len(),
            pending_uid_usage: self.pending.without_uid.amounts().clone(),
            unadopted: self.unadopted.clone(),
            missing_usage: self.usage_of(&self.pending.lost),
            shown: self
                .pending
                .is_complete(state)
                .then(|| VisibleVersion { modseq, seen: state.version().clone() }),
            changes: self.log.clone(),
        })
    }

    /// The usage of those entries that are visible, by mailbox.
    pub(crate) fn usage_of<'a>(
        &self,
        entries: impl IntoIterator<Item = &'a EntryId>,
    ) -> BTreeMap<MailboxId, QuotaAmount> {
        let mut usage: BTreeMap<MailboxId, QuotaAmount> = BTreeMap::new();
        for (mailbox, message) in entries.into_iter().filter_map(|entry| self.visible(*entry)) {
            let sum = usage.entry(mailbox).or_default();
            *sum = sum.plus(QuotaAmount { bytes: message.wire_size, messages: 1 });
        }
        usage
    }

    fn publish_mailboxes(&mut self, state: &AccountState) {
        self.names.update(state);
        let mut changed = std::mem::take(&mut self.names.changed);
        for id in std::mem::take(&mut self.unpublished) {
            let Some(draft) = self.drafts.get_mut(&id) else { continue };
            draft.finish(state, &self.pending);
            // Messages whose body is pending hold UIDNEXT back. It can rise with any later record.
            if draft.view.uid_next < uid_next(state, &self.pending, (id, draft.view.uid_validity), None) {
                self.unpublished.insert(id);
            }
            changed.extend(self.names.name_of(id).cloned());
        }

        for name in changed {
            let entry = self.names.get(&name).map(|named| {
                let draft = if named.exists { self.drafts.get(&named.id) } else { None };
                MailboxEntry {
                    view: draft.map(|draft| Arc::clone(&draft.view)),
                    special_use: named.special_use,
                }
            });
            self.published.set(name, entry);
        }
    }

    /// Fails if a record has changed a mailbox without marking it.
    #[cfg(test)]
    fn check_published(&mut self, state: &AccountState) {
        if self.drafts.len() >= super::CHECKED_MAILBOXES_MAX {
            return;
        }
        assert!(self.published.keys().eq(self.names.iter().map(|(name, _)| name)));
        for (id, draft) in self.drafts.iter_mut().filter(|(id, _)| self.names.name_of(**id).is_some()) {
            draft.finish(state, &self.pending);
            let published = self.published.by_id(*id).and_then(|(_, entry)| entry.view.as_ref());
            assert!(
                published.is_some_and(|view| Arc::ptr_eq(view, &draft.view)),
                "mailbox {id} is out of date"
            );
        }
    }

    fn auxiliary_data(&mut self, state: &AccountState) -> AuxiliaryData {
        let mut stale = std::mem::take(&mut self.stale_notes);
        let notes = self.notes.get_or_insert_with(|| {
            stale.extend(state.mailboxes().map(|(id, _)| Some(id)).chain([None]));
            AuxiliaryData::default()
        });
        for of in stale {
            notes.update(state, &*self.users, of);
        }
        notes.clone()
    }
}

impl AuxiliaryData {
    /// Reloads the data of one mailbox, or of the account if `of` is `None`.
    fn update(&mut self, state: &AccountState, users: &dyn UserHistory, of: Option<MailboxId>) {
        Arc::make_mut(&mut self.metadata).update(state, of);
        match of {
            Some(mailbox) => {
                Arc::make_mut(&mut self.access).update(state, users, mailbox);
                self.private_seen.update(state, users, mailbox);
            }
            None => self.scripts = Arc::new(Scripts::of(state)),
        }
    }
}

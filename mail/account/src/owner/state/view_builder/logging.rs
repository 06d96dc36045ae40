//! Writes the [change log](crate::snapshot::change_log) as the views change.
//!
//! Rows follow from records alone, so replay after a crash gives the same rows as the first time.

use std::collections::BTreeSet;
use std::sync::Arc;

use model::name::NAME_LEVELS_MAX;
use model::op::MailboxPath;
use model::state::Effects;
use model::{AccountState, EntryId, MailboxId, ModSeq, Op, SystemFlag};

use super::ViewBuilder;
use crate::snapshot::MessageView;
use crate::snapshot::change_log::{Bodies, ChangeLog, Effect, MailboxTree, Row, Subject, TreeNode};
use crate::snapshot::metadata::MetadataKey;

impl ViewBuilder {
    pub(crate) fn change_log(&self) -> Option<&ChangeLog> {
        self.log.as_deref()
    }

    /// Continues the log of a checkpoint. One that release 0.2.0 has written has none.
    pub(crate) fn resume_log(&mut self, state: &AccountState, saved: Option<ChangeLog>) {
        let saved = saved.filter(ChangeLog::is_valid);
        self.set_log(state, saved.unwrap_or_else(|| ChangeLog::starting_at(state.clock().last().into())));
    }

    /// Forgets the changes up to `modseq`.
    pub(crate) fn restart_log(&mut self, state: &AccountState, modseq: ModSeq) {
        self.set_log(state, ChangeLog::starting_at(modseq));
    }

    fn set_log(&mut self, state: &AccountState, mut log: ChangeLog) {
        self.log = None;
        if state.metadata_value(MetadataKey::of_change_log().as_str()).is_some() {
            log.tree = Arc::new(self.tree(state));
            self.log = Some(Arc::new(log));
            self.mark_log(state);
        }
    }

    /// Follows the last row of a record.
    pub(crate) fn mark_log(&mut self, state: &AccountState) {
        if let Some(log) = self.log.as_mut().filter(|log| log.has_unmarked_rows()) {
            let bodies = if self.pending.is_complete(state) { Bodies::Complete } else { Bodies::Pending };
            Arc::make_mut(log).mark(state.version(), bodies);
        }
    }

    fn push_row(&mut self, modseq: ModSeq, subject: Subject, effect: Effect) {
        if let Some(log) = &mut self.log {
            Arc::make_mut(log).push(Row { modseq, subject, effect });
        }
    }

    pub(super) fn log_message(
        &mut self,
        mailbox: MailboxId,
        message: &MessageView,
        modseq: ModSeq,
        effect: Effect,
    ) {
        let effect = if message.flags.contains(SystemFlag::Deleted) { Effect::Touched } else { effect };
        self.push_row(modseq, Subject::Message { id: message.message, mailbox: Some(mailbox) }, effect);
    }

    /// A client of a peer site may know a message that is not visible here.
    pub(super) fn log_hidden(&mut self, state: &AccountState, entry: EntryId, modseq: ModSeq) {
        if let Some(known) = state.entry(entry) {
            let mailbox = state.place_of(entry).map(|place| place.mailbox);
            self.push_row(modseq, Subject::Message { id: known.header().message, mailbox }, Effect::Touched);
        }
    }

    /// Logs what an operation does to the mailboxes themselves, or starts the log.
    pub(crate) fn log_mailboxes(&mut self, state: &AccountState, op: &Op, effects: &Effects, modseq: ModSeq) {
        let is_jmap_setting =
            matches!(op, Op::Metadata { mailbox: None, key, .. } if MetadataKey::is_of_jmap(key));
        let Some(old) = self.log.as_ref().map(|log| Arc::clone(&log.tree)) else {
            if is_jmap_setting {
                self.restart_log(state, modseq);
            }
            return;
        };

        if effects.mailboxes.is_empty() && !is_jmap_setting && !matches!(op, Op::Subscribe { .. }) {
            return;
        }

        let new = self.tree(state);
        for id in old.keys().filter(|id| !new.contains_key(id)) {
            self.push_row(modseq, Subject::Mailbox(*id), Effect::Removed);
        }
        for (id, node) in &new {
            let is_named = matches!(op, Op::Subscribe { name, .. } if name == node.name.as_str());
            match old.get(id) {
                None => self.push_row(modseq, Subject::Mailbox(*id), Effect::Added),
                Some(was) if was != node || is_named || effects.mailboxes.contains(id) => {
                    self.push_row(modseq, Subject::Mailbox(*id), Effect::Touched);
                }
                Some(_) => {}
            }
        }

        // An operation that has lost a conflict here may have added or removed implicit parents at its own site.
        for id in ancestors_named_by(state, op) {
            let node = new.get(&id);
            if old.get(&id) == node && node.is_none_or(|node| !node.exists) {
                self.push_row(modseq, Subject::Mailbox(id), Effect::Touched);
            }
        }

        if let Some(log) = &mut self.log {
            Arc::make_mut(log).tree = Arc::new(new);
        }
    }

    fn tree(&mut self, state: &AccountState) -> MailboxTree {
        let names = self.names(state);
        let important = state.metadata_value(MetadataKey::of_important_mailbox().as_str());
        let mut roles = Vec::new();
        let mut tree = MailboxTree::new();
        for (name, named) in names.iter() {
            let role =
                named.special_use.filter(|role| named.exists && !name.is_inbox() && !roles.contains(role));
            roles.extend(role);

            let sort_order = state.metadata_value(MetadataKey::of_sort_order(named.id).as_str());
            let node = TreeNode {
                name: name.clone(),
                parent: name.parent().and_then(|parent| names.get(&parent)).map(|parent| parent.id),
                exists: named.exists,
                role,
                is_important: role.is_none()
                    && important.is_some_and(|id| id == named.id.to_string().as_bytes()),
                is_subscribed: state.is_subscribed(name.as_str()),
                sort_order: sort_order.and_then(|text| str::from_utf8(text).ok()?.parse().ok()).unwrap_or(0),
            };
            tree.insert(named.id, node);
        }
        tree
    }
}

/// The mailboxes above each path that the operation takes or vacates.
fn ancestors_named_by(state: &AccountState, op: &Op) -> BTreeSet<MailboxId> {
    let gone = if let Op::MailboxDelete { gone, .. } = op { Some(gone) } else { None };
    let claimed = op.claim().into_iter().flat_map(|claim| [&claim.path].into_iter().chain(&claim.left));

    let parent_of = |id: &MailboxId| state.mailbox(*id)?.name()?.path.parent;
    // Concurrent renames can make parents form a cycle.
    let ancestors = |path: &MailboxPath| std::iter::successors(path.parent, parent_of).take(NAME_LEVELS_MAX);
    claimed.chain(gone).flat_map(ancestors).collect()
}

//! Removing messages.

use model::{EntryId, Flag, Op, Stamp, SystemFlag, Uid};

use crate::api::now::Now;
use crate::api::{Expunge, MailboxRef, Refused, Reply};
use crate::owner::{OP_ENTRIES_MAX, Owner};
use crate::snapshot::MessageView;

impl Owner {
    pub(crate) fn expunge(
        &mut self,
        now: Now,
        numbered: MailboxRef,
        which: Expunge,
    ) -> Result<Reply, Refused> {
        let is_deleted = |message: &MessageView| message.flags.contains(SystemFlag::Deleted);
        let of = |messages: Vec<MessageView>| {
            messages.into_iter().map(|message| (Some(message.uid), message.entry)).collect()
        };
        let by_mail_program = matches!(which, Expunge::Deleted | Expunge::DeletedAmong(_));
        let by_pop3 = matches!(which, Expunge::These(_));
        let by_operator = matches!(which, Expunge::ByOperator(_));

        let mut gone: Vec<(Option<Uid>, EntryId)> = match which {
            Expunge::Deleted => {
                let view = self.image.view_builder.view(&self.image.state, numbered.mailbox);
                let view = view.ok_or(Refused::MailboxGone)?;
                let hidden = self.image.view_builder.awaiting_new_uid(numbered.mailbox);
                let hidden = hidden.filter(|message| is_deleted(message)).cloned();
                of(view.deleted().filter_map(|uid| view.by_uid(uid)).chain(hidden).collect())
            }
            Expunge::DeletedAmong(uids) => {
                of(self.messages(numbered, &uids)?.into_iter().filter(is_deleted).collect())
            }
            Expunge::Exactly(uids) | Expunge::ByOperator(uids) => of(self.messages(numbered, &uids)?),
            Expunge::These(entries) => {
                let here = |entry| {
                    let placement = self.image.state.place_of(entry)?;
                    (placement.mailbox == numbered.mailbox)
                        .then_some((placement.uid.map(|(_, uid)| uid), entry))
                };
                entries.into_iter().filter_map(here).collect()
            }
        };
        gone.sort_unstable();

        if !gone.is_empty() {
            let stamp = self.stamp(now);
            let entries: Vec<_> = gone.iter().map(|(_, entry)| *entry).collect();
            let is_marked =
                |entry: &EntryId| self.image.state.system_flags(*entry).contains(SystemFlag::Deleted);
            let marked: Vec<_> = entries.iter().copied().filter(is_marked).collect();
            if !by_pop3 || self.empties_old_mailbox(now, numbered.mailbox, &entries) {
                self.count_removals(stamp, entries.len());
            }
            self.issue_expunge(stamp, &entries);
            if by_operator {
                self.note_operator_expunge(stamp);
            }
            if by_mail_program {
                self.note_removals(now, numbered.mailbox, entries.len() as u64);
            }

            // A message that a peer moved concurrently survives in its new mailbox (conflict table row 14).
            // Clear `\Deleted`, so that the next EXPUNGE there does not remove it.
            if !self.has_no_peers() {
                self.issue_flags(stamp, &marked, &[], &[Flag::System(SystemFlag::Deleted)]);
            }
        }

        Ok(Reply::Expunged { uids: gone.into_iter().filter_map(|(uid, _)| uid).collect() })
    }

    /// Expunges the entries and their hidden duplicates, which the user sees as the same messages.
    pub(crate) fn issue_expunge(&mut self, stamp: Stamp, entries: &[EntryId]) {
        self.issue_expunge_exact(stamp, &[entries, &self.hidden_duplicates(entries)].concat());
    }

    pub(crate) fn issue_expunge_exact(&mut self, stamp: Stamp, entries: &[EntryId]) {
        for entries in entries.chunks(OP_ENTRIES_MAX) {
            let observed = entries.iter().map(|entry| (*entry, self.image.state.observed_tags(*entry)));
            let entries = observed.collect();
            self.issue(stamp, Op::Expunge { entries });
        }
    }
}

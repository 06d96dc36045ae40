//! Changes the `\Seen` flags that guests have for themselves ([`crate::snapshot::seen_counters`]).
//!
//! Invariant: no UID names two messages, so a counter needs no other link to its message. If the message gets another
//! UID, each site copies the counters that it has written.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::{MailboxId, Op, Uid};

use crate::api::now::Now;
use crate::api::{Refused, Reply, SeenChange};
use crate::owner::Owner;
use crate::owner::state::pending::Renumbering;
use crate::snapshot::MessageView;
use crate::snapshot::metadata::raw_entries;
use crate::snapshot::private_seen::SeenMarks;
use crate::snapshot::seen_counters::{Counters, SeenKey, UidBlock};
use crate::snapshot::user_history::stored_identifier;

/// The new counter of each UID.
type Raises = BTreeMap<UidBlock, Vec<(Uid, u32)>>;

impl Owner {
    pub(crate) fn change_seen(
        &mut self,
        now: Now,
        reader: &str,
        change: SeenChange,
    ) -> Result<Reply, Refused> {
        match change {
            SeenChange::Edit(edit) => self.edit_flags(now, &edit, Some(reader)),
            SeenChange::Adopt { mailbox, uid_validity, uids } => {
                self.uid_validity(mailbox)?;
                // The first block is written even if it is empty, so that the reader counts as adopted.
                let mut raises = Raises::from([(UidBlock::of(uid_validity, Uid::FIRST), Vec::new())]);
                for uid in uids {
                    raises.entry(UidBlock::of(uid_validity, uid)).or_default().push((uid, 1));
                }

                let reader = stored_identifier(&*self.setup.users, reader);
                self.raise_seen(now, mailbox, &reader, raises);
                Ok(Reply::Done)
            }
        }
    }

    /// Includes the changes of the current batch.
    fn seen_marks(&mut self, mailbox: MailboxId, reader: &str) -> Arc<SeenMarks> {
        self.image.view_builder.private_seen(&self.image.state).of(mailbox, reader)
    }

    pub(super) fn show_private_seen(
        &mut self,
        mailbox: MailboxId,
        reader: &str,
        messages: &mut [MessageView],
    ) -> Result<(), Refused> {
        let uid_validity = self.uid_validity(mailbox)?;
        let marks = self.seen_marks(mailbox, reader);
        for message in messages {
            marks.show(uid_validity, self.present_uid(mailbox, message.uid), &mut message.flags);
        }
        Ok(())
    }

    /// The UID under which the flags of a message are kept. The client may know an earlier one.
    fn present_uid(&self, mailbox: MailboxId, known: Uid) -> Uid {
        self.image.view_builder.known_message(mailbox, known).map_or(known, |message| message.uid)
    }

    /// Inverts the reader's flag of each message.
    pub(super) fn toggle_seen(
        &mut self,
        now: Now,
        mailbox: MailboxId,
        reader: &str,
        uids: Vec<Uid>,
    ) -> Result<(), Refused> {
        let uid_validity = self.uid_validity(mailbox)?;
        let marks = self.seen_marks(mailbox, reader);

        let mut known = BTreeMap::new();
        let mut raises = Raises::new();
        for uid in uids {
            let uid = self.present_uid(mailbox, uid);
            let block = UidBlock::of(uid_validity, uid);
            let counter = known.entry(block).or_insert_with(|| marks.counters(block)).get(uid);
            raises.entry(block).or_default().push((uid, counter.saturating_add(1)));
        }

        let reader = stored_identifier(&*self.setup.users, reader);
        self.raise_seen(now, mailbox, &reader, raises);
        Ok(())
    }

    /// Copies this site's counters of the messages that got new UIDs in the current batch.
    pub(crate) fn carry_seen(&mut self, now: Now) {
        let mut renumbered: BTreeMap<(MailboxId, UidBlock), Vec<Renumbering>> = BTreeMap::new();
        for one in std::mem::take(&mut self.image.view_builder.pending.renumbered) {
            renumbered.entry((one.mailbox, UidBlock::of(one.old.0, one.old.1))).or_default().push(one);
        }

        for ((mailbox, block), messages) in renumbered {
            let mut readers: Vec<(String, Raises)> = Vec::new();
            for (key, value) in raw_entries(&self.image.state, Some(mailbox)) {
                let is_own = |key: &SeenKey<'_>| key.site == self.setup.site && key.block == block;
                if let Some(key) = SeenKey::parse(key).filter(is_own) {
                    readers.push((key.reader.to_owned(), carried(&Counters::merged([value]), &messages)));
                }
            }

            for (reader, raises) in readers {
                self.raise_seen(now, mailbox, &reader, raises);
            }
        }
    }

    /// Writes this site's blocks that are new or changed. `reader` is a stored identifier.
    fn raise_seen(&mut self, now: Now, mailbox: MailboxId, reader: &str, raises: Raises) {
        for (block, raises) in raises {
            let key = SeenKey { reader, site: self.setup.site, block }.to_string();
            let stored = self.image.mailbox_metadata(mailbox, &key);

            let mut is_changed = stored.is_none();
            let mut counters = Counters::merged(stored);
            for (uid, counter) in raises {
                is_changed |= counters.raise(uid, counter);
            }
            if !is_changed {
                continue;
            }

            match counters.encode() {
                Ok(value) => {
                    let stamp = self.stamp(now);
                    self.issue(stamp, Op::Metadata { mailbox: Some(mailbox), key, value: Some(value) });
                }
                Err(error) => self.batch.failed = Some(error.into()),
            }
        }
    }
}

/// The counters of the old UIDs, for the new ones.
fn carried(counters: &Counters, messages: &[Renumbering]) -> Raises {
    let mut raises = Raises::new();
    for Renumbering { old: (_, old), new: (uid_validity, new), .. } in messages {
        let counter = counters.get(*old);
        if counter > 0 {
            raises.entry(UidBlock::of(*uid_validity, *new)).or_default().push((*new, counter));
        }
    }
    raises
}

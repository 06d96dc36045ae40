//! Records the [first UIDs](crate::snapshot::first_uids) of the messages that a batch renumbers in INBOX.

use std::collections::HashSet;

use model::{MailboxName, Op};

use crate::owner::{Now, OP_ENTRIES_MAX, Owner};
use crate::snapshot::first_uids::{KEY_PREFIX, decode, encode};
use crate::snapshot::metadata::raw_entries;

impl Owner {
    /// Each site does this in the commit that shows the new UIDs, so no POP3 client sees another UIDL in between.
    pub(crate) fn keep_first_uids(&mut self, now: Now) {
        if self.image.view_builder.pending.renumbered.is_empty() || self.setup.sites.is_standby() {
            return;
        }
        let Some(inbox) = self.image.view_builder.named(&self.image.state, &MailboxName::inbox()) else {
            return;
        };
        let inbox = inbox.id;

        let state = &self.image.state;
        let lists = || raw_entries(state, Some(inbox)).filter(|(key, _)| key.starts_with(KEY_PREFIX));
        let known: HashSet<_> =
            lists().flat_map(|(_, value)| decode(value)).map(|(entry, _)| entry).collect();
        let renumbered = self.image.view_builder.pending.renumbered.iter();
        let new: Vec<_> = renumbered
            .filter(|one| one.mailbox == inbox && !known.contains(&one.entry))
            .map(|one| (one.entry, one.old))
            .collect();
        if new.is_empty() {
            return;
        }

        let is_unused =
            |value| decode(value).all(|(entry, _)| state.is_removed(entry) || state.entry(entry).is_none());
        let unused = lists().filter(|(_, value)| is_unused(value)).map(|(key, _)| (key.to_owned(), None));
        let added = new.chunks(OP_ENTRIES_MAX).map(encode).map(|(key, value)| (key, Some(value)));
        let changes: Vec<_> = unused.chain(added).collect();

        let stamp = self.stamp(now);
        for (key, value) in changes {
            self.issue(stamp, Op::Metadata { mailbox: Some(inbox), key, value });
        }
    }
}

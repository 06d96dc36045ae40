//! Completes the reply to APPEND, COPY or MOVE with UIDs that were assigned after its commit (R-U2).
//!
//! Invariant: a reply gets the UIDs of all its messages or of none, because clients pair them by position (RFC 4315 §3).

use std::collections::HashMap;

use model::{EntryId, MailboxId, Uid, UidValidity};

use super::{AccountResponse, Reply};
use crate::snapshot::Snapshot;

impl AccountResponse {
    /// Takes the UIDs that the reply lacks from a later snapshot. Returns whether it now has them all,
    /// or `false` if it is not about new messages.
    pub fn learn_uids(&mut self, later: &Snapshot) -> bool {
        if let Reply::Appended { mailbox, uid_validity, uids, entries } = &mut self.reply {
            if uids.is_empty() {
                let arrived = arrivals(&self.snapshot, later, *mailbox, *uid_validity);
                let found: Option<Vec<_>> = entries.iter().map(|entry| arrived.get(entry).copied()).collect();
                *uids = found.unwrap_or_default();
            }
            return !uids.is_empty();
        }

        if let Reply::Copied { mailbox, uid_validity, uids, awaited, .. } = &mut self.reply {
            let arrived = arrivals(&self.snapshot, later, *mailbox, *uid_validity);
            let found: Option<Vec<_>> =
                awaited.iter().map(|(old, entry)| Some((*old, *arrived.get(entry)?))).collect();
            if let Some(pairs) = found {
                uids.extend(pairs);
                awaited.clear();
            }
            return awaited.is_empty();
        }
        false
    }
}

/// The messages that have appeared in a mailbox between two snapshots. None count if its UIDVALIDITY has changed.
fn arrivals(
    earlier: &Snapshot,
    later: &Snapshot,
    mailbox: MailboxId,
    uid_validity: UidValidity,
) -> HashMap<EntryId, Uid> {
    let view_in = |snapshot: &Snapshot| {
        snapshot.by_id(mailbox)?.1.view.clone().filter(|view| view.uid_validity == uid_validity)
    };
    let Some((old, new)) = view_in(earlier).zip(view_in(later)) else { return HashMap::new() };

    let added = new.changes_since(&old).added;
    added.into_iter().filter_map(new.finder()).map(|message| (message.entry, message.uid)).collect()
}

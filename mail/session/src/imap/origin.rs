//! Dovecot's X-MAILBOX and X-REAL-UID, which say where a message of a virtual mailbox is stored.

use std::collections::BTreeSet;

use account::MailboxView;
use account::reader::query::uid_ranges;
use codec::imap::mailbox::encode_name;
use codec::imap::{SearchKey, WireMailbox};
use model::{MailboxId, Uid};

use super::Imap;
use super::context::key_of_ranges;
use super::list::mailboxes_matching;

pub(super) struct Origin {
    /// The name in its wire form.
    pub(super) mailbox: String,
    pub(super) uid: Uid,
}

impl Imap {
    pub(super) fn origin(&self, view: &MailboxView, uid: Uid) -> Option<Origin> {
        let (mailbox, uid) = view.origin(uid)?;
        let (name, _) = self.user.as_ref()?.snapshot.by_id(mailbox)?;
        Some(Origin { mailbox: encode_name(name.as_str(), self.options.names), uid })
    }

    /// Replaces either search key with the UIDs that it matches in the view.
    pub(super) fn resolve_origin_key(&self, key: &mut SearchKey, view: &MailboxView) {
        let Some(user) = &self.user else { return };
        if let SearchKey::Mailbox(pattern) = key {
            let matching =
                mailboxes_matching(&user.snapshot, &WireMailbox::new(pattern.clone()), self.options.names);
            let ids: BTreeSet<MailboxId> = matching.map(|(_, view)| view.id).collect();
            *key = matching_origins(view, |mailbox, _| ids.contains(&mailbox));
        } else if let SearchKey::RealUid(set) = key {
            let runs = set.resolve(u32::MAX);
            *key = matching_origins(view, |_, uid| {
                let run = runs.get(runs.partition_point(|run| *run.end() < uid.get()));
                run.is_some_and(|run| run.contains(&uid.get()))
            });
        }
    }
}

fn matching_origins(view: &MailboxView, matches: impl Fn(MailboxId, Uid) -> bool) -> SearchKey {
    let uids = view.flags_from(0).map(|message| message.uid);
    let found = uids.filter(|uid| view.origin(*uid).is_some_and(|(mailbox, uid)| matches(mailbox, uid)));
    key_of_ranges(&uid_ranges(found.collect::<Vec<_>>()))
}

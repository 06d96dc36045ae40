//! Gives the messages that a guest appends, copies or moves the guest's private `\Seen`.
//!
//! A private flag belongs to a UID, which may be assigned only after the commit. It is therefore a second change.

use model::rights::Right;
use model::{Flag, SystemFlag, Uid};

use super::{Guest, SeenFlag};
use crate::api::{Change, EditFlags, FlagEdit, MailboxRef, NewMessage, Reply, Request, SeenChange};
use crate::snapshot::Snapshot;

const SEEN: Flag = Flag::System(SystemFlag::Seen);

/// Which of the messages that one request adds are seen.
pub struct AddedSeen {
    reader: String,
    messages: SeenMessages,
}

enum SeenMessages {
    /// For each appended message, whether it is seen.
    Appended(Vec<bool>),
    /// The source UIDs of the seen messages, ascending.
    Copied(Vec<Uid>),
}

impl Guest {
    /// Call this with a request as the guest made it, before [`Self::authorize`].
    pub fn added_seen(&self, seen: &Snapshot, request: &Request) -> Option<AddedSeen> {
        let Request::Change(change) = request else { return None };
        let (_, rights) = self.lookup(change.destination()?)?;
        if self.seen == SeenFlag::Shared || !rights.contains(Right::Seen) {
            return None;
        }

        let messages = if let Change::Copy { from, uids, .. } | Change::Move { from, uids, .. } = change {
            let source = seen.by_id(from.mailbox)?.1.view.as_ref()?;
            let is_seen = |uid: &Uid| {
                source.flags_of_known(*uid).is_some_and(|marks| marks.flags.contains(SystemFlag::Seen))
            };
            let mut uids: Vec<Uid> = uids.iter().copied().filter(is_seen).collect();
            uids.sort_unstable();
            SeenMessages::Copied(uids)
        } else {
            let is_seen = |message: &NewMessage| message.flags.contains(&SEEN);
            SeenMessages::Appended(request.added()?.messages.iter().map(is_seen).collect())
        };
        Some(AddedSeen { reader: self.who.user.clone(), messages })
    }
}

impl AddedSeen {
    /// The change that follows the request's reply, if one is needed. It is authorized already.
    pub fn change_after(&self, reply: &Reply) -> Option<Change> {
        let (Reply::Appended { mailbox, uid_validity, .. } | Reply::Copied { mailbox, uid_validity, .. }) =
            reply
        else {
            return None;
        };
        let uids: Vec<Uid> = match (&self.messages, reply) {
            (SeenMessages::Appended(seen), Reply::Appended { uids, .. }) => {
                uids.iter().zip(seen).filter(|(_, is_seen)| **is_seen).map(|(uid, _)| *uid).collect()
            }
            (SeenMessages::Copied(seen), Reply::Copied { uids, .. }) => {
                let pairs = uids.iter().filter(|(source, _)| seen.binary_search(source).is_ok());
                pairs.map(|(_, copy)| *copy).collect()
            }
            _ => Vec::new(),
        };
        if uids.is_empty() {
            return None;
        }

        let mailbox = MailboxRef { mailbox: *mailbox, uid_validity: Some(*uid_validity) };
        let edit = EditFlags { mailbox, uids, edit: FlagEdit::Add, flags: vec![SEEN], unchanged_since: None };
        Some(Change::PrivateSeen { reader: self.reader.clone(), change: SeenChange::Edit(edit) })
    }
}

//! Checks a guest's requests against the ACLs, and rewrites them for the account.

use model::rights::{Right, Rights};
use model::{Flag, MailboxId, MailboxName, Uid};

use super::{Guest, Purpose, SeenFlag};
use crate::api::metadata::Annotation;
use crate::api::{Append, Change, EditFlags, FlagEdit, NewMessage, Request, SeenChange};
use crate::snapshot::Snapshot;

/// Maximum mailboxes that one user can add to another's subscriptions.
const ANNOUNCED_MAX: usize = 200;

/// The rights that allow changing some flag.
const FLAG_RIGHTS: [Right; 3] = [Right::Seen, Right::Write, Right::Trash];

/// Why a guest's request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// Also hides the existence of a mailbox from a user who may not see it (RFC 4314 §6).
    #[error("Mailbox does not exist")]
    NoMailbox,
    #[error("Permission denied")]
    NoRight,
    #[error("In others' mailboxes only metadata below /shared can be set")]
    PrivateMetadata,
    #[error("At most {ANNOUNCED_MAX} mailboxes of one user are announced")]
    TooManyAnnounced,
}

impl Guest {
    /// Returns the request to send to the account. `seen` is the last result of [`Self::restrict`].
    pub fn authorize(&self, seen: &Snapshot, request: Request) -> Result<Request, Denied> {
        match request {
            Request::Change(change) => self.authorize_change(seen, change).map(Request::Change),
            Request::Scan(_) | Request::Translate { .. } => Ok(request),
            Request::Maintenance(_)
            | Request::Numbering(_)
            | Request::Sync(_)
            | Request::Import(_)
            | Request::Explain(_) => Err(Denied::NoRight),
        }
    }

    fn local(&self, name: &MailboxName) -> Result<MailboxName, Denied> {
        self.local_name(name).ok_or(Denied::NoMailbox)
    }

    fn rights_named(&self, name: &MailboxName) -> Result<Rights, Denied> {
        self.lookup(name).map(|(_, rights)| rights).ok_or(Denied::NoMailbox)
    }

    /// Checks the create right on the nearest existing ancestor, even if the guest cannot see that ancestor. In a public
    /// namespace, INBOX is the ancestor of all.
    fn may_create(&self, name: &MailboxName) -> Result<(), Denied> {
        let parents = std::iter::successors(self.local(name)?.parent(), MailboxName::parent);
        let top = self.public_rights.map(|_| MailboxName::inbox());
        let above = parents.chain(top).find_map(|parent| self.lookup_local(&parent));

        match above.map(|(_, rights)| rights).filter(|rights| !rights.is_empty()) {
            Some(rights) => require(rights, Right::Create),
            None if self.public_rights.is_some() => Err(Denied::NoRight),
            None => Err(Denied::NoMailbox),
        }
    }

    fn authorize_change(&self, seen: &Snapshot, change: Change) -> Result<Change, Denied> {
        Ok(match change {
            Change::Append(append) => Change::Append(self.append(append)?),
            Change::Replace { from, uid, append } => {
                let source = self.rights(seen, from.mailbox);
                require(source, Right::Trash)?;
                require(source, Right::Expunge)?;
                Change::Replace { from, uid, append: self.append(append)? }
            }
            Change::Copy { from, uids, to } => {
                self.may_copy(seen, from.mailbox, &uids, &to)?;
                Change::Copy { from, uids, to: self.local(&to)? }
            }
            Change::Move { from, uids, to } => {
                self.may_copy(seen, from.mailbox, &uids, &to)?;
                let source = self.rights(seen, from.mailbox);
                require(source, Right::Trash)?;
                require(source, Right::Expunge)?;
                Change::Move { from, uids, to: self.local(&to)? }
            }
            Change::EditFlags(edit) => self.edit_flags(seen, edit)?,
            Change::Expunge { mailbox, which } => {
                require(self.rights(seen, mailbox.mailbox), Right::Expunge)?;
                Change::Expunge { mailbox, which }
            }
            Change::Create { name, special_use: _ } => {
                self.may_create(&name)?;
                Change::Create { name: self.local(&name)?, special_use: None }
            }
            Change::Delete { name } => {
                require(self.rights_named(&name)?, Right::Delete)?;
                Change::Delete { name: self.local(&name)? }
            }
            Change::Rename { from, to } => {
                require(self.rights_named(&from)?, Right::Delete)?;
                self.may_create(&to)?;
                Change::Rename { from: self.local(&from)?, to: self.local(&to)? }
            }
            Change::Subscribe { name, on } => self.announce(name, on)?,
            Change::Annotate { mailbox: Some(name), changes } => {
                let rights = self.rights_named(&name)?;
                let is_shared = |change: &Annotation| match change {
                    Annotation::Value { key, .. } => key.is_shared(),
                    Annotation::SpecialUse(_) => false,
                };
                if !changes.is_empty() {
                    require(rights, Right::Write)?;
                }
                if !changes.iter().all(is_shared) {
                    return Err(Denied::PrivateMetadata);
                }
                Change::Annotate { mailbox: Some(self.local(&name)?), changes }
            }
            Change::Annotate { mailbox: None, changes } if changes.is_empty() => {
                Change::Annotate { mailbox: None, changes }
            }
            Change::Grant { mailbox, grants } => {
                let rights = self.rights_named(&mailbox)?;
                // An empty grant only refreshes the snapshot, which MYRIGHTS also needs.
                if !grants.is_empty() {
                    require(rights, Right::Administer)?;
                }
                Change::Grant { mailbox: self.local(&mailbox)?, grants }
            }
            Change::Annotate { mailbox: None, .. }
            | Change::PrivateSeen { .. }
            | Change::EditScript(_)
            | Change::Discard(_)
            | Change::RecordSieveHistory(_) => return Err(Denied::NoRight),
        })
    }

    /// A copy keeps its flags, so the guest needs the right to set each of them at the destination (RFC 4314 §4).
    fn may_copy(
        &self,
        seen: &Snapshot,
        from: MailboxId,
        uids: &[Uid],
        to: &MailboxName,
    ) -> Result<(), Denied> {
        let rights = self.rights_named(to)?;
        require(rights, Right::Insert)?;

        let view = seen.by_id(from).and_then(|(_, entry)| entry.view.as_ref()).ok_or(Denied::NoMailbox)?;
        for message in uids.iter().filter_map(|uid| view.flags_of(*uid)) {
            message
                .flags
                .iter()
                .try_for_each(|flag| require(rights, Right::to_change(&Flag::System(flag))))?;
            if !message.keywords().is_empty() {
                require(rights, Right::Write)?;
            }
        }
        Ok(())
    }

    /// Authorizes an APPEND, and drops flags that the guest could not set with STORE (RFC 4314 §4).
    fn append(&self, append: Append) -> Result<Append, Denied> {
        let rights = self.rights_named(&append.mailbox)?;
        if !(self.purpose == Purpose::Delivery && rights.contains(Right::Post)) {
            require(rights, Right::Insert)?;
        }

        // A private `\Seen` is set afterwards ([`super::AddedSeen`]).
        let rights = match self.seen {
            SeenFlag::Shared => rights,
            SeenFlag::Private => rights.without(Right::Seen.into()),
        };
        let may_set = |flag: &Flag| rights.contains(Right::to_change(flag));
        let message = |mut message: NewMessage| {
            message.flags.retain(may_set);
            message
        };
        let messages = append.messages.into_iter().map(message).collect();
        Ok(Append { mailbox: self.local(&append.mailbox)?, messages, ..append })
    }

    /// "STORE operation SHOULD NOT fail if the user has rights to modify at least one flag specified" (RFC 4314 §4).
    fn edit_flags(&self, seen: &Snapshot, mut edit: EditFlags) -> Result<Change, Denied> {
        let rights = self.rights(seen, edit.mailbox.mailbox);
        match edit.edit {
            FlagEdit::Replace | FlagEdit::ReplaceWithin(_) => {
                if !rights.contains_any(Rights::of(&FLAG_RIGHTS)) {
                    return Err(Denied::NoRight);
                }
                edit.edit = FlagEdit::ReplaceWithin(rights);
            }
            FlagEdit::Add | FlagEdit::Remove => {
                let names_flags = !edit.flags.is_empty();
                edit.flags.retain(|flag| rights.contains(Right::to_change(flag)));
                if names_flags && edit.flags.is_empty() {
                    return Err(Denied::NoRight);
                }
            }
        }

        Ok(match self.seen {
            SeenFlag::Shared => Change::EditFlags(edit),
            SeenFlag::Private => {
                Change::PrivateSeen { reader: self.who.user.clone(), change: SeenChange::Edit(edit) }
            }
        })
    }

    /// Lets the guest subscribe this account to one of the guest's mailboxes, so that clients show a newly
    /// shared mailbox.
    fn announce(&self, name: MailboxName, on: bool) -> Result<Change, Denied> {
        if !self.is_guest_mailbox(&name) {
            return Err(Denied::NoRight);
        }
        if on && self.announced >= ANNOUNCED_MAX {
            return Err(Denied::TooManyAnnounced);
        }
        Ok(Change::Subscribe { name, on })
    }
}

fn require(rights: Rights, right: Right) -> Result<(), Denied> {
    if rights.contains(right) { Ok(()) } else { Err(Denied::NoRight) }
}

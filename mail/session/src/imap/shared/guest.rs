//! Enforces ACLs (RFC 4314) for a guest: a user whose session runs in another user's account.
//!
//! Invariants:
//! - The session works on filtered snapshots, so no command can reveal data that the guest may not see. If
//!   access to the selected mailbox is revoked, the mailbox appears deleted.
//! - Forbidden changes never reach the account. They are checked by [`Guest::authorize`], except that FETCH
//!   checks the right to set `\Seen` itself, when it starts.
//! - Mailbox names are those that the guest's client uses, below `root`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use account::api::metadata::Annotation;
use account::api::{Append, EditFlags, FlagEdit, NewMessage};
use account::snapshot::MailboxEntry;
use account::{Change, Request, Snapshot};
use codec::imap::Code;
use model::name::SEPARATOR;
use model::rights::{AclPrincipal, Right, Rights};
use model::{Flag, MailboxId, MailboxName};

use super::SharedAccount;
use crate::GuestLogin;
use crate::imap::{Imap, TaggedReply, no};

/// Maximum mailboxes that one user can add to another's subscriptions. Others must be accessed by name.
const ANNOUNCED_MAX: usize = 200;

/// The rights that allow changing some flag.
const FLAG_RIGHTS: [Right; 3] = [Right::Seen, Right::Write, Right::Trash];

/// A user who is accessing another user's account.
pub(in crate::imap) struct Guest {
    who: AclPrincipal,
    /// The prefix under which the guest sees this account's mailboxes, such as `shared/bob@example.org`.
    root: MailboxName,
    /// Number of this account's subscriptions that name the guest's mailboxes.
    announced: usize,
    subscribed: Arc<BTreeSet<MailboxName>>,
    /// Every mailbox of the account with the guest's rights on it, which are usually empty.
    known: BTreeMap<MailboxName, (MailboxId, Rights)>,
}

impl Guest {
    /// Returns `None` if the account's own user arrives through another account. That user sees every
    /// mailbox, without a prefix.
    pub(in crate::imap) fn new(visitor: GuestLogin) -> Option<Self> {
        let GuestLogin { who, root, subscribed, condstore: _, qresync: _, modes: _ } = visitor;
        root.map(|root| Self {
            who,
            root,
            announced: 0,
            subscribed: Arc::new(subscribed),
            known: BTreeMap::new(),
        })
    }

    /// Canonical name of the guest.
    pub(in crate::imap) fn user(&self) -> &str {
        &self.who.user
    }

    /// Whether the name is `root` or below it.
    pub(in crate::imap) fn contains(&self, name: &MailboxName) -> bool {
        name.is_below(&self.root) || *name == self.root
    }

    /// This account as the guest's own session addresses it.
    pub(in crate::imap) fn host(&self) -> SharedAccount {
        SharedAccount { user: self.root.leaf().into(), root: Some(self.root.clone()) }
    }

    pub(in crate::imap) fn rights(&self, seen: &Snapshot, mailbox: MailboxId) -> Rights {
        seen.access.get(mailbox).map_or(Rights::NONE, |list| list.rights_of(&self.who))
    }

    /// Builds the snapshot that the guest may see, and refreshes the cached rights.
    pub(in crate::imap) fn restrict(&mut self, whole: &Snapshot) -> Arc<Snapshot> {
        let mut mailboxes: BTreeMap<MailboxName, MailboxEntry> = BTreeMap::new();
        let mut metadata = Vec::new();
        self.known.clear();

        for (name, entry) in &whole.mailboxes {
            let Some(view) = &entry.view else { continue };
            let rights = self.rights(whole, view.id);
            let listed = rights.contains(Right::Lookup);
            let readable = rights.contains(Right::Read);

            // A mailbox cannot be shared if its prefixed name is too long.
            let name = MailboxName::new(&format!("{}{SEPARATOR}{name}", self.root));
            let Ok(name) = name else { continue };
            self.known.insert(name.clone(), (view.id, rights));
            if !listed && !readable {
                continue;
            }

            let parents = std::iter::successors(name.parent(), MailboxName::parent);
            for parent in parents.take_while(|parent| parent.is_below(&self.root) || *parent == self.root) {
                mailboxes.entry(parent).or_insert(MailboxEntry { view: None, special_use: None });
            }
            if readable {
                let values = whole.metadata.values(Some(view.id));
                let shared = values.filter(|(key, _)| key.is_shared());
                metadata.extend(shared.map(|(key, value)| (Some(view.id), key.clone(), Arc::clone(value))));
            }

            // Special use applies only to the mailbox's owner.
            let entry = MailboxEntry { view: readable.then(|| Arc::clone(view)), special_use: None };
            mailboxes.insert(name, entry);
        }

        self.announced = whole.subscriptions.iter().filter(|name| self.is_guest_mailbox(name)).count();
        Arc::new(Snapshot {
            account: whole.account,
            epoch: whole.epoch,
            lsn: whole.lsn,
            mailboxes: mailboxes.into_iter().collect(),
            subscriptions: Arc::clone(&self.subscribed),
            metadata: Arc::new(metadata.into_iter().collect()),
            scripts: Arc::default(),
            access: Arc::clone(&whole.access),
            used_bytes: 0,
            quota: Arc::default(),
            messages: 0,
            last_own: whole.last_own,
            pending_uids: 0,
            pending_uid_usage: std::collections::BTreeMap::new(),
            unadopted: whole.unadopted.clone(),
            missing_usage: std::collections::BTreeMap::new(),
            shown: None,
        })
    }

    /// Whether the name denotes one of the guest's mailboxes in this account's shared namespace.
    fn is_guest_mailbox(&self, name: &MailboxName) -> bool {
        let prefix = self.root.parent();
        let rest =
            prefix.and_then(|prefix| name.as_str().strip_prefix(prefix.as_str())?.strip_prefix(SEPARATOR));
        let below = rest.and_then(|rest| rest.strip_prefix(&self.who.user));
        below.is_some_and(|below| below.starts_with(SEPARATOR))
    }

    /// Strips `root` to get the mailbox's name within the account.
    pub(in crate::imap) fn local_name(&self, name: &MailboxName) -> Result<MailboxName, TaggedReply> {
        let rest =
            name.as_str().strip_prefix(self.root.as_str()).and_then(|rest| rest.strip_prefix(SEPARATOR));
        rest.and_then(|rest| MailboxName::new(rest).ok()).ok_or_else(nonexistent)
    }

    /// Returns the mailbox's ID and the guest's rights, if the guest has any.
    pub(in crate::imap) fn lookup(&self, name: &MailboxName) -> Option<(MailboxId, Rights)> {
        self.known.get(&self.spelling(name)).copied().filter(|(_, rights)| !rights.is_empty())
    }

    /// The name as the account spells it. Rights are checked on the mailbox that the account will use.
    fn spelling(&self, name: &MailboxName) -> MailboxName {
        name.spelling_in(&|name| self.known.contains_key(name), &|| self.known.keys())
    }

    /// The guest's rights on the named mailbox. Fails with NONEXISTENT if there are none.
    fn rights_named(&self, name: &MailboxName) -> Result<Rights, TaggedReply> {
        self.lookup(name).map(|(_, rights)| rights).ok_or_else(nonexistent)
    }

    /// Checks the create right on the nearest existing ancestor, even if the guest cannot see that ancestor.
    fn may_create(&self, name: &MailboxName) -> Result<(), TaggedReply> {
        let mut parents = std::iter::successors(name.parent(), MailboxName::parent);
        let above =
            parents.find_map(|parent| self.known.get(&self.spelling(&parent))).map(|(_, rights)| *rights);
        let above = above.filter(|rights| !rights.is_empty()).ok_or_else(nonexistent)?;
        require(above, Right::Create)
    }

    /// Checks the guest's rights and rewrites the request for the account, or returns the NO response.
    fn authorize(&self, seen: &Snapshot, request: Request) -> Result<Request, TaggedReply> {
        match request {
            Request::Change(change) => self.authorize_change(seen, change).map(Request::Change),
            Request::Scan(_) | Request::Translate { .. } => Ok(request),
            Request::Maintenance(_)
            | Request::Numbering(_)
            | Request::Sync(_)
            | Request::Import(_)
            | Request::Explain(_) => Err(denied()),
        }
    }

    fn authorize_change(&self, seen: &Snapshot, change: Change) -> Result<Change, TaggedReply> {
        Ok(match change {
            Change::Append(append) => Change::Append(self.append(append)?),
            Change::Replace { from, uid, append } => {
                let source = self.rights(seen, from.mailbox);
                require(source, Right::Trash)?;
                require(source, Right::Expunge)?;
                Change::Replace { from, uid, append: self.append(append)? }
            }
            Change::Copy { from, uids, to } => {
                require(self.rights_named(&to)?, Right::Insert)?;
                Change::Copy { from, uids, to: self.local_name(&to)? }
            }
            Change::Move { from, uids, to } => {
                require(self.rights_named(&to)?, Right::Insert)?;
                let source = self.rights(seen, from.mailbox);
                require(source, Right::Trash)?;
                require(source, Right::Expunge)?;
                Change::Move { from, uids, to: self.local_name(&to)? }
            }
            Change::EditFlags(edit) => self.edit_flags(seen, edit)?,
            Change::Expunge { mailbox, which } => {
                require(self.rights(seen, mailbox.mailbox), Right::Expunge)?;
                Change::Expunge { mailbox, which }
            }
            Change::Create { name, special_use: _ } => {
                self.may_create(&name)?;
                Change::Create { name: self.local_name(&name)?, special_use: None }
            }
            Change::Delete { name } => {
                require(self.rights_named(&name)?, Right::Delete)?;
                Change::Delete { name: self.local_name(&name)? }
            }
            Change::Rename { from, to } => {
                require(self.rights_named(&from)?, Right::Delete)?;
                self.may_create(&to)?;
                Change::Rename { from: self.local_name(&from)?, to: self.local_name(&to)? }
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
                    return Err(no(
                        Code::NoPerm,
                        "In others' mailboxes only metadata below /shared can be set",
                    ));
                }
                Change::Annotate { mailbox: Some(self.local_name(&name)?), changes }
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
                Change::Grant { mailbox: self.local_name(&mailbox)?, grants }
            }
            Change::Annotate { mailbox: None, .. }
            | Change::EditScript(_)
            | Change::RecordSieveHistory(_) => return Err(denied()),
        })
    }

    /// Authorizes an APPEND, and drops flags that the guest could not set with STORE (RFC 4314 §4).
    fn append(&self, append: Append) -> Result<Append, TaggedReply> {
        let rights = self.rights_named(&append.mailbox)?;
        require(rights, Right::Insert)?;
        let may_set = |flag: &Flag| rights.contains(Right::to_change(flag));
        let message = |mut message: NewMessage| {
            message.flags.retain(may_set);
            message
        };
        let messages = append.messages.into_iter().map(message).collect();
        Ok(Append { mailbox: self.local_name(&append.mailbox)?, messages, ..append })
    }

    /// "STORE operation SHOULD NOT fail if the user has rights to modify at least one flag specified" (RFC 4314 §4).
    fn edit_flags(&self, seen: &Snapshot, mut edit: EditFlags) -> Result<Change, TaggedReply> {
        let rights = self.rights(seen, edit.mailbox.mailbox);
        match edit.edit {
            FlagEdit::Replace | FlagEdit::ReplaceWithin(_) => {
                if !rights.contains_any(Rights::of(&FLAG_RIGHTS)) {
                    return Err(denied());
                }
                edit.edit = FlagEdit::ReplaceWithin(rights);
            }
            FlagEdit::Add | FlagEdit::Remove => {
                let names_flags = !edit.flags.is_empty();
                edit.flags.retain(|flag| rights.contains(Right::to_change(flag)));
                if names_flags && edit.flags.is_empty() {
                    return Err(denied());
                }
            }
        }
        Ok(Change::EditFlags(edit))
    }

    /// Lets the guest subscribe this account to one of the guest's mailboxes, so that clients show a newly
    /// shared mailbox.
    fn announce(&self, name: MailboxName, on: bool) -> Result<Change, TaggedReply> {
        if !self.is_guest_mailbox(&name) {
            return Err(denied());
        }
        if on && self.announced >= ANNOUNCED_MAX {
            return Err(no(
                Code::Limit,
                format!("At most {ANNOUNCED_MAX} mailboxes of one user are announced"),
            ));
        }
        Ok(Change::Subscribe { name, on })
    }
}

fn require(rights: Rights, right: Right) -> Result<(), TaggedReply> {
    if rights.contains(right) { Ok(()) } else { Err(denied()) }
}

fn denied() -> TaggedReply {
    no(Code::NoPerm, "Permission denied")
}

/// Hides the existence of a mailbox from a user who may not see it (RFC 4314 §6).
fn nonexistent() -> TaggedReply {
    no(Code::Nonexistent, "Mailbox does not exist")
}

impl Imap {
    /// The rights of this session's user on a mailbox.
    pub(in crate::imap) fn rights_in(&self, mailbox: MailboxId) -> Rights {
        let guest = self.user.as_ref().and_then(|user| Some((user.guest.as_ref()?, &user.snapshot)));
        guest.map_or(Rights::ALL, |(guest, seen)| guest.rights(seen, mailbox))
    }

    /// Whether the user can modify the mailbox at all. If not, SELECT must return READ-ONLY (RFC 4314 §5.2).
    pub(in crate::imap) fn may_change(&self, mailbox: MailboxId) -> bool {
        let any = [Right::Insert, Right::Expunge, Right::Seen, Right::Write, Right::Trash];
        !self.options.reads_only && self.rights_in(mailbox).contains_any(Rights::of(&any))
    }

    /// Checks and rewrites a guest's request. Requests of the account's own user pass unchanged.
    pub(in crate::imap) fn authorize(&self, request: Request) -> Result<Request, TaggedReply> {
        match self.user.as_ref().and_then(|user| Some((user.guest.as_ref()?, &user.snapshot))) {
            Some((guest, seen)) => guest.authorize(seen, request),
            None => Ok(request),
        }
    }
}

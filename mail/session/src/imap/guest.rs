//! A session in somebody else's account (RFC 4314): what its user sees of that, and what he may do there.
//!
//! Invariants
//! - What a guest may not see is not in the snapshots that his session works with, so that no command can tell him of it. A mailbox
//!   that is taken from him while he has it selected is gone, like one that was deleted.
//! - What he may not do never reaches the account: every request passes [`Guest::allowed`].
//! - Names are those that his client uses, below `root`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use account::door::{Append, EditFlags, FlagEdit, NewMessage};
use account::metadata::Annotation;
use account::snapshot::MailboxEntry;
use account::{Request, Snapshot};
use codec::imap::Code;
use model::name::SEPARATOR;
use model::rights::{Right, Rights, Who};
use model::{Flag, MailboxId, MailboxName};

use super::abroad::Host;
use super::{Ending, Imap, no};
use crate::Visitor;

/// Mailboxes of which one user can have another one told. Beyond that, whoever wants to see more asks for them by name.
const ANNOUNCED_MAX: usize = 200;

/// Flags that somebody may change who may change any.
const FLAG_RIGHTS: [Right; 3] = [Right::Seen, Right::Write, Right::Trash];

/// Somebody in an account that is not his.
pub(super) struct Guest {
    who: Who,
    /// Where his client sees the mailboxes of this account, as `shared/bob@example.org`.
    root: MailboxName,
    /// Subscriptions of the account that he made already.
    announced: usize,
    subscribed: Arc<BTreeSet<MailboxName>>,
    /// All mailboxes that there are, and what he may do in each: nothing, in most.
    known: BTreeMap<MailboxName, (MailboxId, Rights)>,
}

impl Guest {
    /// `None` for the owner himself, who comes by way of another account: he sees everything, under its own name.
    pub(super) fn new(visitor: Visitor) -> Option<Self> {
        let Visitor { who, root, subscribed, condstore: _, qresync: _ } = visitor;
        root.map(|root| Self {
            who,
            root,
            announced: 0,
            subscribed: Arc::new(subscribed),
            known: BTreeMap::new(),
        })
    }

    /// Canonical name of the guest.
    pub(super) fn user(&self) -> &str {
        &self.who.user
    }

    /// Whether a name is one of a mailbox of this account.
    pub(super) fn has(&self, name: &MailboxName) -> bool {
        name.is_below(&self.root) || *name == self.root
    }

    /// The way by which he came here.
    pub(super) fn host(&self) -> Host {
        Host { user: self.root.leaf().into(), root: Some(self.root.clone()) }
    }

    fn rights(&self, seen: &Snapshot, mailbox: MailboxId) -> Rights {
        seen.access.get(mailbox).map_or(Rights::NONE, |list| list.rights_of(&self.who))
    }

    /// The account as this guest sees it.
    pub(super) fn seen(&mut self, whole: &Snapshot) -> Arc<Snapshot> {
        let mut mailboxes: BTreeMap<MailboxName, MailboxEntry> = BTreeMap::new();
        let mut metadata = Vec::new();
        self.known.clear();
        for (name, entry) in &whole.mailboxes {
            let Some(view) = &entry.view else { continue };
            let rights = self.rights(whole, view.id);
            let (listed, readable) = (rights.contains(Right::Lookup), rights.contains(Right::Read));
            // One whose name becomes too long for a name cannot be shared.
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
            // What a mailbox is for, it is for its owner.
            let entry = MailboxEntry { view: readable.then(|| Arc::clone(view)), special_use: None };
            mailboxes.insert(name, entry);
        }
        self.announced = whole.subscriptions.iter().filter(|name| self.is_own(name)).count();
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
            unnumbered: 0,
            unnumbered_room: std::collections::BTreeMap::new(),
            shown: None,
        })
    }

    /// Whether a name is one under which the owner of this account sees a mailbox of the guest's.
    fn is_own(&self, name: &MailboxName) -> bool {
        let prefix = self.root.parent();
        let rest =
            prefix.and_then(|prefix| name.as_str().strip_prefix(prefix.as_str())?.strip_prefix(SEPARATOR));
        let below = rest.and_then(|rest| rest.strip_prefix(&self.who.user));
        below.is_some_and(|below| below.starts_with(SEPARATOR))
    }

    /// The name that the account knows.
    pub(super) fn inward(&self, name: &MailboxName) -> Result<MailboxName, Ending> {
        let rest =
            name.as_str().strip_prefix(self.root.as_str()).and_then(|rest| rest.strip_prefix(SEPARATOR));
        rest.and_then(|rest| MailboxName::new(rest).ok()).ok_or_else(not_there)
    }

    /// A mailbox in which he may do anything, and what.
    pub(super) fn known(&self, name: &MailboxName) -> Option<(MailboxId, Rights)> {
        self.known.get(&self.spelling(name)).copied().filter(|(_, rights)| !rights.is_empty())
    }

    /// The name as the account spells it. Rights are checked on the mailbox that the account will use.
    fn spelling(&self, name: &MailboxName) -> MailboxName {
        name.spelling_in(&|name| self.known.contains_key(name), &|| self.known.keys())
    }

    /// What the guest may do in the mailbox of this name.
    fn rights_named(&self, name: &MailboxName) -> Result<Rights, Ending> {
        self.known(name).map(|(_, rights)| rights).ok_or_else(not_there)
    }

    /// Whether he may make a mailbox of this name: that is for the nearest mailbox above it to say, also if he does not see it.
    fn may_create(&self, name: &MailboxName) -> Result<(), Ending> {
        let mut parents = std::iter::successors(name.parent(), MailboxName::parent);
        let above =
            parents.find_map(|parent| self.known.get(&self.spelling(&parent))).map(|(_, rights)| *rights);
        let above = above.filter(|rights| !rights.is_empty()).ok_or_else(not_there)?;
        permit(above, Right::Create)
    }

    /// The request as the account is to do it, or the answer that it deserves.
    fn allowed(&self, seen: &Snapshot, request: Request) -> Result<Request, Ending> {
        Ok(match request {
            Request::Append(append) => Request::Append(self.append(append)?),
            Request::Replace { from, uid, append } => {
                let source = self.rights(seen, from.mailbox);
                permit(source, Right::Trash)?;
                permit(source, Right::Expunge)?;
                Request::Replace { from, uid, append: self.append(append)? }
            }
            Request::Copy { from, uids, to } => {
                permit(self.rights_named(&to)?, Right::Insert)?;
                Request::Copy { from, uids, to: self.inward(&to)? }
            }
            Request::Move { from, uids, to } => {
                permit(self.rights_named(&to)?, Right::Insert)?;
                let source = self.rights(seen, from.mailbox);
                permit(source, Right::Trash)?;
                permit(source, Right::Expunge)?;
                Request::Move { from, uids, to: self.inward(&to)? }
            }
            Request::EditFlags(edit) => self.edit_flags(seen, edit)?,
            Request::Expunge { mailbox, which } => {
                permit(self.rights(seen, mailbox.mailbox), Right::Expunge)?;
                Request::Expunge { mailbox, which }
            }
            Request::Create { name, special_use: _ } => {
                self.may_create(&name)?;
                Request::Create { name: self.inward(&name)?, special_use: None }
            }
            Request::Delete { name } => {
                permit(self.rights_named(&name)?, Right::Delete)?;
                Request::Delete { name: self.inward(&name)? }
            }
            Request::Rename { from, to } => {
                permit(self.rights_named(&from)?, Right::Delete)?;
                self.may_create(&to)?;
                Request::Rename { from: self.inward(&from)?, to: self.inward(&to)? }
            }
            Request::Subscribe { name, on } => self.announce(name, on)?,
            Request::Annotate { mailbox: Some(name), changes } => {
                let rights = self.rights_named(&name)?;
                let is_shared = |change: &Annotation| match change {
                    Annotation::Value { key, .. } => key.is_shared(),
                    Annotation::SpecialUse(_) => false,
                };
                if !changes.is_empty() {
                    permit(rights, Right::Write)?;
                }
                if !changes.iter().all(is_shared) {
                    return Err(no(
                        Code::NoPerm,
                        "In others' mailboxes only metadata below /shared can be set",
                    ));
                }
                Request::Annotate { mailbox: Some(self.inward(&name)?), changes }
            }
            Request::Annotate { mailbox: None, changes } if changes.is_empty() => {
                Request::Annotate { mailbox: None, changes }
            }
            Request::Grant { mailbox, grants } => {
                let rights = self.rights_named(&mailbox)?;
                // To look is what MYRIGHTS does, too.
                if !grants.is_empty() {
                    permit(rights, Right::Administer)?;
                }
                Request::Grant { mailbox: self.inward(&mailbox)?, grants }
            }
            look @ (Request::Discover | Request::Observe { .. } | Request::Translate { .. }) => look,
            Request::Annotate { mailbox: None, .. }
            | Request::Script(_)
            | Request::Remember(_)
            | Request::Settle
            | Request::Exchange(_)
            | Request::Import(_)
            | Request::Explain(_)
            | Request::Number
            | Request::MoveHomes { .. }
            | Request::RebuildIndex
            | Request::Purge
            | Request::Restore(_) => return Err(denied()),
        })
    }

    /// Flags that the guest could not set on a message that is there do not come with a new one, either (RFC 4314 §4).
    fn append(&self, append: Append) -> Result<Append, Ending> {
        let rights = self.rights_named(&append.mailbox)?;
        permit(rights, Right::Insert)?;
        let may_set = |flag: &Flag| rights.contains(Right::to_change(flag));
        let message = |mut message: NewMessage| {
            message.flags.retain(may_set);
            message
        };
        let messages = append.messages.into_iter().map(message).collect();
        Ok(Append { mailbox: self.inward(&append.mailbox)?, messages, ..append })
    }

    /// "STORE operation SHOULD NOT fail if the user has rights to modify at least one flag specified" (RFC 4314 §4).
    fn edit_flags(&self, seen: &Snapshot, mut edit: EditFlags) -> Result<Request, Ending> {
        let rights = self.rights(seen, edit.mailbox.mailbox);
        match edit.edit {
            FlagEdit::Replace | FlagEdit::ReplaceWithin(_) => {
                if !rights.contains_any(Rights::of(&FLAG_RIGHTS)) {
                    return Err(denied());
                }
                edit.edit = FlagEdit::ReplaceWithin(rights);
            }
            FlagEdit::Add | FlagEdit::Remove => {
                edit.flags.retain(|flag| rights.contains(Right::to_change(flag)));
                if edit.flags.is_empty() {
                    return Err(denied());
                }
            }
        }
        Ok(Request::EditFlags(edit))
    }

    /// Whoever shares a mailbox with the owner of this account has him subscribed to it, so that his client shows it.
    fn announce(&self, name: MailboxName, on: bool) -> Result<Request, Ending> {
        if !self.is_own(&name) {
            return Err(denied());
        }
        if on && self.announced >= ANNOUNCED_MAX {
            return Err(no(
                Code::Limit,
                format!("At most {ANNOUNCED_MAX} mailboxes of one user are announced"),
            ));
        }
        Ok(Request::Subscribe { name, on })
    }
}

fn permit(rights: Rights, right: Right) -> Result<(), Ending> {
    if rights.contains(right) { Ok(()) } else { Err(denied()) }
}

fn denied() -> Ending {
    no(Code::NoPerm, "Permission denied")
}

/// Whoever may not see a mailbox is not told that there is one (RFC 4314 §6).
fn not_there() -> Ending {
    no(Code::Nonexistent, "Mailbox does not exist")
}

impl Imap {
    /// What this session's user may do in a mailbox.
    pub(super) fn rights_in(&self, mailbox: MailboxId) -> Rights {
        let guest = self.user.as_ref().and_then(|user| Some((user.guest.as_ref()?, &user.snapshot)));
        guest.map_or(Rights::ALL, |(guest, seen)| guest.rights(seen, mailbox))
    }

    /// Whether he can change anything in it. "The server [...] MUST return READ-ONLY" to others (RFC 4314 §5.2).
    pub(super) fn may_change(&self, mailbox: MailboxId) -> bool {
        let any = [Right::Insert, Right::Expunge, Right::Seen, Right::Write, Right::Trash];
        !self.options.reads_only && self.rights_in(mailbox).contains_any(Rights::of(&any))
    }

    /// A request as the account is to do it, or the answer that it deserves.
    pub(super) fn allowed(&self, request: Request) -> Result<Request, Ending> {
        match self.user.as_ref().and_then(|user| Some((user.guest.as_ref()?, &user.snapshot))) {
            Some((guest, seen)) => guest.allowed(seen, request),
            None => Ok(request),
        }
    }
}

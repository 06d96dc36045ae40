//! Creating, deleting, renaming and subscribing to mailboxes.
//!
//! A child refers to its parent by id, so renaming a whole subtree is one operation. An implicit parent is
//! created and deleted at once. It keeps a name and an id, and is listed as `\NonExistent` while it has
//! children (V4).

use model::op::{MailboxClaim, MailboxPath};
use model::{Dot, MailboxId, MailboxName, ModSeq, Op, SpecialUse, Stamp};

use crate::api::now::Now;
use crate::api::{Refused, Reply};
use crate::owner::Owner;
use crate::owner::state::view_builder::NamedMailbox;
use crate::reader::Reader;

/// Maximum subscriptions of an account. The mailbox limit does not bound them, because the mailboxes need not
/// exist.
const SUBSCRIPTIONS_MAX: u64 = 20_000;

/// The operation that makes a claim.
#[derive(Clone, Copy)]
enum MailboxClaimKind {
    Create,
    Rename,
    Undelete,
}

impl Owner {
    pub(crate) fn create(
        &mut self,
        now: Now,
        name: &MailboxName,
        special_use: Option<SpecialUse>,
    ) -> Result<Reply, Refused> {
        let name = &self.spelling(name);
        self.check_new_name(name)?;
        self.check_mailboxes(1)?;

        let uid_validity = self.new_uid_validity(now.unix_s())?;
        let stamp = self.stamp(now);
        let mailbox = self.claim_new(stamp, stamp.into(), name, uid_validity, special_use)?;
        self.declare_home(stamp, mailbox);
        self.inherit_access(stamp, mailbox, name);
        self.assign_special_uses(now);
        Ok(Reply::Created { mailbox })
    }

    pub(crate) fn delete(&mut self, now: Now, name: &MailboxName) -> Result<Reply, Refused> {
        if name.is_inbox() {
            return Err(Refused::CannotDo { name: name.clone(), why: "INBOX cannot be deleted" });
        }
        let named = self.image.view_builder.named(&self.image.state, name);
        let named = named.ok_or_else(|| Refused::NoMailbox(name.clone()))?;
        if !named.exists {
            let why = "it holds other mailboxes and is none itself";
            return Err(Refused::CannotDo { name: name.clone(), why });
        }

        let stamp = self.stamp(now);
        self.remove_metadata(stamp, named.id);
        self.remove_access(stamp, named.id);
        self.issue_delete(stamp, stamp.into(), named.id);
        self.resolve_uids(now)?;
        Ok(Reply::Done)
    }

    pub(crate) fn rename(
        &mut self,
        now: Now,
        from: &MailboxName,
        to: &MailboxName,
    ) -> Result<Reply, Refused> {
        let from = &self.spelling(from);
        let to = &self.spelling(to);
        if to.is_below(from) {
            return Err(Refused::CannotDo { name: to.clone(), why: "it would lie below itself" });
        }

        let named = self.image.view_builder.named(&self.image.state, from);
        let named = named.ok_or_else(|| Refused::NoMailbox(from.clone()))?;
        if self.image.view_builder.named(&self.image.state, to).is_some_and(|named| !named.exists) {
            let why = "it holds other mailboxes";
            return Err(Refused::CannotDo { name: to.clone(), why });
        }
        self.check_new_name(to)?;
        self.check_names_below(from, to)?;

        if from.is_inbox() {
            return self.rename_inbox(now, named.id, to);
        }

        let (uid_validity, is_new) = match self.uid_validity(named.id) {
            Ok(uid_validity) => (uid_validity, false),
            Err(_) => (self.new_uid_validity(now.unix_s())?, true),
        };
        let stamp = self.stamp(now);
        let parent = self.ensure_parent(stamp, stamp.into(), to)?;
        let path = MailboxPath { parent, level: to.leaf().to_owned() };

        let left = self
            .image
            .state
            .mailbox(named.id)
            .and_then(|mailbox| mailbox.name())
            .map(|claim| claim.path.clone());
        let claim = MailboxClaim { left, ..self.claim_of(named.id, path, uid_validity, None) };
        self.issue_claim(MailboxClaimKind::Rename, stamp, stamp.into(), claim);

        if is_new {
            self.declare_home(stamp, named.id);
        }
        if !named.exists {
            self.issue_delete(stamp, stamp.into(), named.id);
        }
        Ok(Reply::Done)
    }

    /// RFC 3501 §6.3.5: moves the messages to a new mailbox and leaves INBOX empty. The children of INBOX do
    /// not move (conflict table row 41).
    fn rename_inbox(&mut self, now: Now, inbox: MailboxId, to: &MailboxName) -> Result<Reply, Refused> {
        self.check_mailboxes(1)?;
        let uid_validity = self.new_uid_validity(now.unix_s())?;
        let stamp = self.stamp(now);
        let target = self.claim_new(stamp, stamp.into(), to, uid_validity, None)?;
        self.declare_home(stamp, target);
        let view = self.image.view_builder.view(&self.image.state, inbox);
        let sources = view.map_or_else(Vec::new, |view| view.iter().collect());
        self.move_all(now, inbox, sources, target)?;
        Ok(Reply::Done)
    }

    pub(crate) fn subscribe(&mut self, now: Now, name: &MailboxName, on: bool) -> Result<Reply, Refused> {
        if let Some(op) = self.subscription_change(name, on)? {
            let stamp = self.stamp(now);
            self.issue(stamp, op);
        }
        Ok(Reply::Done)
    }

    /// Subscribes as another server has, so that a user's action at any site wins (R-ID2).
    pub(crate) fn adopt_subscription(&mut self, now: Now, name: &MailboxName) -> Result<(), Refused> {
        // Dovecot stores `PREFIX/USER/INBOX`, and lists `PREFIX/USER`.
        let prefix = self.setup.limits.short_inbox_prefix.as_ref().filter(|_| name.leaf() == "INBOX");
        let short = name.parent().filter(|root| prefix.is_some() && root.parent().as_ref() == prefix);

        if let Some(op) = self.subscription_change(short.as_ref().unwrap_or(name), true)? {
            let modseq = self.stamp(now).into();
            self.issue_at(Stamp::ZERO, modseq, op);
        }
        Ok(())
    }

    fn subscription_change(&mut self, name: &MailboxName, on: bool) -> Result<Option<Op>, Refused> {
        // A subscription is spelled like its mailbox, so that LIST finds it. One to be removed is spelled as it was stored.
        let name = if on {
            self.spelling(name)
        } else {
            let subscribed = self.image.view_builder.subscriptions(&self.image.state);
            name.spelling_in(&|name| subscribed.contains(name), &|| subscribed.iter())
        };

        let state = &self.image.state;
        if state.is_subscribed(name.as_str()) == on {
            return Ok(None);
        }
        if on && self.image.view_builder.subscriptions(state).len() as u64 >= SUBSCRIPTIONS_MAX {
            return Err(Refused::Limit { what: "subscriptions", limit: SUBSCRIPTIONS_MAX });
        }

        Ok(Some(Op::Subscribe { name: name.as_str().to_owned(), on }))
    }

    /// The account's existing spelling of a name, so that clients cannot create two mailboxes that look the
    /// same.
    fn spelling(&mut self, name: &MailboxName) -> MailboxName {
        self.image.view_builder.names(&self.image.state).spelling(name)
    }

    /// Looks a name up by its exact spelling. Another server can have two mailboxes that differ only in
    /// Unicode spelling, and both are adopted.
    pub(crate) fn named_exactly(&mut self, name: &MailboxName) -> Option<NamedMailbox> {
        self.image.view_builder.names(&self.image.state).get(name)
    }

    pub(crate) fn check_new_name(&mut self, name: &MailboxName) -> Result<(), Refused> {
        let named = self.named_exactly(name);
        if name.is_inbox() || named.is_some_and(|named| named.exists) {
            return Err(Refused::MailboxExists(name.clone()));
        }
        self.setup.format.check_name(name)?;
        Ok(())
    }

    /// Checks that every descendant has a valid name after the rename.
    fn check_names_below(&mut self, from: &MailboxName, to: &MailboxName) -> Result<(), Refused> {
        let names = self.image.view_builder.names(&self.image.state);
        let below: Vec<_> = names.below(from).cloned().collect();
        for name in below {
            let rest = name.as_str().get(from.as_str().len()..).unwrap_or_default();
            let renamed = MailboxName::new(&format!("{to}{rest}")).map_err(Refused::BadName)?;
            self.setup.format.check_name(&renamed)?;
        }
        Ok(())
    }

    pub(crate) fn check_mailboxes(&mut self, more: u32) -> Result<(), Refused> {
        let limit = self.setup.limits.mailboxes;
        let have = self.image.view_builder.names(&self.image.state).existing();
        if have as u64 + u64::from(more) > u64::from(limit) {
            return Err(Refused::Limit { what: "mailboxes", limit: u64::from(limit) });
        }
        Ok(())
    }
}

impl Reader {
    /// Whether the store format can represent every mailbox name. Maildir cannot.
    pub fn supports_every_name(&self) -> bool {
        self.format().maildir().is_none()
    }
}

/// Operations on the tree.
impl Owner {
    /// Creates a mailbox under a name that no existing mailbox has.
    pub(crate) fn claim_new(
        &mut self,
        stamp: Stamp,
        modseq: ModSeq,
        name: &MailboxName,
        uid_validity: model::UidValidity,
        special_use: Option<SpecialUse>,
    ) -> Result<MailboxId, Refused> {
        let id = match self.named_exactly(name) {
            // An implicit parent becomes a real mailbox and keeps its children.
            Some(named) => named.id,
            None => {
                let parent = self.ensure_parent(stamp, modseq, name)?;
                self.image.state.mailbox_id_for(&MailboxPath { parent, level: name.leaf().to_owned() })
            }
        };
        self.claim_as(stamp, modseq, name, id, uid_validity, special_use)?;
        Ok(id)
    }

    /// Like [`claim_new`](Self::claim_new), with a given id.
    pub(crate) fn claim_as(
        &mut self,
        stamp: Stamp,
        modseq: ModSeq,
        name: &MailboxName,
        id: MailboxId,
        uid_validity: model::UidValidity,
        special_use: Option<SpecialUse>,
    ) -> Result<(), Refused> {
        let parent = self.ensure_parent(stamp, modseq, name)?;
        let path = MailboxPath { parent, level: name.leaf().to_owned() };

        // A name from a rename wins over one from a creation, so after a rename this claim must be a rename
        // too.
        let moved =
            self.image.state.mailbox(id).and_then(|mailbox| mailbox.name()).is_some_and(|claim| claim.moved);
        let making = if moved { MailboxClaimKind::Rename } else { MailboxClaimKind::Create };
        let claim = self.claim_of(id, path, uid_validity, special_use);
        self.issue_claim(making, stamp, modseq, claim);
        self.note_created(id);
        Ok(())
    }

    /// Recreates a deleted mailbox, empty.
    pub(crate) fn claim_undeleted(
        &mut self,
        stamp: Stamp,
        mailbox: MailboxId,
        name: &MailboxName,
        uid_validity: model::UidValidity,
    ) -> Result<(), Refused> {
        let parent = self.ensure_parent(stamp, stamp.into(), name)?;
        let path = MailboxPath { parent, level: name.leaf().to_owned() };
        let claim = self.claim_of(mailbox, path, uid_validity, None);
        self.issue_claim(MailboxClaimKind::Undelete, stamp, stamp.into(), claim);
        self.note_created(mailbox);
        self.declare_home(stamp, mailbox);
        Ok(())
    }

    /// The id of the name's parent, or `None` at the top level. Missing ancestors are created as implicit
    /// parents.
    fn ensure_parent(
        &mut self,
        stamp: Stamp,
        modseq: ModSeq,
        name: &MailboxName,
    ) -> Result<Option<MailboxId>, Refused> {
        let Some(parent) = name.parent() else { return Ok(None) };
        if let Some(named) = self.named_exactly(&parent) {
            return Ok(Some(named.id));
        }

        let above = self.ensure_parent(stamp, modseq, &parent)?;
        let path = MailboxPath { parent: above, level: parent.leaf().to_owned() };
        let id = self.image.state.mailbox_id_for(&path);
        let uid_validity = self.new_uid_validity(i64::try_from(stamp.unix_ms() / 1000).unwrap_or(0))?;

        let claim = self.claim_of(id, path, uid_validity, None);
        self.issue_claim(MailboxClaimKind::Create, stamp, modseq, claim);
        self.declare_home(stamp, id);
        self.issue_delete(stamp, modseq, id);
        Ok(Some(id))
    }

    fn claim_of(
        &self,
        mailbox: MailboxId,
        path: MailboxPath,
        uid_validity: model::UidValidity,
        special_use: Option<SpecialUse>,
    ) -> MailboxClaim {
        let known = self.image.state.mailbox(mailbox);
        let observed: Vec<Dot> = known.map_or_else(Vec::new, |mailbox| mailbox.observed_tags());
        let seen_deletes = known.map_or_else(Vec::new, |mailbox| mailbox.deletes_in_force());
        MailboxClaim { mailbox, path, left: None, observed, seen_deletes, uid_validity, special_use }
    }

    fn issue_claim(&mut self, making: MailboxClaimKind, stamp: Stamp, modseq: ModSeq, claim: MailboxClaim) {
        let op = match making {
            MailboxClaimKind::Create => Op::MailboxCreate(claim),
            MailboxClaimKind::Rename => Op::MailboxRename(claim),
            MailboxClaimKind::Undelete => Op::MailboxUndelete(claim),
        };
        self.issue_at(stamp, modseq, op);
    }

    pub(crate) fn issue_delete(&mut self, stamp: Stamp, modseq: ModSeq, mailbox: MailboxId) {
        let state = &self.image.state;
        let known = state.mailbox(mailbox);
        let observed = known.map_or_else(Vec::new, |mailbox| mailbox.observed_tags());
        let nowhere = MailboxPath { parent: None, level: mailbox.to_string() };
        let gone = known.and_then(|mailbox| mailbox.name()).map_or(nowhere, |claim| claim.path.clone());
        let context = state.version().clone();
        self.issue_at(stamp, modseq, Op::MailboxDelete { mailbox, observed, context, gone });
    }
}

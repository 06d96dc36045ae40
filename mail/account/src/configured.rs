//! Mailboxes that the operator names for all accounts: made where they lack, and given what they are for (RFC 6154).
//!
//! Invariants
//! - What configuration does has the least stamp there is: two sites do the same, and whatever a user does counts more, also if he did
//!   it earlier and elsewhere (R-ID2).
//! - A mailbox that a user deleted is not made again, and a special use that he took away is not given back.
//! - A mailbox is subscribed once, when it is created.
//! - Where he has chosen a mailbox of his own for a purpose, no other is given that purpose.

use model::op::Path;
use model::{MailboxId, MailboxName, Op, SpecialUse, Stamp};

use crate::door::Refused;
use crate::owner::Owner;
use crate::setup::Now;

/// What configuration says of the mailbox of one name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Configured {
    pub name: MailboxName,
    pub special_use: Option<SpecialUse>,
    /// Whether an account that never had it gets it.
    pub create: bool,
}

impl Owner {
    /// Makes what every account has: INBOX, and what configuration wants.
    pub(crate) fn create_configured(&mut self, now: Now) -> Result<(), Refused> {
        if !self.has_inbox() && !self.defer_creation() {
            self.create_inbox(now)?;
        }
        for Configured { name, create, .. } in self.setup.configured.clone() {
            let named = self.image.building.named(&self.image.state, &name);
            if !create || named.is_some_and(|named| named.exists) || self.was_there(&name) {
                continue;
            }
            if let Err(why) = self.setup.format.check_name(&name) {
                let detail = format!("{name}: {why}; give it another name in [[mail.mailbox]]");
                self.report("a configured mailbox cannot be made", &detail);
                continue;
            }
            if self.defer_creation() {
                continue;
            }
            let modseq = self.stamp(now).into();
            let uid_validity = self.first_uid_validity(now)?;
            let mailbox = self.claim_new(Stamp::ZERO, modseq, &name, uid_validity, None)?;
            let stamp = self.stamp(now);
            self.declare_home(stamp, mailbox);
            self.subscribe_created(now, &name);
        }
        self.give_configured_uses(now);
        Ok(())
    }

    pub(crate) fn create_inbox(&mut self, now: Now) -> Result<(), Refused> {
        let uid_validity = self.first_uid_validity(now)?;
        self.claim_inbox(now, uid_validity);
        let stamp = self.stamp(now);
        self.declare_home(stamp, self.image.state.inbox());
        Ok(())
    }

    /// Subscribes to a configured mailbox that was just created.
    fn subscribe_created(&mut self, now: Now, name: &MailboxName) {
        // A former server's list is only adopted before the first subscription, and is overwritten after it.
        self.look_for_subscriptions(now);
        if !self.lacks_subscriptions {
            let modseq = self.stamp(now).into();
            self.issue_at(Stamp::ZERO, modseq, Op::Subscribe { name: name.as_str().to_owned(), on: true });
        }
    }

    /// Mailboxes that never had a special use get the one that is configured for their name.
    pub(crate) fn give_configured_uses(&mut self, now: Now) {
        for Configured { name, special_use, .. } in self.setup.configured.clone() {
            let named = self.image.building.named(&self.image.state, &name).filter(|named| named.exists);
            let (Some(named), Some(purpose)) = (named, special_use) else { continue };
            let has_had = self.image.state.mailbox(named.id).is_some_and(|known| known.has_had_special_use());
            if !has_had && !self.is_chosen_otherwise(purpose) {
                let modseq = self.stamp(now).into();
                self.issue_at(
                    Stamp::ZERO,
                    modseq,
                    Op::SpecialUse { mailbox: named.id, purpose: special_use },
                );
            }
        }
    }

    /// Whether a mailbox is for this that configuration does not name for it.
    fn is_chosen_otherwise(&mut self, purpose: SpecialUse) -> bool {
        let configured = &self.setup.configured;
        let is_configured = |name: &MailboxName| {
            configured.iter().any(|one| one.name == *name && one.special_use == Some(purpose))
        };
        let mut names = self.image.building.names(&self.image.state).iter();
        names.any(|(name, named)| named.exists && named.special_use == Some(purpose) && !is_configured(name))
    }

    /// Whether a mailbox was ever deleted or renamed away from this name.
    fn was_there(&self, name: &MailboxName) -> bool {
        let state = &self.image.state;
        let (mut parents, mut was_left) = (vec![None], false);
        for level in name.levels() {
            was_left = false;
            for parent in std::mem::take(&mut parents) {
                let generations = state.next_generation(&Path { parent, level: level.to_owned() });
                was_left |= generations > 0;
                // A parent that is no mailbox itself is created and deleted at once, so its children are below an earlier generation.
                let id = |generation| Some(MailboxId::derive(self.setup.account, parent, level, generation));
                parents.extend((0..=generations).map(id));
            }
        }
        was_left
    }
}

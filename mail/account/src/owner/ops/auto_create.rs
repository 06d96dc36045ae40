//! Creates the mailboxes that are configured for every account, and assigns their special uses (RFC 6154).
//!
//! Invariants:
//! - These operations have stamp zero. All sites produce the same result, and any user action wins, even an
//!   earlier one at another site (R-ID2).
//! - A mailbox that the user deleted is not recreated, and a special use that the user removed is not
//!   restored.
//! - A mailbox is subscribed once, when it is created.
//! - A special use that the user gave to another mailbox is not assigned.

use model::op::MailboxPath;
use model::{MailboxId, MailboxName, Op, SpecialUse, Stamp};

use crate::api::Refused;
use crate::api::now::Now;
use crate::owner::Owner;

/// The configuration of one mailbox name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfiguredMailbox {
    pub name: MailboxName,
    pub special_use: Option<SpecialUse>,
    /// Whether to create the mailbox in accounts that never had it.
    pub create: bool,
    pub subscribe: bool,
}

impl Owner {
    /// Creates INBOX and the configured mailboxes if they are missing.
    pub(crate) fn create_configured(&mut self, now: Now) -> Result<(), Refused> {
        if !self.has_inbox() && !self.defer_creation() {
            self.create_inbox(now)?;
        }

        for ConfiguredMailbox { name, create, subscribe, .. } in self.setup.configured.clone() {
            let named = self.image.view_builder.named(&self.image.state, &name);
            // INBOX is never missing, so its subscription has no creation to go with.
            let is_inbox_new = name.is_inbox() && !self.image.state.has_had_subscription(name.as_str());
            if create && subscribe && is_inbox_new && self.has_inbox() {
                self.subscribe_created(now, &name);
            }
            if !create || named.is_some_and(|named| named.exists) || self.existed_before(&name) {
                continue;
            }
            if let Err(why) = self.setup.format.check_name(&name) {
                let detail = format!("{name}: {why}; give it another name in [[mail.mailbox]]");
                self.log_failure("cannot create a configured mailbox", &detail);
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
            if subscribe {
                self.subscribe_created(now, &name);
            }
        }

        self.assign_special_uses(now);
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
        // A legacy subscription list is only adopted before the first subscription, and is overwritten after
        // it.
        self.try_adopt_subscriptions(now);
        if !self.adoption.subscriptions_unreadable {
            let modseq = self.stamp(now).into();
            self.issue_at(Stamp::ZERO, modseq, Op::Subscribe { name: name.as_str().to_owned(), on: true });
        }
    }

    /// Mailboxes that never had a special use get the one that is configured for their name.
    pub(crate) fn assign_special_uses(&mut self, now: Now) {
        for ConfiguredMailbox { name, special_use, .. } in self.setup.configured.clone() {
            let named = self.image.view_builder.named(&self.image.state, &name).filter(|named| named.exists);
            let Some(named) = named else { continue };
            let Some(purpose) = special_use else { continue };

            let has_had = self.image.state.mailbox(named.id).is_some_and(|known| known.has_had_special_use());
            if !has_had && !self.is_assigned_elsewhere(purpose) {
                let modseq = self.stamp(now).into();
                self.issue_at(
                    Stamp::ZERO,
                    modseq,
                    Op::SpecialUse { mailbox: named.id, purpose: special_use },
                );
            }
        }
    }

    /// Whether a mailbox other than the configured ones has this special use.
    fn is_assigned_elsewhere(&mut self, purpose: SpecialUse) -> bool {
        let configured = &self.setup.configured;
        let is_configured = |name: &MailboxName| {
            configured.iter().any(|one| one.name == *name && one.special_use == Some(purpose))
        };
        let mut names = self.image.view_builder.names(&self.image.state).iter();
        names.any(|(name, named)| named.exists && named.special_use == Some(purpose) && !is_configured(name))
    }

    /// Whether a mailbox was ever deleted or renamed away from this name.
    fn existed_before(&self, name: &MailboxName) -> bool {
        let state = &self.image.state;
        let mut parents = vec![None];
        let mut was_left = false;
        for level in name.levels() {
            was_left = false;
            for parent in std::mem::take(&mut parents) {
                let generations = state.next_generation(&MailboxPath { parent, level: level.to_owned() });
                was_left |= generations > 0;
                // An implicit parent is created and deleted at once, so its children are below an earlier
                // generation.
                let id = |generation| Some(MailboxId::derive(self.setup.account, parent, level, generation));
                parents.extend((0..=generations).map(id));
            }
        }
        was_left
    }
}

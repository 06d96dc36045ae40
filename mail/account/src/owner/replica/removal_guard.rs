//! Guards against mass removals when a peer's state is merged.
//!
//! A merge removes a message if the peer's version vector covers it and the peer's state lacks it. A vector
//! that claims more than the state holds would therefore delete mail. A mass removal is accepted only if the
//! peer has counted as many removals (R-L3G), and a mailbox is removed only if its deletion is on record.
//! Anything else needs an operator's approval.
//!
//! Invariants:
//! - A blocked merge changes nothing, and is checked again on every attempt.
//! - An approval covers only the messages reported to the operator, and ends with that merge.

use std::collections::{BTreeMap, BTreeSet};

use model::removals::is_mass_removal;
use model::state::{InferredRemovals, PartialState};
use model::{EntryId, MailboxId, SiteId};

use crate::api::Refused;
use crate::api::replication::BlockedRemoval;
use crate::owner::Owner;
use crate::owner::replica::inbound::BlockedMerge;

/// The removals blocked for each site, and those that an operator has approved.
#[derive(Default)]
pub(crate) struct RemovalGuard {
    by_site: BTreeMap<SiteId, InferredRemovals>,
    approved: BTreeSet<EntryId>,
    approved_mailboxes: BTreeSet<MailboxId>,
}

impl Owner {
    /// Refuses a merge whose removals are implausible and not approved.
    pub(crate) fn check_removals(&mut self, theirs: &PartialState) -> Result<(), Refused> {
        let removals = self.image.state.removals_by(theirs);
        let messages = self.image.state.entry_count() as u64;
        let RemovalGuard { by_site, approved, approved_mailboxes } = &mut self.replication.removal_guard;
        let unproven = removals.entries.iter().filter(|entry| !approved.contains(entry)).count() as u64;
        let forgotten = removals.mailboxes.iter().filter(|id| !approved_mailboxes.contains(id)).count();
        if forgotten == 0 && (!is_mass_removal(unproven, messages) || unproven <= removals.corroborated) {
            return Ok(());
        }

        let whole = match removals.mailboxes.len() {
            0 => String::new(),
            1 => " and 1 whole mailbox".to_owned(),
            many => format!(" and {many} whole mailboxes"),
        };
        let refused = format!(
            "{}{whole} would be removed at the receiving site, but the sending site \
             knows of {} only, so nothing was merged. At the receiving site, review them \
             with `roost dsync plan USER --with SITE` and confirm with `roost dsync sync USER \
             --with SITE --yes`. Otherwise check what the sending site has lost",
            model::count::counted(removals.entries.len(), "message"),
            model::count::counted(removals.corroborated, "removal")
        );

        // The peer retries every minute, so log only when the removals change.
        if by_site.get(&theirs.site()) != Some(&removals) {
            let user = &self.setup.user;
            let slot = theirs.site().slot();
            tracing::error!(
                user,
                slot,
                "ALARM: the site in this slot has lost mail, or has removed more than it has \
                 counted: {refused}"
            );
            self.replication.blocked_merge =
                Some(BlockedMerge { site: theirs.site(), removals: removals.entries.len() });
            by_site.insert(theirs.site(), removals);
        }
        Err(Refused::Unavailable(refused))
    }

    /// Lists a site's blocked removals by mailbox, and approves them if `approve` is true.
    pub(crate) fn blocked_removals(&mut self, site: SiteId, approve: bool) -> Vec<BlockedRemoval> {
        let Some(removals) = self.replication.removal_guard.by_site.get(&site).cloned() else {
            return Vec::new();
        };
        if approve {
            self.replication.removal_guard.approved.extend(&removals.entries);
            self.replication.removal_guard.approved_mailboxes.extend(&removals.mailboxes);
        }

        let mut going: BTreeMap<MailboxId, u64> = removals.mailboxes.iter().map(|id| (*id, 0)).collect();
        for placement in removals.entries.iter().filter_map(|entry| self.image.state.place_of(*entry)) {
            *going.entry(placement.mailbox).or_default() += 1;
        }

        let told = going.into_iter().filter_map(|(id, messages)| {
            let name = self.image.view_builder.name_of(&self.image.state, id)?;
            let of = self.image.state.entries_in(id).count() as u64;
            Some(BlockedRemoval {
                mailbox: name.as_str().to_owned(),
                messages,
                of,
                whole: removals.mailboxes.contains(&id),
            })
        });
        told.collect()
    }
}

//! Removals that rest on a version vector alone: another site has seen a message, and does not hold it (`replication.md` §5.1).
//!
//! A vector that claims more than its state holds would remove mail, so more than a few removals are believed only as far as that
//! site has counted as many (R-L3G), and no mailbox is gone of which nobody knows the deletion. Everything else is an operator's to decide.
//!
//! Invariants
//! - What is not believed changes nothing, and is asked about again as often as it comes.
//! - An operator's word is about the messages that he was told of, and ends with the merge that it was for.

use std::collections::{BTreeMap, BTreeSet};

use model::removals::is_mass_removal;
use model::state::{Parts, Removals};
use model::{EntryId, MailboxId, SiteId};
use serde::Serialize;

use crate::door::Refused;
use crate::join::Guarded;
use crate::owner::Owner;

/// What was not believed, and what is, all the same.
#[derive(Default)]
pub(crate) struct Doubts {
    by_site: BTreeMap<SiteId, Removals>,
    believed: BTreeSet<EntryId>,
    believed_mailboxes: BTreeSet<MailboxId>,
}

/// What would go of one mailbox.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Doubted {
    pub mailbox: String,
    /// Messages that would go.
    pub messages: u64,
    /// Messages that it has.
    pub of: u64,
    /// The mailbox itself would go, too.
    pub whole: bool,
}

impl Owner {
    /// Whether that much can be removed here.
    pub(crate) fn doubt(&mut self, theirs: &Parts) -> Result<(), Refused> {
        let removals = self.image.state.removals_by(theirs);
        let messages = self.image.state.entry_count() as u64;
        let Doubts { by_site, believed, believed_mailboxes } = &mut self.doubts;
        let unproven = removals.entries.iter().filter(|entry| !believed.contains(entry)).count() as u64;
        let forgotten = removals.mailboxes.iter().filter(|id| !believed_mailboxes.contains(id)).count();
        if forgotten == 0 && (!is_mass_removal(unproven, messages) || unproven <= removals.counted) {
            return Ok(());
        }
        let whole = match removals.mailboxes.len() {
            0 => String::new(),
            1 => " and 1 whole mailbox".to_owned(),
            many => format!(" and {many} whole mailboxes"),
        };
        let refused = format!(
            "{} messages{whole} would be removed at the site that is to take this over, and the other knows of {} removals only: nothing is \
             taken over. `roost dsync plan USER --with SITE`, typed at the first, says what would go, and `roost dsync sync USER --with SITE \
             --yes` that it is right; else see what the other has lost",
            removals.entries.len(),
            removals.counted
        );
        // It comes again each minute.
        if by_site.get(&theirs.site()) != Some(&removals) {
            let (user, slot) = (&self.setup.user, theirs.site().slot());
            tracing::error!(
                user,
                slot,
                "ALARM: the site in this slot has lost mail, or more was removed there than it knows of: {refused}"
            );
            self.guarded = Some(Guarded { site: theirs.site(), removals: removals.entries.len() });
            by_site.insert(theirs.site(), removals);
        }
        Err(Refused::Unavailable(refused))
    }

    /// What was not believed of a site, by mailbox.
    pub(crate) fn doubted(&mut self, site: SiteId, believe: bool) -> Vec<Doubted> {
        let Some(removals) = self.doubts.by_site.get(&site).cloned() else { return Vec::new() };
        if believe {
            self.doubts.believed.extend(&removals.entries);
            self.doubts.believed_mailboxes.extend(&removals.mailboxes);
        }
        let mut going: BTreeMap<MailboxId, u64> = removals.mailboxes.iter().map(|id| (*id, 0)).collect();
        for place in removals.entries.iter().filter_map(|entry| self.image.state.place_of(*entry)) {
            *going.entry(place.mailbox).or_default() += 1;
        }
        let told = going.into_iter().filter_map(|(id, messages)| {
            let name = self.image.building.name_of(&self.image.state, id)?;
            let of = self.image.state.entries_in(id).count() as u64;
            Some(Doubted {
                mailbox: name.as_str().to_owned(),
                messages,
                of,
                whole: removals.mailboxes.contains(&id),
            })
        });
        told.collect()
    }
}

//! Merges the stores that two sites have adopted with the least harm, and reports how they differed.
//!
//! The greater UIDVALIDITY wins (R-U10), so a mailbox without mail could renumber the other site's full one. It is
//! therefore adopted under the least value, and gets its own only once a site has seen that the other has no mail there
//! either, or a client needs it (R-U13).

use std::collections::BTreeMap;

use model::ids::SITES_MAX;
use model::{MailboxId, Op, SiteId, Stamp, Uid, UidValidity};

use super::conflicts::{ConflictAction, ConflictRecord};
use crate::api::Refused;
use crate::api::import::SourceUids;
use crate::api::now::Now;
use crate::owner::Owner;

/// Mailbox metadata, with a site's slot appended: the UIDVALIDITY and the UIDNEXT that this site holds back.
const HELD_BACK: &str = "/private/vendor/roost/held-back/";
/// Account metadata, with a site's slot appended. It follows all that this site has adopted at first.
const ADOPTED: &str = "/private/vendor/roost/adopted/";
/// The value of that key after the report.
const REPORTED: &[u8] = b"reported";
/// The row of the conflict table.
const ROW: u8 = 43;
/// A report names this many UIDs of each site.
const NAMED_UIDS_MAX: usize = 5;

/// The UIDVALIDITY of a mailbox whose own is held back.
pub(crate) const PROVISIONAL: UidValidity = UidValidity::MIN;

/// Why numbers cannot be held back for longer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Occasion {
    PeerHasAdopted,
    FirstUse,
}

fn encode(numbers: SourceUids) -> Vec<u8> {
    [numbers.uid_validity.get(), numbers.uid_next].map(u32::to_le_bytes).concat()
}

fn decode(value: &[u8]) -> Option<SourceUids> {
    let [uid_validity, uid_next] = value.as_chunks().0 else { return None };
    Some(SourceUids {
        uid_validity: UidValidity::new(u32::from_le_bytes(*uid_validity))?,
        uid_next: u32::from_le_bytes(*uid_next),
    })
}

/// The numbers that are held back.
impl Owner {
    pub(crate) fn hold_back_numbers(&mut self, now: Now, id: MailboxId, numbers: SourceUids) {
        let stamp = self.stamp(now);
        let key = format!("{HELD_BACK}{}", self.setup.site);
        self.issue(stamp, Op::Metadata { mailbox: Some(id), key, value: Some(encode(numbers)) });
    }

    /// The UIDVALIDITY under which this site has found the mailbox, even if that is held back.
    pub(crate) fn adopted_uid_validity(&self, id: MailboxId) -> Result<UidValidity, Refused> {
        let own_key = format!("{HELD_BACK}{}", self.setup.site);
        let mailbox = self.image.state.mailbox(id);
        let held = mailbox.and_then(|mailbox| decode(mailbox.metadata().find(|(key, _)| *key == own_key)?.1));
        held.map_or_else(|| self.uid_validity(id), |numbers| Ok(numbers.uid_validity))
    }

    /// The mailboxes whose adoption is complete and that have such numbers, by their keys.
    fn held_back_numbers(&self) -> Vec<(MailboxId, BTreeMap<String, SourceUids>)> {
        let mut found = Vec::new();
        for (id, mailbox) in self.image.state.mailboxes().filter(|(_, mailbox)| mailbox.is_live()) {
            let held = mailbox.metadata().filter(|(key, _)| key.starts_with(HELD_BACK));
            let held: BTreeMap<_, _> =
                held.filter_map(|(key, value)| Some((key.to_owned(), decode(value)?))).collect();
            if !held.is_empty() && !self.is_adopting(id) {
                found.push((id, held));
            }
        }
        found
    }

    pub(crate) fn holds_back_numbers(&self) -> bool {
        !self.held_back_numbers().is_empty()
    }

    pub(crate) fn release_numbers(&mut self, now: Now, occasion: Occasion) -> Result<(), Refused> {
        let own_key = format!("{HELD_BACK}{}", self.setup.site);
        for (id, held) in self.held_back_numbers() {
            let is_only_own = held.keys().all(|key| *key == own_key);
            if occasion == Occasion::PeerHasAdopted && is_only_own && self.uid_validity(id)? == PROVISIONAL {
                continue;
            }

            for numbers in held.values() {
                self.take_numbers(now, id, *numbers)?;
            }
            if held.contains_key(&own_key) {
                // As at the end of any adoption, the UIDVALIDITY may have been used here before a rollback.
                self.set_adopting(now, id, true);
                let stamp = self.stamp(now);
                self.declare_home(stamp, id);
                self.issue(stamp, Op::Metadata { mailbox: Some(id), key: own_key.clone(), value: None });
                self.set_adopting(now, id, false);
            }
        }
        Ok(())
    }

    /// Does not change the UIDVALIDITY of a mailbox that has mail.
    fn take_numbers(&mut self, now: Now, id: MailboxId, numbers: SourceUids) -> Result<(), Refused> {
        let present = self.uid_validity(id)?;
        let is_free = present == PROVISIONAL || !self.image.state.has_entries(id);
        if is_free
            && present < numbers.uid_validity
            && let Some(name) = self.image.view_builder.name_of(&self.image.state, id)
        {
            // The other sites treat it as an adoption, which does not undo a deletion (R-ID6).
            self.set_adopting(now, id, true);
            let stamp = self.stamp(now);
            let claimed = if name.is_inbox() { Stamp::ZERO } else { stamp };
            self.claim_as(claimed, stamp.into(), &name, id, numbers.uid_validity, None)?;
            self.set_adopting(now, id, false);
        }

        if self.uid_validity(id)? == numbers.uid_validity {
            self.raise_uid_next(now, id, numbers.uid_next);
        }
        Ok(())
    }
}

/// The report.
impl Owner {
    /// Call it when a new account has adopted all that its store has.
    pub(crate) fn mark_adopted(&mut self, now: Now) {
        if !self.has_no_peers() && self.has_inbox() {
            self.set_adopted(now, Vec::new());
        }
    }

    fn set_adopted(&mut self, now: Now, value: Vec<u8>) {
        let stamp = self.stamp(now);
        let key = format!("{ADOPTED}{}", self.setup.site);
        self.issue(stamp, Op::Metadata { mailbox: None, key, value: Some(value) });
    }

    /// One record for each mailbox that differed, once this site has all of an earlier adoption by another.
    pub(super) fn first_merge_records(&mut self, now: Now) -> Vec<ConflictRecord> {
        let state = &self.image.state;
        let own = self.setup.site;
        if state.metadata_value(&format!("{ADOPTED}{own}")).is_none_or(|value| value == REPORTED) {
            return Vec::new();
        }

        let end_of = |site: SiteId| Some((state.metadata_stamp(&format!("{ADOPTED}{site}"))?, site));
        let Some(ours) = end_of(own) else { return Vec::new() };
        let earlier = (0..SITES_MAX).filter_map(SiteId::new).filter_map(end_of).filter(|end| *end < ours);
        let Some(theirs) = earlier.min() else { return Vec::new() };

        let mailboxes: Vec<MailboxId> = state.mailboxes().map(|(id, _)| id).collect();
        self.set_adopted(now, REPORTED.to_vec());
        mailboxes.into_iter().filter_map(|id| self.difference(now, id, [ours, theirs])).collect()
    }

    /// `ends` has each site with the end of its adoption.
    fn difference(&mut self, now: Now, id: MailboxId, ends: [(Stamp, SiteId); 2]) -> Option<ConflictRecord> {
        let state = &self.image.state;
        let mut surplus: [Vec<Option<Uid>>; 2] = Default::default();
        for (entry, placement) in state.entries_in(id).filter(|(entry, _)| entry.is_imported()) {
            let has_adopted = ends.map(|(end, site)| state.is_placed_by(entry, id, site, end));
            if has_adopted[0] != has_adopted[1] && state.is_unmoved(entry) {
                surplus[usize::from(has_adopted[1])].push(placement.uid.map(|(_, uid)| uid));
            }
        }
        if surplus.iter().all(Vec::is_empty) {
            return None;
        }

        let mailbox = state.mailbox(id)?;
        let present = mailbox.uid_validity()?;
        let mut became = "both have all now, also what one of them had expunged".to_owned();
        if mailbox.used_uid_validities().any(|used| used != present && used != PROVISIONAL) {
            became += &format!(", and messages from another UIDVALIDITY than {present} have new UIDs");
        }

        let [ours, theirs] = [0, 1].map(|at| ConflictAction { site: ends[at].1, what: had(&surplus[at]) });
        let mailbox = self.display_name(id);
        Some(ConflictRecord {
            unix_ms: now.unix_ms(),
            row: ROW,
            mailbox,
            message: None,
            times: 1,
            ours,
            theirs,
            became,
        })
    }
}

/// `surplus` has the UID of each message that only one site had, unless it gets another.
fn had(surplus: &[Option<Uid>]) -> String {
    let mut uids: Vec<Uid> = surplus.iter().flatten().copied().collect();
    uids.sort_unstable();
    let named: Vec<String> = uids.iter().take(NAMED_UIDS_MAX).map(ToString::to_string).collect();
    let more = if surplus.len() > named.len() { ", ..." } else { "" };
    let named = if named.is_empty() { String::new() } else { format!(" (UID {}{more})", named.join(", ")) };

    match surplus.len() {
        0 => "had no message that the other lacked".to_owned(),
        1 => format!("had 1 message that the other lacked{named}"),
        count => format!("had {count} messages that the other lacked{named}"),
    }
}

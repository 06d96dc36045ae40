//! Moves the home of an account's mailboxes to the site where the account is used (R-U9). The home assigns
//! UIDs immediately, while other sites must wait for it.
//!
//! Invariants:
//! - Only the home can hand a mailbox over. From then on it assigns no UID that its successor could assign
//!   (R-U8).
//! - The successor has seen all of the old home's UIDs, because they precede the handover operation.
//! - A home does not move while another site may still claim to be the home.

use std::collections::BTreeMap;

use model::{MailboxId, Op, Record, SiteId, VersionVector};

use crate::api::now::Now;
use crate::api::{HomesMoved, Reply};
use crate::owner::Owner;

/// How long activity is measured before a decision.
const WINDOW_MS: u64 = 600_000;
/// Minimum time between moves.
const COOLDOWN_MS: u64 = 1_800_000;
/// Minimum changes in a window for a decision.
const CHANGES_MIN: u64 = 20;
/// A site must make more than this share of the changes to become the home.
const DOMINANT_PERCENT: u64 = 80;

/// Counts recent client changes by site.
#[derive(Default)]
pub(crate) struct SiteActivity {
    started_ms: u64,
    by_site: BTreeMap<SiteId, u64>,
    stays_until_ms: u64,
    /// The number of mailboxes handed over, for each pair of sites.
    transferred: BTreeMap<HomeTransfer, u32>,
    /// True if this is a standby site that has handed over all its mailboxes and received none since.
    is_rid: bool,
}

/// A handover of mailboxes from one home site to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HomeTransfer {
    pub by: SiteId,
    pub to: SiteId,
}

impl SiteActivity {
    pub(crate) fn note(&mut self, record: &Record) {
        let at_ms = record.stamp.unix_ms();
        if let Op::Horizon { lineage: (1.., to), .. } = record.op {
            self.stays_until_ms = at_ms + COOLDOWN_MS;
            self.is_rid = false;
            *self.transferred.entry(HomeTransfer { by: record.dot.rid().site(), to }).or_default() += 1;
        }
        if is_by_client(&record.op) {
            if self.by_site.is_empty() {
                self.started_ms = at_ms;
            }
            *self.by_site.entry(record.dot.rid().site()).or_default() += 1;
        }
    }

    /// Ends the window if it has elapsed, and returns the site that made nearly all changes, if any.
    fn dominant_site(&mut self, now_ms: u64) -> Option<SiteId> {
        if self.by_site.is_empty() || now_ms < self.started_ms + WINDOW_MS {
            return None;
        }
        let by_site = std::mem::take(&mut self.by_site);
        let all: u64 = by_site.values().sum();
        let (site, most) = by_site.into_iter().max_by_key(|(_, changes)| *changes)?;
        (all >= CHANGES_MIN && most * 100 > all * DOMINANT_PERCENT && now_ms >= self.stays_until_ms)
            .then_some(site)
    }
}

/// Whether an operation shows where the user is active. Deliveries and replication bookkeeping do not.
fn is_by_client(op: &Op) -> bool {
    match op {
        Op::Append(append) => append.header.delivery.is_none(),
        Op::Copy { .. } | Op::Move { .. } | Op::Expunge { .. } | Op::Flags { .. } => true,
        Op::MailboxCreate(_) | Op::MailboxRename(_) | Op::MailboxUndelete(_) | Op::MailboxDelete { .. } => {
            true
        }
        Op::Subscribe { .. } => true,
        Op::AssignUid { .. } | Op::UidLate { .. } | Op::Horizon { .. } | Op::Home { .. } => false,
        Op::Metadata { .. } | Op::SpecialUse { .. } | Op::Acl { .. } => false,
        Op::ScriptPut { .. } | Op::ScriptDelete { .. } | Op::ScriptActivate { .. } | Op::Filled { .. } => {
            false
        }
    }
}

impl Owner {
    /// Returns the number of mailboxes handed over since the last call, for each pair of sites.
    pub fn take_home_transfers(&mut self) -> BTreeMap<HomeTransfer, u32> {
        std::mem::take(&mut self.replication.activity.transferred)
    }

    /// Hands mailboxes to the peer site where they are used. A standby site hands them to `from`, whose
    /// changes it has just received.
    pub(crate) fn follow_activity(&mut self, now: Now, from: SiteId) {
        let stands_by = self.setup.sites.is_standby();
        if stands_by && self.replication.activity.is_rid {
            return;
        }
        let used = self.replication.activity.dominant_site(now.unix_ms());
        let site = if stands_by { Some(from) } else { used.filter(|site| *site != self.setup.site) };
        let sites = &self.setup.sites;
        let may = |site: &SiteId| sites.may_be_home(*site) && sites.is_responsive(*site, self.setup.account);
        if let Some(site) = site.filter(may)
            && let Reply::HomesMoved(HomesMoved { moved, staying }) = self.move_homes(now, site)
        {
            self.replication.activity.is_rid = stands_by && (moved, staying) == (0, 0);
        }
    }

    /// Makes `to` the home of the mailboxes whose home is this site.
    pub(crate) fn move_homes(&mut self, now: Now, to: SiteId) -> Reply {
        let stable = self.stable();
        let mut moving = Vec::new();
        let mut staying = 0;
        for (id, mailbox) in self.image.state.mailboxes() {
            let Some(uid_validity) = mailbox.uid_validity() else { continue };
            let is_ours = mailbox.home(uid_validity).is_some_and(|(home, _)| home == self.setup.site);
            if !mailbox.is_live() || !is_ours || to == self.setup.site {
                continue;
            }

            match self.next_home(id, &stable) {
                Some((horizon, epoch)) => {
                    let lineage = (epoch, to);
                    moving.push(Op::Horizon { mailbox: id, uid_validity, horizon, lineage });
                }
                None => staying += 1,
            }
        }

        let moved = moving.len();
        if moved > 0 {
            let stamp = self.stamp(now);
            for op in moving {
                self.issue(stamp, op);
            }
        }
        Reply::HomesMoved(HomesMoved { moved, staying })
    }

    /// The horizon and lineage epoch for the mailbox's next home. Returns `None` until all sites are known to
    /// agree on the current home, and while the mailbox is being migrated.
    fn next_home(&self, id: MailboxId, stable: &VersionVector) -> Option<(u32, u64)> {
        let known = self.image.state.mailbox(id)?;
        let uid_validity = known.uid_validity()?;
        let mut horizons = known.horizons(uid_validity);
        let only = horizons.next().filter(|only| horizons.next().is_none() && stable.covers(only.dot))?;
        let is_settled = !self.is_adopting(id) && self.local_uid_floor(id, uid_validity).is_none();
        is_settled.then_some((only.horizon, only.lineage.0 + 1))
    }
}

#[cfg(test)]
mod tests {
    use model::clock::{Clock, STAMP_EPOCH_UNIX_MS};
    use model::{AccountId, Dot, ReplicaId, UidValidity};

    use super::*;

    const MINUTE_MS: u64 = 60_000;

    fn note(activity: &mut SiteActivity, site: SiteId, at_ms: u64, op: Op) {
        let dot = Dot::new(ReplicaId::new(site, 1), 1).unwrap();
        let stamp = Clock::new(site).issue(STAMP_EPOCH_UNIX_MS + at_ms);
        activity.note(&Record { dot, stamp, modseq: stamp.into(), op, kept: None });
    }

    /// Records `counts` changes at sites 0 and 1, one per second from `minute` on.
    fn changes(activity: &mut SiteActivity, minute: u64, counts: [u64; 2]) {
        for (slot, count) in (0..).zip(counts) {
            for second in 0..count {
                let op = Op::Subscribe { name: "x".into(), on: true };
                note(activity, SiteId::new(slot).unwrap(), minute * MINUTE_MS + second * 1000, op);
            }
        }
    }

    fn conclude(activity: &mut SiteActivity, minute: u64) -> Option<u8> {
        let now_ms = STAMP_EPOCH_UNIX_MS + minute * MINUTE_MS;
        activity.dominant_site(now_ms).map(SiteId::slot)
    }

    #[test]
    fn a_site_with_most_activity_for_ten_minutes_becomes_home() {
        let mut activity = SiteActivity::default();
        changes(&mut activity, 0, [5, 30]);
        assert_eq!(conclude(&mut activity, 9), None, "not yet");
        assert_eq!(conclude(&mut activity, 10), Some(1));
        changes(&mut activity, 20, [10, 30]);
        assert_eq!(conclude(&mut activity, 31), None, "both are used");
        changes(&mut activity, 40, [0, 19]);
        assert_eq!(conclude(&mut activity, 51), None, "hardly anything was done");
    }

    #[test]
    fn a_mailbox_that_has_just_moved_stays_for_half_an_hour() {
        let mut activity = SiteActivity::default();
        let site = SiteId::new(1).unwrap();
        let mailbox = MailboxId::derive(AccountId::from_bytes([0; 16]), None, "INBOX", 0);
        let uid_validity = UidValidity::new(1).unwrap();
        note(&mut activity, site, 0, Op::Horizon { mailbox, uid_validity, horizon: 0, lineage: (1, site) });
        for minute in [0, 11, 22] {
            changes(&mut activity, minute, [30, 0]);
            assert_eq!(conclude(&mut activity, minute + 11), (minute == 22).then_some(0));
        }
    }
}

//! Handles records that a killed or fenced owner wrote but never committed (J4). A single site can ignore
//! them. With peer sites they must be harmless if they reappear, which can happen in two ways:
//!
//! - A backup taken while the witness was in flight can include them. Their dots and UIDs are therefore never
//!   reused (I3, I9), because peers would know them with a different meaning.
//! - Their bodies stay in an mdbox and are found after a journal loss, long after the sender has delivered
//!   them again. The store therefore records which operations were committed (I2, I8).
//!
//! Invariants:
//! - The next commit includes an operation of a new incarnation and skips those UIDs. Until then, every new
//!   owner finds the same records.
//! - This happens at the first change rather than at opening, so that peers have reported which incarnations
//!   they know.

use std::collections::BTreeMap;

use model::op::QualifiedUid;
use model::{AccountState, Dot, EntryId, MailboxId, Op, Record, ReplicaId, UidValidity};
use store::format::CommittedOps;

use crate::api::fencing::Volume;
use crate::api::high_water::HighWaterMarks;
use crate::api::now::Now;
use crate::owner::Owner;
use crate::owner::open::LoadedAccount;
use crate::owner::setup::Setup;

/// The dots and UIDs that this site's records beyond the witness have used.
#[derive(Default)]
pub(crate) struct UncommittedTail {
    /// The replica id that must not be used again. `None` if there are no such records, or the journal
    /// already accounts for them.
    spent: Option<ReplicaId>,
    /// The highest uncommitted UID of each mailbox.
    uids: BTreeMap<(MailboxId, UidValidity), u32>,
}

impl UncommittedTail {
    /// Reads the records beyond the commit point, and raises the high-water marks to cover them. `replica` is
    /// the id that would issue the next operation.
    pub(crate) fn read(
        setup: &Setup,
        start: &LoadedAccount,
        replica: ReplicaId,
        high_water: &mut HighWaterMarks,
    ) -> Self {
        // On a private volume every synced record is committed. Loss recovery already skips all numbers that
        // may have been used.
        let matters =
            setup.sites.count() > 0 && setup.fencing.volume == Volume::Shared && start.loss.is_none();
        if !matters {
            return Self::default();
        }
        let Some(mark) = start.found.mark else { return Self::default() };

        let beyond = match journal::read_beyond(&*setup.fs, &setup.home.journal(), setup.account, &mark) {
            Ok(beyond) => beyond,
            // The committed part was readable, so the account can still be opened.
            Err(error) => {
                tracing::warn!(account = %setup.account, %error, "cannot read the journal beyond its commit point; a new incarnation will be used");
                return Self { spent: Some(replica), ..Self::default() };
            }
        };

        let mut uncounted = Self::default();
        let mut placed = BTreeMap::new();
        for record in beyond.iter().map(|entry| &entry.record) {
            let numbered = assigned_uids(record, &start.image.state, &mut placed);
            if record.dot.rid().site() != setup.site {
                continue;
            }

            high_water.include(record);
            uncounted.spent = Some(replica);
            for (mailbox, (uid_validity, uid)) in numbered {
                let greatest = uncounted.uids.entry((mailbox, uid_validity)).or_default();
                *greatest = uid.get().max(*greatest);
            }
        }
        uncounted
    }

    pub(crate) fn has_spent(&self, replica: ReplicaId) -> bool {
        self.spent == Some(replica)
    }

    /// Whether the journal has yet to record that these numbers are skipped.
    pub(crate) fn is_pending(&self) -> bool {
        self.spent.is_some()
    }

    /// The mailbox's highest uncommitted UID, or 0.
    pub(crate) fn greatest_uid(&self, mailbox: MailboxId, uid_validity: UidValidity) -> u32 {
        self.uids.get(&(mailbox, uid_validity)).copied().unwrap_or(0)
    }
}

/// The UIDs that a record assigns. The map holds the mailboxes of tags that the state does not know, and is
/// extended with this record's tag.
fn assigned_uids(
    record: &Record,
    state: &AccountState,
    placed: &mut BTreeMap<Dot, MailboxId>,
) -> Vec<(MailboxId, QualifiedUid)> {
    if let Op::AssignUid { uids } = &record.op {
        let mailbox =
            |entry: EntryId, tag: Dot| state.mailbox_of_tag(entry, tag).or(placed.get(&tag).copied());
        return uids.iter().filter_map(|(entry, tag, uid)| Some((mailbox(*entry, *tag)?, *uid))).collect();
    }

    let moved = if let Op::Move { to, uid, .. } = &record.op { Some((*to, *uid)) } else { None };
    let Some((mailbox, uid)) = moved.or(record.op.added().map(|append| (append.mailbox, append.uid))) else {
        return Vec::new();
    };
    placed.insert(record.dot, mailbox);
    uid.map(|uid| (mailbox, uid)).into_iter().collect()
}

impl Owner {
    /// Adds operations to the batch that keep later owners from reusing the uncommitted dots and UIDs.
    pub(crate) fn skip_uncommitted(&mut self, now: Now) {
        if !self.recovery.uncommitted.is_pending() {
            return;
        }
        let stamp = self.stamp(now);
        self.issue(stamp, Op::Filled { entries: Vec::new() });
        for ((mailbox, uid_validity), greatest) in std::mem::take(&mut self.recovery.uncommitted).uids {
            if self.uid_validity(mailbox).is_ok_and(|is| is == uid_validity) {
                self.raise_uid_next(now, mailbox, greatest.saturating_add(1));
            }
        }
    }

    /// Records in the store which of this site's operations are committed. `begins` is true if the journal is
    /// new or has lost records of earlier owners.
    pub(crate) fn write_commit_marker(&self, begins: bool) -> nfs_compat::Result<()> {
        let state = &self.image.state;
        let site = self.setup.site;
        let counted = || {
            let mut counted = CommittedOps::of(site);
            let seen = state
                .version()
                .of(site)
                .filter_map(|(replica, _)| Dot::new(replica, state.version().seq(replica)));
            // Messages recovered after a loss have ids that match no operation.
            for dot in seen.chain(state.last_creations()) {
                counted.add(dot);
            }
            counted
        };
        self.setup.format.write_commit_marker((!self.has_no_peers()).then_some(&counted), begins)
    }
}

//! The highest numbers that an account has ever assigned. They are stored with the witness, so that no number
//! that a client may have seen is reused after the journal is lost (J3).
//!
//! Invariants:
//! - The marks never fall, whatever happens to the journal. Each owner starts from those in the witness.
//! - They cover a record by the time it is committed, because they are part of its witness.

use model::op::{Append, MailboxClaim, QualifiedUid};
use model::{AccountState, ModSeq, Op, Record, Stamp};

/// The marks apply to the whole account, which has a single witness.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct HighWaterMarks {
    /// Highest UID in any mailbox under any UIDVALIDITY, or 0.
    pub uid: u32,
    /// Highest UIDVALIDITY, or 0.
    pub uid_validity: u32,
    /// Highest mod-sequence.
    pub modseq: u64,
    /// Newest incarnation of this site's replica.
    pub incarnation: u32,
}

impl HighWaterMarks {
    /// The marks that can be derived from a state.
    pub(crate) fn from_state(state: &AccountState) -> Self {
        let mut high_water = Self { modseq: state.clock().last().get(), ..Self::default() };
        for (_, mailbox) in state.mailboxes() {
            if let Some(uid_validity) = mailbox.uid_validity() {
                high_water.uid_validity = high_water.uid_validity.max(uid_validity.get());
                high_water.uid = high_water.uid.max(mailbox.greatest_uid(uid_validity));
            }
        }
        let site = state.clock().site();
        let own = state.version().iter().filter(|(replica, _)| replica.site() == site);
        high_water.incarnation = own.map(|(replica, _)| replica.incarnation()).max().unwrap_or(0);
        high_water
    }

    pub(crate) fn join(&mut self, other: &Self) {
        let Self { uid, uid_validity, modseq, incarnation } = *other;
        self.uid = self.uid.max(uid);
        self.uid_validity = self.uid_validity.max(uid_validity);
        self.modseq = self.modseq.max(modseq);
        self.incarnation = self.incarnation.max(incarnation);
    }

    /// Raises the marks to cover a record from any site.
    pub(crate) fn include(&mut self, record: &Record) {
        let (uid, uid_validity) = highest_assigned(&record.op);
        let modseq = record.modseq.max(ModSeq::from(record.stamp)).0;
        // The mod-sequence is always local, so it identifies this site.
        let replica = record.dot.rid();
        let is_own = replica.site() == Stamp::from_u64(record.modseq.0).site();
        let incarnation = if is_own { replica.incarnation() } else { 0 };
        self.join(&Self { uid, uid_validity, modseq, incarnation });
    }
}

/// The highest UID and UIDVALIDITY that an operation assigns.
fn highest_assigned(op: &Op) -> (u32, u32) {
    let of = |uid: Option<QualifiedUid>| uid.map_or(0, |(_, uid)| uid.get());
    match op {
        Op::Append(Append { uid, .. })
        | Op::Copy { append: Append { uid, .. }, .. }
        | Op::Move { uid, .. } => (of(*uid), 0),
        Op::AssignUid { uids } => (uids.iter().map(|(_, _, (_, uid))| uid.get()).max().unwrap_or(0), 0),
        Op::UidLate { exposed_next, .. } => (exposed_next.saturating_sub(1), 0),
        Op::MailboxCreate(MailboxClaim { uid_validity, .. })
        | Op::MailboxRename(MailboxClaim { uid_validity, .. })
        | Op::MailboxUndelete(MailboxClaim { uid_validity, .. }) => (0, uid_validity.get()),
        Op::Expunge { .. }
        | Op::Flags { .. }
        | Op::Horizon { .. }
        | Op::MailboxDelete { .. }
        | Op::Subscribe { .. }
        | Op::Metadata { .. }
        | Op::SpecialUse { .. }
        | Op::Acl { .. }
        | Op::ScriptPut { .. }
        | Op::ScriptDelete { .. }
        | Op::ScriptActivate { .. }
        | Op::Home { .. }
        | Op::Filled { .. } => (0, 0),
    }
}

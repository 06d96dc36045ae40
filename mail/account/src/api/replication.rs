//! Requests and replies between the replication engine and an account's owner.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::state::PartialState;
use model::{AccountState, Dot, EntryId, MailboxId, ModSeq, Record, ReplicaId, SiteId, VersionVector};
use serde::Serialize;
use store::spool::Spooled;

use crate::api::capture::{Capture, DirectoryTimes};
use crate::snapshot::VisibleVersion;

#[derive(Clone, Debug)]
pub enum SyncRequest {
    /// Apply a peer's operations, and record what its clients could see when it sent them.
    ApplyReceived { from: SiteId, received: Vec<ReceivedRecord>, shown: Option<VisibleVersion> },
    /// Merge a peer's state, or the parts of it that differ.
    Merge(Box<PartialState>),
    /// Put back a part of a backup.
    Reinstate(super::reinstate::Reinstate),
    /// Store pending or missing bodies. An empty body in place of a message says that the peer does not keep it.
    ReceiveBodies { from: SiteId, bodies: Vec<(EntryId, Arc<Spooled>)> },
    /// Of these bodies, which could not be sent, return those of removed mail that this site does not keep.
    Decline(Vec<EntryId>),
    /// Return this site's version vector and the bodies that it lacks. Read-only.
    Status,
    /// Create INBOX and the configured mailboxes where they are missing, because the account is about to be used here.
    /// `has_heard_peers` is true if this site has everything that every peer site had a moment ago.
    FirstUse { has_heard_peers: bool },
    /// Return what `site` lacks, given its version vector `seen`. The peer may have sent more since it
    /// reported that. Read-only.
    ///
    /// - `had` is set for a fresh report, which replaces what was known about the peer. It is the local
    ///   version vector from before the peer was asked.
    /// - The mod-sequence is the highest that the peer's clients had seen at the time.
    /// - Operations in `in_flight` are in flight and are not returned again.
    Backlog {
        site: SiteId,
        seen: VersionVector,
        reported: Option<ModSeq>,
        had: Option<VersionVector>,
        in_flight: SentPositions,
    },
    /// Return the full state for comparison with a peer's. Read-only.
    State,
    /// Take in the changes of other programs, and return the state for a backup.
    Capture(DirectoryTimes),
    /// Return the bases of all live and retained messages. Read-only.
    NeededBases,
    /// Return the locations of these bodies. Read-only.
    Locate(Vec<EntryId>),
    /// List the removals that block a merge from `site`. With `approve`, approve them for the next merge.
    /// Removes nothing itself.
    BlockedRemovals { site: SiteId, approve: bool },
}

#[derive(Debug, PartialEq, Eq)]
pub enum SyncReply {
    Status(SyncStatus),
    Backlog(PeerBacklog),
    State(Box<AccountState>),
    Captured(Box<Capture>),
    NeededBases(Vec<Arc<str>>),
    /// The requested bodies that this site has.
    Located(Vec<BodyRef>),
    Declined(Vec<EntryId>),
    BlockedRemovals(Vec<BlockedRemoval>),
}

/// What this site has of an account.
#[derive(Debug, PartialEq, Eq)]
pub struct SyncStatus {
    pub version: VersionVector,
    /// Some of the messages whose bodies this site lacks.
    pub pending_bodies: Vec<EntryId>,
}

/// What a peer site lacks.
#[derive(Debug, PartialEq, Eq)]
pub enum PeerBacklog {
    /// The next operations. Empty if there is nothing to send.
    Records(Vec<OutgoingRecord>),
    /// The full state, for a peer that is too far behind. The peer merges all of it, or the parts that
    /// differ.
    State(Box<AccountState>),
    /// The peer seems to lack its own operations. It may have lost them, or a third site relayed them after
    /// its report. Ask it for a fresh report.
    Unsure,
}

/// An operation to send, and the location of its body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutgoingRecord {
    pub record: Record,
    pub bytes: Option<BodyRef>,
}

/// The location of a body in the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BodyRef {
    pub entry: EntryId,
    pub mailbox: MailboxId,
    pub base: Arc<str>,
    pub size: u64,
}

/// The last operation of each replica that was sent to a peer. The peer may not have applied it yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SentPositions(BTreeMap<ReplicaId, u64>);

impl SentPositions {
    /// Returns a copy that also covers `records`.
    pub fn including(&self, records: &[OutgoingRecord]) -> Self {
        let mut sent = self.clone();
        sent.0
            .extend(records.iter().map(|OutgoingRecord { record, .. }| (record.dot.rid(), record.dot.seq())));
        sent
    }

    /// Whether `seen` covers everything that was sent.
    pub fn is_covered_by(&self, seen: &VersionVector) -> bool {
        self.0.iter().all(|(replica, seq)| seen.seq(*replica) >= *seq)
    }

    pub(crate) fn covers(&self, dot: Dot) -> bool {
        self.0.get(&dot.rid()).is_some_and(|seq| *seq >= dot.seq())
    }
}

/// A peer's operation, with its body if one was sent.
#[derive(Clone, Debug)]
pub struct ReceivedRecord {
    pub record: Record,
    pub body: Option<Arc<Spooled>>,
}

/// The effect that a blocked merge would have on one mailbox.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct BlockedRemoval {
    pub mailbox: String,
    /// Messages that would be removed.
    pub messages: u64,
    /// Messages in the mailbox.
    pub of: u64,
    /// True if the mailbox itself would be removed.
    pub whole: bool,
}

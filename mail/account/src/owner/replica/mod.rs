//! The requests that replication makes to an account's owner, and their replies.

pub(crate) mod clock_skew;
pub mod conflicts;
pub(crate) mod duplicates;
pub(crate) mod first_use;
pub mod inbound;
pub(crate) mod modseq_map;
pub mod outbound;
pub mod removal_guard;
pub mod rollback;
pub(crate) mod uid_home;

use std::sync::Arc;

use model::state::PartialState;
use model::{AccountState, EntryId, ModSeq, SiteId, VersionVector};
use store::spool::Spooled;

use crate::api::{Refused, Reply};
use crate::owner::Owner;
use crate::owner::replica::inbound::ReceivedRecord;
use crate::owner::replica::outbound::{BodyRef, PeerBacklog, SentPositions};
use crate::owner::replica::removal_guard::BlockedRemoval;
use crate::owner::setup::Now;
use crate::snapshot::VisibleVersion;

#[derive(Clone, Debug)]
pub enum SyncRequest {
    /// Apply a peer's operations, and record what its clients could see when it sent them.
    Join { from: SiteId, received: Vec<ReceivedRecord>, shown: Option<VisibleVersion> },
    /// Merge a peer's state, or the parts of it that differ.
    Merge(Box<PartialState>),
    /// Store pending or missing bodies.
    Fill(Vec<(EntryId, Arc<Spooled>)>),
    /// Return this site's version vector and the bodies that it lacks. Read-only.
    Seen,
    /// Create INBOX and the configured mailboxes where they are missing, because the account is about to be used here.
    /// `has_heard_peers` is true if this site has everything that every peer site had a moment ago.
    FirstUse { has_heard_peers: bool },
    /// Return what `site` lacks, given its version vector `seen`. The peer may have sent more since it
    /// reported that. Read-only.
    ///
    /// - `had` is set for a fresh report, which replaces what was known about the peer. It is the local
    ///   version vector from before the peer was asked.
    /// - The mod-sequence is the highest that the peer's clients had seen at the time.
    /// - Operations in `under_way` are in flight and are not returned again.
    Missing {
        site: SiteId,
        seen: VersionVector,
        told: Option<ModSeq>,
        had: Option<VersionVector>,
        under_way: SentPositions,
    },
    /// Return the full state for comparison with a peer's. Read-only.
    State,
    /// Return the locations of these bodies. Read-only.
    Locate(Vec<EntryId>),
    /// List the removals that block a merge from `site`. With `believe`, approve them for the next merge.
    /// Removes nothing itself.
    Doubted { site: SiteId, believe: bool },
}

#[derive(Debug, PartialEq, Eq)]
pub enum SyncReply {
    /// This site's version vector, and some of the messages whose bodies it lacks.
    Joined {
        version: VersionVector,
        awaited: Vec<EntryId>,
    },
    Missing(PeerBacklog),
    State(Box<AccountState>),
    /// The requested bodies that this site has.
    Located(Vec<BodyRef>),
    Doubted(Vec<BlockedRemoval>),
}

impl Owner {
    pub(crate) fn handle_sync(&mut self, now: Now, ask: SyncRequest) -> Result<Reply, Refused> {
        let told = match ask {
            SyncRequest::Join { from, received, shown } => {
                shown.into_iter().for_each(|shown| self.receive_visible_version(now, from, shown));
                self.apply_received(now, from, received)?
            }
            SyncRequest::Merge(theirs) => self.merge(now, &theirs)?,
            SyncRequest::Fill(bodies) => self.receive_bodies(now, bodies)?,
            SyncRequest::Seen => self.sync_status(),
            SyncRequest::FirstUse { has_heard_peers } => {
                self.first_use(now, has_heard_peers)?;
                self.sync_status()
            }
            SyncRequest::Missing { site, seen, told, had, under_way } => {
                let shown = told.map(|modseq| VisibleVersion { modseq, seen: seen.clone() });
                shown.into_iter().for_each(|shown| self.receive_visible_version(now, site, shown));
                SyncReply::Missing(self.backlog_for(now, site, seen, had.as_ref(), &under_way)?)
            }
            SyncRequest::State => SyncReply::State(Box::new(self.image.state.clone())),
            SyncRequest::Locate(entries) => SyncReply::Located(self.locate(&entries)),
            SyncRequest::Doubted { site, believe } => {
                SyncReply::Doubted(self.blocked_removals(site, believe))
            }
        };
        Ok(Reply::Exchanged(told))
    }
}

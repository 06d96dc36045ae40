//! The requests that replication makes to an account's owner, and their replies.

pub(crate) mod clock_skew;
pub mod conflicts;
pub(crate) mod duplicates;
pub(crate) mod first_merge;
pub(crate) mod first_use;
pub mod inbound;
pub(crate) mod kept_mail;
pub(crate) mod late_adoption;
pub(crate) mod modseq_map;
pub mod outbound;
pub mod removal_guard;
pub mod rollback;
pub(crate) mod uid_home;

use crate::api::now::Now;
use crate::api::replication::{SyncReply, SyncRequest};
use crate::api::{Refused, Reply};
use crate::owner::Owner;
use crate::snapshot::VisibleVersion;

impl Owner {
    pub(crate) fn handle_sync(&mut self, now: Now, request: SyncRequest) -> Result<Reply, Refused> {
        let reported = match request {
            SyncRequest::ApplyReceived { from, received, shown } => {
                if let Some(shown) = shown {
                    self.receive_visible_version(now, from, shown);
                }
                self.apply_received(now, from, received)?
            }
            SyncRequest::Merge(theirs) => self.merge(now, &theirs)?,
            SyncRequest::Reinstate(step) => self.reinstate(now, step)?,
            SyncRequest::ReceiveBodies { from, bodies } => self.receive_bodies(now, from, bodies)?,
            SyncRequest::Decline(unsent) => SyncReply::Declined(self.decline_bodies(now, unsent)),
            SyncRequest::Status => self.sync_status(now),
            SyncRequest::FirstUse { has_heard_peers } => {
                self.first_use(now, has_heard_peers)?;
                self.sync_status(now)
            }
            SyncRequest::Backlog { site, seen, reported, had, in_flight } => {
                if let Some(modseq) = reported {
                    self.receive_visible_version(now, site, VisibleVersion { modseq, seen: seen.clone() });
                }
                SyncReply::Backlog(self.backlog_for(now, site, seen, had.as_ref(), &in_flight)?)
            }
            SyncRequest::State => SyncReply::State(Box::new(self.image.state.clone())),
            SyncRequest::Capture(times) => SyncReply::Captured(Box::new(self.capture(now, times)?)),
            SyncRequest::NeededBases => SyncReply::NeededBases(self.needed_bases(now)),
            SyncRequest::Locate(entries) => SyncReply::Located(self.locate(&entries)),
            SyncRequest::BlockedRemovals { site, approve } => {
                SyncReply::BlockedRemovals(self.blocked_removals(site, approve))
            }
        };
        Ok(Reply::Synced(reported))
    }
}

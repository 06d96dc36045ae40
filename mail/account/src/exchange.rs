//! The requests that replication makes to an account's owner, and their replies.

use std::sync::Arc;

use model::state::Parts;
use model::{AccountState, EntryId, ModSeq, SiteId, VersionVector};
use store::spool::Spooled;

use crate::door::{Refused, Reply};
use crate::doubts::Doubted;
use crate::feed::{Held, Missing, Sent};
use crate::join::Received;
use crate::owner::Owner;
use crate::setup::Now;
use crate::snapshot::Shown;

#[derive(Clone, Debug)]
pub enum Ask {
    /// Apply a peer's operations, and record what its clients could see when it sent them.
    Join { from: SiteId, received: Vec<Received>, shown: Option<Shown> },
    /// Merge a peer's state, or the parts of it that differ.
    Merge(Box<Parts>),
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
        under_way: Sent,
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
pub enum Told {
    /// This site's version vector, and some of the messages whose bodies it lacks.
    Joined {
        version: VersionVector,
        awaited: Vec<EntryId>,
    },
    Missing(Missing),
    State(Box<AccountState>),
    /// The requested bodies that this site has.
    Located(Vec<Held>),
    Doubted(Vec<Doubted>),
}

impl Owner {
    pub(crate) fn exchange(&mut self, now: Now, ask: Ask) -> Result<Reply, Refused> {
        let told = match ask {
            Ask::Join { from, received, shown } => {
                shown.into_iter().for_each(|shown| self.hear_shown(now, from, shown));
                self.join(now, from, received)?
            }
            Ask::Merge(theirs) => self.merge(now, &theirs)?,
            Ask::Fill(bodies) => self.fill(now, bodies)?,
            Ask::Seen => self.joined(),
            Ask::FirstUse { has_heard_peers } => {
                self.first_use(now, has_heard_peers)?;
                self.joined()
            }
            Ask::Missing { site, seen, told, had, under_way } => {
                let shown = told.map(|modseq| Shown { modseq, seen: seen.clone() });
                shown.into_iter().for_each(|shown| self.hear_shown(now, site, shown));
                Told::Missing(self.missing(now, site, seen, had.as_ref(), &under_way)?)
            }
            Ask::State => Told::State(Box::new(self.image.state.clone())),
            Ask::Locate(entries) => Told::Located(self.locate(&entries)),
            Ask::Doubted { site, believe } => Told::Doubted(self.doubted(site, believe)),
        };
        Ok(Reply::Exchanged(told))
    }
}

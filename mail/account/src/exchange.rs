//! What sites ask of each other's owners of an account.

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
    /// Apply what another site sent, which `shown` its clients this by then.
    Join { from: SiteId, received: Vec<Received>, shown: Option<Shown> },
    /// Take in another site's state, or the parts in which it differs from this.
    Merge(Box<Parts>),
    /// Bytes that messages here were waiting for.
    Fill(Vec<(EntryId, Arc<Spooled>)>),
    /// What has been seen here, and what is missing. Changes nothing.
    Seen,
    /// Create INBOX and the configured mailboxes where they are missing, because the account is about to be used here.
    /// `has_heard_peers` is true if this site has everything that every peer site had a moment ago.
    FirstUse { has_heard_peers: bool },
    /// What a site lacks that says it has seen this, and may have sent us more since it said so. If it says it anew, that counts
    /// whatever was known of it, and `had` is what was seen here before it was asked. `told`: the greatest mod-sequence of
    /// its clients by then. What is `under_way` to it is not handed out again. Changes nothing.
    Missing {
        site: SiteId,
        seen: VersionVector,
        told: Option<ModSeq>,
        had: Option<VersionVector>,
        under_way: Sent,
    },
    /// The whole state, to be compared with another site's. Changes nothing.
    State,
    /// Where the bytes of these are. Changes nothing.
    Locate(Vec<EntryId>),
    /// What that site's state would remove here and was not believed about; with `believe` it is, the next time. Changes nothing by itself.
    Doubted { site: SiteId, believe: bool },
}

#[derive(Debug, PartialEq, Eq)]
pub enum Told {
    /// Everything that has been seen here now, and some of the messages whose bytes are missing.
    Joined {
        version: VersionVector,
        awaited: Vec<EntryId>,
    },
    Missing(Missing),
    State(Box<AccountState>),
    /// Those whose bytes are here.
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

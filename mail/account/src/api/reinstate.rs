//! Requests that put a backup's state and bodies back under their original ids and UIDs.

use std::sync::Arc;

use model::{AccountState, EntryId};
use store::spool::Spooled;

use super::Request;
use super::replication::SyncRequest;
use crate::snapshot::thread_rule::ThreadRule;

#[derive(Clone, Debug)]
pub enum Reinstate {
    /// Merges `saved` into an account that began anew since, and skips the numbers that may have been used after
    /// `newest`, which is the account's last backup. Does nothing if the account has the history of `saved` already.
    ///
    /// The messages keep the thread ids that `thread_rule` gave them. If that is unknown, this site's rule applies.
    State { saved: Arc<AccountState>, newest: Arc<AccountState>, thread_rule: Option<ThreadRule> },
    /// Stores the GUIDs that a previous server gave the messages, as [`store::dovecot::Guids::read_lines`] returns them.
    Guids(Arc<[u8]>),
    /// Stores these bodies. Where the account has one, it is taken for damaged and is replaced.
    Bodies(Vec<(EntryId, Arc<Spooled>)>),
    /// Ends the wait for the bodies of `saved` that are still pending, so that the other messages are shown.
    Finish { saved: Arc<AccountState>, pending: PendingBodies },
}

/// What becomes of the messages whose bodies a backup could not supply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PendingBodies {
    /// They stay hidden and requested, because a peer site may have them.
    Await,
    Expunge,
}

impl From<Reinstate> for Request {
    fn from(step: Reinstate) -> Self {
        Self::Sync(SyncRequest::Reinstate(step))
    }
}

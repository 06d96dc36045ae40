//! An account at one commit point, for a backup.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use model::{AccountState, EntryId, MailboxId};
use parking_lot::Mutex;

/// How far a capture trusts the times of the store's directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DirectoryTimes {
    Settled,
    /// A directory has just changed, so a second change may have the same time as the last listing.
    Recent,
}

/// The committed state, which shares its pages with the owner. [`Reader::open_captured`](crate::Reader::open_captured)
/// reads its bodies.
#[derive(Debug)]
pub struct Capture {
    pub state: AccountState,
    /// The removed messages under a legal hold or a retention period.
    pub kept: BTreeSet<EntryId>,
    /// The messages whose bodies have yet to come from a peer site.
    pub arriving: BTreeSet<EntryId>,
    /// Why the state may lack mail that another program has put into the store.
    pub unscanned: Option<String>,
    pub(crate) pin: Arc<BodyPin>,
}

impl PartialEq for Capture {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.pin, &other.pin)
    }
}

impl Eq for Capture {}

/// While this exists, its owner destroys no body, unless the volume is full.
#[derive(Debug, Default)]
pub(crate) struct BodyPin {
    /// The mailboxes that bodies have moved to since the capture, by base. `None` is the hold. Looking in the wrong
    /// Maildir would cost a listing for each body.
    pub(crate) moved: Mutex<HashMap<Arc<str>, Option<MailboxId>>>,
}

//! The sync algorithm. It plans changes from the source's listing, the local account and the saved sync
//! state, and does no I/O.

pub mod mailboxes;
pub mod messages;
pub mod uids;
pub mod views;

/// How a run treats local changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DsyncMode {
    /// Applies the source's changes and keeps local changes.
    Sync,
    /// Makes the local account match the source.
    Mirror,
}

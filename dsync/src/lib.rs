//! Migration of mail from another server while that server stays in use.
//!
//! The sync algorithm ([`brain`]) and the IMAP client ([`imap`]) do no I/O. [`run`] fetches listings from a
//! [`source`], passes them to the algorithm with the local account and the saved sync state, and applies the
//! resulting plan.
//!
//! The sync state ([`sync_state`]) records which source messages were processed and which flags they had at the
//! source. Those flags are needed to tell a source change from a local one. The state is account metadata,
//! journaled in the same batch as the changes it describes. It is therefore as durable as the mail and
//! replicates with it, and no separate file can disagree with the account.
//!
//! If a crash leaves the sync state behind the mail, no message is imported twice. An imported message's ID
//! is derived from its source location, and the account accepts each ID once (`account::owner::migrate::import`).
//!
//! A restore from a backup ([`run::Restore`]) has a planner of its own, which uses no sync state.
//!
//! Invariants of a migration:
//! - A sync never undoes a local addition or change. Only a mirror does.
//! - A locally removed message stays removed, and a locally moved message stays where it is.
//! - Repeating an interrupted run gives the same result as one uninterrupted run.
//! - Work is proportional to the amount of change, if the source can report changes.

pub mod address;
pub mod brain;
pub mod flags;
pub mod imap;
pub mod listing;
pub mod names;
pub mod report;
pub mod run;
pub mod site_diff;
pub mod source;
pub mod sync_state;
mod time;
pub mod unmatched;

pub use address::{AddressError, SourceAddress};
pub use brain::DsyncMode;
pub use flags::Flags;
pub use report::Report;
pub use sync_state::{SourceState, SyncState};

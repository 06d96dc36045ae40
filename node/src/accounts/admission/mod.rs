//! The checks and waits around a request to an account's owner.

mod quorum_wait;
pub(super) mod rescans;
pub mod rollback_check;
mod spool_sync;
pub mod suspended;
pub(super) mod uid_wait;

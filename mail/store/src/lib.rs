//! Storage of message bodies and of state derived from them.
//!
//! This crate handles files and their formats. It knows nothing of mail protocols or the journal. The
//! account's owner decides the order of store and journal writes.

pub mod body;
pub mod bucket;
mod courier;
pub mod destroy;
pub mod dovecot;
pub mod format;
pub mod fuzz;
pub mod heal;
pub mod index;
pub mod location;
pub mod parallel;
pub mod paths;
pub mod prepared;
pub mod read_only;
#[cfg(feature = "seeded-bugs")]
pub mod seeded;
pub mod spool;
mod spool_memory;
mod spool_removal;
pub mod strays;
mod text;
pub mod transform;
pub mod uploads;
pub mod volume_io;

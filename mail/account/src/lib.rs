//! One mail account, with a single writer and any number of readers.
//!
//! Every change is a [`door::Request`] to the account's [`owner::Owner`], and becomes a journal record.
//! Readers hold a [`snapshot::Snapshot`] and never wait for the writer.
//!
//! A message body is stored under a *base name*. It is *staged* before its record is written, *placed* in its
//! mailbox after the commit, and *retired* to the hold when the message is removed.
//!
//! Invariants:
//! - Only one owner writes an account at a time, under one epoch and on one thread at a time.
//! - No change is acknowledged or published before it is durable and witnessed (L-CM1).
//! - A snapshot is immutable, and its bodies stay readable for as long as a reader may hold it.

pub mod access;
mod adopt;
pub mod allowance;
pub mod altmove;
mod append;
pub mod arrange;
mod astray;
mod awaited;
pub mod bookmark;
mod building;
mod carried_over;
mod chunks;
mod clocks;
mod columns;
pub mod configured;
pub mod conflicts;
pub mod described;
pub mod door;
pub mod doubts;
mod dues;
pub mod dump;
pub mod exchange;
pub mod exercise;
pub mod explain;
mod expunge;
pub mod expunged;
pub mod feed;
pub mod field_cache;
mod fields;
mod first_use;
mod flags;
pub mod former;
mod healed;
mod heights;
pub mod held;
mod hierarchy;
mod homes;
mod image;
pub mod import;
mod inherit;
pub mod join;
mod kept;
mod log;
pub mod loss;
mod lost;
mod mend;
pub mod metadata;
mod observe;
pub mod open;
pub mod owner;
mod parting;
pub mod past;
pub mod patience;
mod placed;
mod purge;
mod quota;
pub mod reader;
mod recover;
pub mod remembered;
pub mod restore;
mod roaming;
pub mod scripts;
pub mod search;
mod settle;
pub mod setup;
mod shares;
pub mod snapshot;
pub mod spilled;
mod spoilt;
pub mod tenure;
#[cfg(test)]
mod tests;
mod transfer;
mod twins;
mod uid;
pub mod uidl;
mod uncounted;
mod unnumbered;
pub mod unowned;
mod unread;
pub mod verify;

pub use chunks::VANISHED_MAX;
pub use described::CachedFields;
pub use door::{Refused, Reply, Request, Ticket};
pub use fields::Fields;
pub use open::OpenError;
pub use owner::{Limits, Now, Owner, Setup};
pub use patience::{OpenRetry, Shortfall};
pub use reader::{ReadError, Reader};
pub use snapshot::{MailboxView, MessageFlags, MessageView, Snapshot};
pub use tenure::{Fencing, Witness};

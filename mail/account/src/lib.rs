//! One mail account, with a single writer and any number of readers.
//!
//! Every change is a [`api::Request`] to the account's [`owner::Owner`], and becomes a journal record.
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
pub mod api;
pub mod handle;
pub mod inspect;
pub mod owner;
pub mod reader;
pub mod snapshot;
pub mod virtual_mailbox;

pub use api::fencing::{Fencing, Witness};
pub use api::open_retry::{OpenRetry, Shortfall};
pub use api::{Change, Maintenance, Numbering, Refused, Reply, Request, Scan, Ticket};
pub use owner::open::OpenError;
pub use owner::{Limits, Now, Owner, Rest, Setup};
pub use reader::cache::fields::Fields;
pub use reader::cache::record::CachedFields;
pub use reader::thread_id::ThreadId;
pub use reader::{ReadError, Reader};
pub use snapshot::chunks::VANISHED_MAX;
pub use snapshot::thread_rule::ThreadRule;
pub use snapshot::{MailboxView, MessageFlags, MessageView, Snapshot};

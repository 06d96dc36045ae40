//! JMAP core, mail, quotas and Sieve scripts (RFC 8620, RFC 8621, RFC 9425, RFC 9661), without HTTP.
//!
//! The node that has the client's connection runs the [`request`]: it resolves result references, and sends each call
//! to the owner of the call's account. There, an [`Account`] runs the method through the API that IMAP uses too.
//!
//! Invariants:
//! - The ids of mail are the same on all nodes and at all sites.
//! - A state from any node or site gives correct changes, or `cannotCalculateChanges`.
//! - An error other than `serverPartialFail` means that the call, or the object that it names, changed nothing.

mod account;
mod blob;
mod email;
mod error;
#[doc(hidden)]
pub mod fuzz;
mod host;
mod identity;
mod index;
pub mod limits;
mod mailbox;
mod memory;
pub mod push;
mod quota;
pub mod request;
mod scope;
pub mod session;
mod sieve;
mod simulated;
mod standard;
mod state;
mod submission;
mod thread;
mod vacation;

pub use crate::account::{Account, Cache, Call, CallOutcome, EmailCopy, Visitor};
pub use error::{Error, ErrorKind, Result};
pub use host::{Envelope, Files, Host, Job, NotSent, Options, SieveOptions, Work};
pub use mailbox::subscriptions::{SubscriptionChange, Subscriptions};
pub use memory::{Charge, ResponseMemory};
pub use state::States;
pub use submission::refuse_submissions;
pub use vacation::vacation_script;

/// A JSON object.
pub type Object = serde_json::Map<String, serde_json::Value>;

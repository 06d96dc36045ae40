//! Typed administrative operations. The command line, `doveadm`, the HTTP API, the dashboard and the quota service
//! only build them and render their replies.
//!
//! An operation is a struct of parameters that implements `AccountOperation` or `SiteOperation`. Its reply is
//! both the output of `--json` and the API's reply. `holds.rs` is a short example.
//!
//! Invariants:
//! - An operation prints nothing. It reports progress and warnings through its context.
//! - The names of the fields of operations and replies are a released interface, because `wire.rs` sends them.
//! - A reply's field with `#[serde(skip)]` serves the text output, and is set only where the operation ran.

pub(crate) mod accounts;
pub(crate) mod acl;
pub(crate) mod activity;
pub(crate) mod backup;
pub(crate) mod cluster;
mod context;
pub(crate) mod deletion;
pub(crate) mod dicts;
pub(crate) mod doveadm;
mod error;
pub(crate) mod health;
pub(crate) mod holds;
pub(crate) mod invite;
pub(crate) mod listing;
pub(crate) mod login;
pub(crate) mod losses;
pub(crate) mod mailboxes;
pub(crate) mod messages;
pub(crate) mod moment;
pub(crate) mod passwords;
pub(crate) mod query;
pub(crate) mod quota;
pub(crate) mod rename;
pub(crate) mod restore;
pub(crate) mod routing;
pub(crate) mod scripts;
pub(crate) mod search;
pub(crate) mod sessions;
pub(crate) mod sites;
pub(crate) mod sync;
#[cfg(test)]
mod tests;
pub(crate) mod undo;
pub(crate) mod users;
pub(crate) mod wire;

use async_trait::async_trait;
use serde::Serialize;
use serde::de::DeserializeOwned;

use users::{TargetUser, UserLookup};

pub(crate) use context::AdminContext;
pub(crate) use error::{AdminError, ErrorKind};

/// An operation on one account. [`AdminContext::at_owner`] runs it from any node.
#[async_trait]
pub(crate) trait AccountOperation: Serialize + Send + Sync {
    type Reply: Serialize + DeserializeOwned + Send;

    /// The command that runs this operation, with any flags that it always needs.
    const COMMAND: &str;
    /// The fields that the command takes by position, including `user`. The others are its options.
    const OPERANDS: &[&str] = &["user"];
    const LOOKUP: UserLookup = UserLookup::Current;

    /// Does the work. This node must own the account.
    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError>;
}

/// An operation on the site or on one node. Any node can run it.
#[async_trait]
pub(crate) trait SiteOperation: Serialize + Send + Sync {
    type Reply: Serialize + Send;

    /// The command that runs this operation, with any flags that it always needs.
    const COMMAND: &str;
    /// The fields that the command takes by position. The others are its options.
    const OPERANDS: &[&str] = &[];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError>;
}

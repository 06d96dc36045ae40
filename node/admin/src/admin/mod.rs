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

pub mod accounts;
pub mod acl;
pub mod activity;
pub mod all_sites;
pub mod backup;
pub mod cluster;
mod context;
pub mod deleted_accounts;
pub mod deletion;
pub mod dicts;
pub mod domains;
pub mod doveadm;
mod error;
pub mod health;
pub mod holds;
pub mod invite;
pub mod listing;
pub mod login;
pub mod losses;
pub mod mailboxes;
pub mod messages;
pub mod moment;
pub mod namespaces;
pub mod passwords;
pub mod query;
pub mod quota;
pub mod relocation;
pub mod rename;
mod rename_rules;
pub mod restore;
pub mod revocation;
pub mod routing;
pub mod scripts;
pub mod search;
pub mod secure;
pub mod sessions;
pub mod site_claim;
pub mod sites;
pub mod sync;
pub mod top;
pub mod undelete;
pub mod undo;
pub mod usage;
pub mod users;
pub mod volumes;
pub mod wire;

use async_trait::async_trait;
use serde::Serialize;
use serde::de::DeserializeOwned;

use users::{TargetUser, UserLookup};

pub use context::AdminContext;
pub use error::{AdminError, ErrorKind};

/// An operation on one account. [`AdminContext::at_owner`] runs it from any node.
#[async_trait]
pub trait AccountOperation: Serialize + Send + Sync {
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
pub trait SiteOperation: Serialize + Send + Sync {
    type Reply: Serialize + Send;

    /// The command that runs this operation, with any flags that it always needs.
    const COMMAND: &str;
    /// The fields that the command takes by position. The others are its options.
    const OPERANDS: &[&str] = &[];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError>;
}

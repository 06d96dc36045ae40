//! An open account, as the replication and dsync engines use it.
//!
//! The node decides which thread runs an account's owner. This trait keeps the engines independent of that.

use std::sync::Arc;

use async_trait::async_trait;
use model::AccountId;

use crate::api::{AccountResponse, Refused, Request};
use crate::reader::Reader;
use crate::snapshot::Snapshot;

#[async_trait]
pub trait AccountHandle: Send + Sync {
    fn id(&self) -> AccountId;

    fn user(&self) -> &str;

    /// The latest snapshot, or `None` if the account is closed.
    fn snapshot(&self) -> Option<Arc<Snapshot>>;

    /// A reader of message bodies, or `None` if the account is closed.
    fn reader(&self) -> Option<Reader>;

    /// Sends a request to the owner. A successful reply means that the change is durable.
    async fn request(&self, request: Request) -> Result<AccountResponse, Refused>;
}

//! What a store needs from object storage. The `objects` crate provides it for S3.

use nfs_compat::{File, Result};

/// Waits until an object is durable.
pub type Upload = Box<dyn FnOnce() -> Result<()> + Send>;

/// The objects of one account. All calls block.
///
/// Only an object that is certainly absent gives a not-found error. Other errors mean that it is
/// [unavailable](crate::format::dbox::is_unmounted).
pub trait Bucket: Send + Sync {
    /// Starts an upload. A name is written only once, although the request may be repeated or arrive late.
    fn put(&self, name: &str, bytes: Vec<u8>) -> Result<Upload>;
    /// With `use_cache`, reads may be served from a local copy.
    fn open(&self, name: &str, use_cache: bool) -> Result<Box<dyn File>>;
    /// The names and sizes of all objects.
    fn list(&self) -> Result<Vec<(String, u64)>>;
    fn delete(&self, names: &[String]) -> Result<()>;
}

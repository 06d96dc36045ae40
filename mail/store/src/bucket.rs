//! What stores and backups need from object storage. The `objects` crate provides it for S3.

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
    /// Fails with [`nfs_compat::ErrorKind::NotPermitted`] if another copy of the site has claimed the objects.
    fn delete(&self, names: &[String]) -> Result<()>;
}

/// A tree of immutable files, which holds backups. Paths are relative, and the root is `""`. All calls block.
pub trait FileTree: Send + Sync {
    /// The directory or URL, for messages.
    fn address(&self) -> String;
    /// Durably creates a directory and its ancestors, if they are missing.
    fn create_directory(&self, directory: &str) -> Result<()>;
    /// Durably writes a file, which appears whole or not at all.
    fn write(&self, directory: &str, name: &str, bytes: Vec<u8>) -> Result<()>;
    /// Reads a range that starts inside the file. Returns fewer bytes only at its end.
    fn read(&self, path: &str, offset: u64, length: usize) -> Result<Vec<u8>>;
    /// A missing directory is empty.
    fn list(&self, directory: &str) -> Result<Listing>;
    /// Durably removes files. They may be gone already.
    fn remove(&self, directory: &str, names: &[String]) -> Result<()>;
    /// Removes a directory if it is empty.
    fn remove_directory(&self, directory: &str) -> Result<()>;
}

/// The contents of one directory, in no particular order.
#[derive(Debug, Default)]
pub struct Listing {
    /// Names and sizes.
    pub files: Vec<(String, u64)>,
    pub directories: Vec<String>,
}

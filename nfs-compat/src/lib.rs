//! A filesystem abstraction with the guarantees that a mail store needs, on local disks and on NFS. Of
//! mail, it knows only where messages lie, so that [`auxiliary`] can refuse to remove them.
//!
//! Every component that stores data is given an [`Fs`]. [`disk`] implements it with the operating system.
//! [`sim`] is a seeded in-memory implementation that loses or tears unsynced data in a crash. Simulated hosts
//! can mount it with the caching behaviour of the Linux NFS client ([`sim::NfsClient`]).
//!
//! Other crates do not call `std::fs`. Clippy's `disallowed_methods` lint enforces this.

pub mod auxiliary;
mod cached_stat;
pub mod disk;
pub mod error;
pub mod fs;
mod group_commit;
pub mod identity;
mod link_or_copy;
pub mod lock;
pub mod mount_table;
pub mod probe;
pub mod publish;
mod retransmit;
mod revalidation;
pub mod sim;
pub mod traffic;

pub use auxiliary::remove_auxiliary_tree;
pub use disk::DiskFs;
pub use error::{Error, ErrorKind, IfPresent, Result};
pub use fs::{DirEntry, EntryKind, File, Fs, Inodes, Metadata, Space};
pub use identity::{Identity, IdentityFs};
pub use link_or_copy::link_or_copy;
pub use lock::{DirectoryLock, LockError};
pub use publish::{publish, publish_new, replace_unsynced};
pub use sim::{SimClient, SimFs};

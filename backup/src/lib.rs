//! The files of backups: saving, reading, checking and pruning them. `docs/internals/backup.md` has the format.
//!
//! Start at [`Repository`]. It works on a [`FileTree`], which is a [`Directory`] or an `objects::ObjectTree`.
//! All calls block, and times are UNIX microseconds.

mod block;
mod bodies;
mod check;
mod cipher;
mod directory;
mod error;
pub mod fuzz;
mod keep;
mod manifest;
mod names;
mod pack;
mod pack_list;
mod prune;
mod repack;
mod repository;
mod runs;
mod save;
mod settings;
#[cfg(test)]
mod tests;

pub use bodies::Bodies;
pub use check::{Checked, LostBody};
pub use directory::{Directory, Reserve};
pub use error::{Error, Result};
pub use keep::Keep;
pub use manifest::{Backup, Chosen, Description, IdRules, ListedBody, Protection, RESTORED_AT, Summary};
pub use names::{AccountKey, FileId};
pub use pack::BodyId;
pub use prune::{PruneRules, Pruned};
pub use repository::{IfMissing, Repository};
pub use runs::{Run, RunAccount, SavedCatalog};
pub use save::{IfDiverged, Opened, SaveRequest, Saved, Unsaved, UnsavedCause};
pub use store::bucket::FileTree;

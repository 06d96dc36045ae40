//! Keeps the disk and the owner's state consistent: commit, checkpoint, write-back and rescan.

pub(crate) mod checkpoint;
pub(crate) mod clean_close;
pub(crate) mod commit;
mod copied_folders;
pub(crate) mod rescan;
pub(crate) mod stale_renames;
pub(crate) mod writeback;

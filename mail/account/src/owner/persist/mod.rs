//! Keeps the disk and the owner's state consistent: commit, checkpoint, write-back and rescan.

pub(crate) mod checkpoint;
pub(crate) mod clean_close;
pub(crate) mod commit;
mod copied_folders;
mod missing_files;
pub(crate) mod rescan;
pub(crate) mod reserve;
pub(crate) mod rest;
pub(crate) mod retire;
pub(crate) mod scan_state;
pub(crate) mod stale_renames;
pub(crate) mod sweep;
pub(crate) mod writeback;

//! Backups of running sites, and restores from them.

pub(crate) mod fixture;
mod restore;

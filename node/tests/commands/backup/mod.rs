//! Backups of running sites, and restores from them.

mod create;
mod failures;
pub(crate) mod fixture;
mod manual;
mod names;
mod restore;

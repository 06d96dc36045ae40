//! Operator requests that need the owner: verify, explain, purge and restore.

pub mod acl_files;
mod capture;
pub(crate) mod convert;
pub mod explain;
pub(crate) mod hidden_mail;
pub mod inventory;
pub(crate) mod left_out;
pub(crate) mod purge;
pub mod restore;
mod undo;
pub mod verify;
pub mod verify_progress;

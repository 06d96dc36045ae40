//! Client requests. Each file validates one kind of request and issues its journal operations.

pub mod acl;
pub(crate) mod append;
pub mod auto_create;
pub(crate) mod copy_move;
pub mod deleted_mailboxes;
pub mod expiry;
pub(crate) mod expunge;
pub(crate) mod flags;
pub(crate) mod limits;
pub(crate) mod mailboxes;
pub(crate) mod mass_removal;
pub mod metadata;
mod other_users;
mod private_seen;
pub mod retained_messages;
pub mod retention;
pub mod scripts;
pub mod sieve_history;
pub(crate) mod uid;

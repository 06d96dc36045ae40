//! Client requests. Each file validates one kind of request and issues its journal operations.

pub mod acl;
pub(crate) mod append;
pub mod auto_create;
mod autoexpunge;
pub(crate) mod copy_move;
pub mod deleted_mailboxes;
pub mod expiry;
pub(crate) mod expunge;
mod first_uids;
pub(crate) mod flags;
pub(crate) mod limits;
pub(crate) mod mailboxes;
pub(crate) mod mass_removal;
pub mod metadata;
pub(crate) mod operator_expunges;
mod other_users;
mod private_seen;
pub mod retained_messages;
pub mod retention;
pub mod scripts;
pub mod sieve_history;
pub(crate) mod uid;

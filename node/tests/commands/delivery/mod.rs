//! Mail from MTAs, and the Sieve scripts that filter it.

mod deliver_command;
mod filters;
mod lmtp;
pub(crate) mod mail_servers;
pub(crate) mod managesieve;
mod mta_auth;
mod original_recipient;
mod sieve_programs;

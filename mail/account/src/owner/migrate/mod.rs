//! Mail from other servers: adoption of Dovecot's stores in place, and import by dsync.

pub(crate) mod adopt_dbox;
pub(crate) mod adopt_maildir;
pub(crate) mod at_once;
pub mod import;
pub(crate) mod legacy_damage;
pub mod legacy_metadata;
pub(crate) mod legacy_modseq;
mod mbox;
mod mbox_fingerprints;
pub(crate) mod on_demand;
mod prepared;
mod script_files;

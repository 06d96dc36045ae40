//! Recovery from damage: lost or corrupt journal records, and missing message bodies.

pub mod accept_loss;
pub(crate) mod heal_log;
pub(crate) mod inferred_removals;
pub(crate) mod journal_loss;
pub(crate) mod journal_repair;
pub(crate) mod kept_bodies;
pub(crate) mod missing_bodies;
pub(crate) mod old_state;
pub mod outside_stores;
pub(crate) mod read_failures;
mod reinstate;
pub(crate) mod spent_uids;
pub(crate) mod uncommitted;

//! Follows an account's commits for webhooks, text indexes, virtual mailboxes, metrics and the verdict.

pub(super) mod announce;
pub(super) mod attachment_texts;
pub(super) mod attention;
mod heal_metrics;
pub(super) mod listed_hold;
pub mod pushes;
pub mod recorded_changes;
mod replication_events;
pub mod revocations;
pub mod text_index;
pub mod virtuals;

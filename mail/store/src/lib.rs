//! Where message bytes lie, and state derived from them.
//!
//! Knows formats and files, no protocol and no journal: which comes first is the owner's decision.

pub mod body;
mod courier;
pub mod dovecot;
pub mod exercise;
pub mod format;
pub mod healed;
pub mod index;
pub mod paths;
#[cfg(feature = "seeded-bugs")]
pub mod seeded;
pub mod spool;
pub mod stated;
mod text;

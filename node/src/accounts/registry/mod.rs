//! Decides which accounts are open on this node, and for how long.

mod descriptors;
mod dormant;
mod move_out;
pub mod takeovers;
pub(super) mod timers;
pub mod usage;

//! Derived state on disk: checkpoints of what the journal says, copies of them in pages, and what was parsed out of messages. All of it can be
//! made again.

pub mod cache;
pub mod checkpoint;
pub mod packs;
pub mod spill;

#[cfg(test)]
mod tests;

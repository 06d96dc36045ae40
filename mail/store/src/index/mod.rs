//! Derived state on disk: checkpoints of the journal, paged copies of checkpoints, and fields parsed from
//! messages. All of it can be rebuilt.

pub mod cache;
pub mod checkpoint;
pub mod packs;
pub mod spill;

#[cfg(test)]
mod tests;

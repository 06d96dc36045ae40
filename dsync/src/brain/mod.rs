//! What is to be done, given what is there, what is here, and what is remembered. Decides, and does nothing.

pub mod messages;
pub mod numbers;
pub mod pairs;
pub mod views;

/// What the two sides are to come to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// What is new there is here, too, and nothing that was done here is undone.
    Sync,
    /// This side is like the other.
    Mirror,
}

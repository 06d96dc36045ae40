//! Background work. A [`Job`] is a name, a [`Trigger`] and one step.
//!
//! The [`Runner`] owns the pauses, the retries, the log lines and the shutdown. It also remembers which jobs have died or
//! keep failing, so that the node's verdict can name them.

mod failures;
mod runner;
mod trigger;

use std::time::Duration;

use async_trait::async_trait;

pub use runner::{Runner, Trouble};
pub use trigger::Trigger;

#[async_trait]
pub trait Job: Send + 'static {
    /// What the job does, for the log and the verdict: "prune the caches".
    fn name(&self) -> String;

    /// Called once, before the first step.
    fn trigger(&self) -> Trigger;

    /// Does the work once. A step that fails is soon repeated, and one that is running at shutdown is dropped.
    async fn step(&mut self) -> anyhow::Result<Next>;
}

/// When a job's next step is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    OnTrigger,
    /// This time replaces the trigger's interval once. The trigger's signals still count.
    After(Duration),
    /// The job is finished.
    Never,
}

//! The step budget of a run. Counting steps instead of time makes the limit deterministic for a given script
//! and message.

/// The budget for one run, which takes under a second. A step is roughly the cost of examining one octet.
const STEPS_MAX: usize = 50_000_000;
/// Number of octets searched or copied in one step.
const BYTES_PER_STEP: usize = 16;
/// Fixed cost of keeping a value in memory, in addition to one step for every two octets. This exceeds the
/// CPU cost, so that the budget also limits memory to about 100 MiB.
const STEPS_PER_VALUE: usize = 32;

/// The remaining budget.
#[derive(Debug)]
pub(crate) struct Steps(usize);

/// The script has exceeded its step budget.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Exhausted;

impl Steps {
    pub(crate) fn new() -> Self {
        Self(STEPS_MAX)
    }

    pub(crate) fn take(&mut self, count: usize) -> Result<(), Exhausted> {
        self.0 = self.0.checked_sub(count).ok_or(Exhausted)?;
        Ok(())
    }

    /// Charges for scanning this many octets once.
    pub(crate) fn charge_scan(&mut self, bytes: usize) -> Result<(), Exhausted> {
        self.take(1 + bytes / BYTES_PER_STEP)
    }

    /// Charges for keeping a value of this size in memory.
    pub(crate) fn charge_memory(&mut self, bytes: usize) -> Result<(), Exhausted> {
        self.take(STEPS_PER_VALUE + bytes / 2)
    }
}

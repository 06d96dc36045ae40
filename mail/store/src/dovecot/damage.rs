//! Collects damage found in a legacy store, for the operator who migrates it. Each report names the file, the
//! problem and the action taken.

use std::fmt::Display;

/// Limits the number of reports, so that a badly corrupt store cannot exhaust memory.
const REPORTS_MAX: usize = 1000;

#[derive(Default)]
pub(super) struct DamageLog {
    messages: Vec<String>,
    untold: u64,
}

impl DamageLog {
    /// Adds a report. `file` is relative to the store's root, so the report also applies to a copy of the
    /// store.
    pub(super) fn report(&mut self, file: impl Display, what: impl Display) {
        if self.messages.len() < REPORTS_MAX {
            self.messages.push(format!("{file}: {what}"));
        } else {
            self.untold += 1;
        }
    }

    pub(super) fn append(&mut self, more: Self) {
        let space = REPORTS_MAX - self.messages.len();
        self.untold += more.untold + more.messages.len().saturating_sub(space) as u64;
        self.messages.extend(more.messages.into_iter().take(space));
    }

    pub(super) fn into_reports(mut self) -> Vec<String> {
        if self.untold > 0 {
            self.messages.push(format!("and {} more problems", self.untold));
        }
        self.messages
    }
}

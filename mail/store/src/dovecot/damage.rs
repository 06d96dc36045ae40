//! Collects damage found in a legacy store, for the operator who migrates it. Each report names the file, the
//! problem and the action taken.

use std::fmt::Display;

/// Limits the number of reports, so that a badly corrupt store cannot exhaust memory.
const REPORTS_MAX: usize = 1000;

#[derive(Default)]
pub(super) struct DamageLog {
    told: Vec<String>,
    untold: u64,
}

impl DamageLog {
    /// Adds a report. `file` is relative to the store's root, so the report also applies to a copy of the
    /// store.
    pub(super) fn report(&mut self, file: impl Display, what: impl Display) {
        if self.told.len() < REPORTS_MAX {
            self.told.push(format!("{file}: {what}"));
        } else {
            self.untold += 1;
        }
    }

    pub(super) fn append(&mut self, more: Self) {
        let room = REPORTS_MAX - self.told.len();
        self.untold += more.untold + more.told.len().saturating_sub(room) as u64;
        self.told.extend(more.told.into_iter().take(room));
    }

    pub(super) fn into_reports(mut self) -> Vec<String> {
        if self.untold > 0 {
            self.told.push(format!("and {} more problems", self.untold));
        }
        self.told
    }
}

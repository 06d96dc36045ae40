//! Collects damage found in a legacy store, for the operator who migrates it. Each report names the file, the
//! problem and the action taken.

use std::fmt::Display;

use crate::heal::LegacyDamage;

/// Limits the number of reports, so that a badly corrupt store cannot exhaust memory.
const REPORTS_MAX: usize = 1000;

#[derive(Default)]
pub(super) struct DamageLog {
    messages: Vec<LegacyDamage>,
    untold: u64,
}

impl DamageLog {
    /// Adds a report. `file` is relative to the store's root, so the report also applies to a copy of the
    /// store.
    pub(super) fn report(&mut self, file: impl Display, what: impl Display) {
        self.push(LegacyDamage::in_file(file, what));
    }

    /// Adds a parser's report, with the action taken.
    pub(super) fn report_handled(&mut self, damage: LegacyDamage, action: &str) {
        self.push(LegacyDamage { what: format!("{}: {action}", damage.what), ..damage });
    }

    fn push(&mut self, damage: LegacyDamage) {
        if self.messages.len() < REPORTS_MAX {
            self.messages.push(damage);
        } else {
            self.untold += 1;
        }
    }

    pub(super) fn append(&mut self, more: Self) {
        let space = REPORTS_MAX - self.messages.len();
        self.untold += more.untold + more.messages.len().saturating_sub(space) as u64;
        self.messages.extend(more.messages.into_iter().take(space));
    }

    pub(super) fn into_reports(mut self) -> Vec<LegacyDamage> {
        if self.untold > 0 {
            self.messages
                .push(LegacyDamage { file: None, what: format!("and {} more problems", self.untold) });
        }
        self.messages
    }
}

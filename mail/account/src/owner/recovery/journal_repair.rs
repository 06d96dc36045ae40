//! Repairs a journal or checkpoint that is damaged while the account is open. The owner still has the
//! committed state in memory, and a full checkpoint of it replaces both.
//!
//! Invariants:
//! - No repair happens if a body is also unexpectedly missing. The volume may have been rolled back, and only
//!   the short journal keeps the next owner from treating the missing files as removals.
//! - Damage is reported only after the checkpoint commits, because a stale owner sees its successor's
//!   trimming as damage.

use store::heal::{DamageKind, Healed};

use crate::api::now::Now;
use crate::owner::Owner;
use crate::owner::recovery::heal_log::unusable_checkpoint;

const REPAIR_ACTION: &str = "a new checkpoint is written from the state in memory";

impl Owner {
    /// Called before the owner closes. A damaged checkpoint can wait, because the next owner falls back to
    /// the previous one.
    pub(crate) fn repair_journal(&mut self, now: Now) {
        let damage = self.journal_damage();
        self.repair_by_checkpoint(now, damage.into_iter().collect());
    }

    pub(crate) fn repair_journal_and_checkpoint(&mut self, now: Now) {
        let checkpoint =
            self.log.damaged_checkpoint().map(|file| unusable_checkpoint(&self.setup, &file, REPAIR_ACTION));
        self.repair_by_checkpoint(now, self.journal_damage().into_iter().chain(checkpoint).collect());
    }

    fn journal_damage(&self) -> Option<Healed> {
        let wrong = "a segment of the journal is corrupt, truncated or missing";
        self.log
            .damaged_segment()
            .map(|file| Healed::new(DamageKind::JournalCorrupt, file.display(), wrong, REPAIR_ACTION))
    }

    fn repair_by_checkpoint(&mut self, now: Now, damage: Vec<Healed>) {
        if damage.is_empty() || !self.is_healthy() || self.has_pending() {
            return;
        }
        self.apply_writeback(now);
        if !self.has_journal() || !self.has_all_bodies() {
            return;
        }

        self.image.links.clear();
        match self.checkpoint(now) {
            Ok(()) => {
                for healed in damage {
                    self.report_damage(healed);
                }
            }
            Err(what) => self.log_failure("cannot write a checkpoint to replace the damaged files", &what),
        }
    }

    /// Whether the store has every body that is not already known to be missing.
    fn has_all_bodies(&self) -> bool {
        let format = &self.setup.format;
        let builder = &self.image.view_builder;
        format.close_read_files();
        builder.views().all(|(id, view)| {
            let mut expected = view.iter().filter(|message| builder.pending.has_body(message.entry));
            expected.all(|message| matches!(format.has(id, &message.base), Ok(true)))
        })
    }
}

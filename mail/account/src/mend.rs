//! Repairs a journal or checkpoint that is damaged while the account is open. The owner still has the
//! committed state in memory, and a full checkpoint of it replaces both.
//!
//! Invariants:
//! - No repair happens if a body is also unexpectedly missing. The volume may have been rolled back, and only
//!   the short journal keeps the next owner from treating the missing files as removals.
//! - Damage is reported only after the checkpoint commits, because a stale owner sees its successor's
//!   trimming as damage.

use store::healed::{Harm, Healed};

use crate::healed::unusable;
use crate::owner::Owner;
use crate::setup::Now;

const DONE: &str = "a new checkpoint is written from the state in memory";

impl Owner {
    /// Called before the owner closes. A damaged checkpoint can wait, because the next owner falls back to
    /// the previous one.
    pub(crate) fn mend_journal(&mut self, now: Now) {
        let damage = self.journal_damage();
        self.mend(now, damage.into_iter().collect());
    }

    pub(crate) fn mend_journal_and_checkpoint(&mut self, now: Now) {
        let checkpoint = self.log.damaged_checkpoint().map(|file| unusable(&self.setup, &file, DONE));
        self.mend(now, self.journal_damage().into_iter().chain(checkpoint).collect());
    }

    fn journal_damage(&self) -> Option<Healed> {
        let wrong = "a segment of the journal is garbled, cut off or gone";
        self.log.damaged_segment().map(|file| Healed::new(Harm::JournalGarbled, file.display(), wrong, DONE))
    }

    fn mend(&mut self, now: Now, damage: Vec<Healed>) {
        if damage.is_empty() || !self.is_sound() || self.has_pending() {
            return;
        }
        self.carry_out(now);
        if !self.has_journal() || !self.has_all_bytes() {
            return;
        }
        self.image.links.clear();
        match self.checkpoint(now) {
            Ok(()) => damage.into_iter().for_each(|healed| self.heal(healed)),
            Err(what) => self.report("cannot write a checkpoint to replace the damaged files", &what),
        }
    }

    /// Whether the store has every body that is not already known to be missing.
    fn has_all_bytes(&self) -> bool {
        let (format, building) = (&self.setup.format, &self.image.building);
        format.let_go();
        building.views().all(|(id, view)| {
            let mut expected = view.iter().filter(|message| building.awaited.has_bytes(message.entry));
            expected.all(|message| matches!(format.has(id, &message.base), Ok(true)))
        })
    }
}

//! Journal and checkpoint that were damaged under an owner. It still knows all that counts, and a whole checkpoint of that stands for both.
//!
//! Invariants
//! - Nothing is mended while the bytes of a message are missing, too: the volume may have been set back, and the journal that is too
//!   short is all that keeps the next owner from taking that for removals.
//! - Damage is told when the checkpoint counts: an owner that was deposed misses what its successor has trimmed.

use store::healed::{Harm, Healed};

use crate::healed::unusable;
use crate::owner::Owner;
use crate::setup::Now;

const DONE: &str = "a new checkpoint is written of what the running node knows";

impl Owner {
    /// For before the owner goes. A damaged checkpoint can wait for the next one, who has the one before it.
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
            Err(what) => self.report("no checkpoint takes the place of what is damaged", &what),
        }
    }

    /// But for those that are known to be missing.
    fn has_all_bytes(&self) -> bool {
        let (format, building) = (&self.setup.format, &self.image.building);
        format.let_go();
        building.views().all(|(id, view)| {
            let mut expected = view.iter().filter(|message| building.awaited.has_bytes(message.entry));
            expected.all(|message| matches!(format.has(id, &message.base), Ok(true)))
        })
    }
}

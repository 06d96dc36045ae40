//! Preserves a legacy server's mod-sequences during adoption, so that clients can resynchronize incrementally
//! as if the server had not changed.
//!
//! The adoption records carry the legacy mod-sequences, which makes them durable. They are small compared
//! with Roost's own, which are timestamps. The clock is advanced past them first.
//!
//! Invariants:
//! - They are preserved only if no client can have seen a Roost mod-sequence: before the account is first
//!   served or while the folder [waits](crate::owner::migrate::on_demand), and not after a loss.
//! - They are not preserved if there are peer sites. Each site's legacy server had its own counter, and a
//!   client does not say where its value came from (R-MS 3).
//! - A message that differs from the legacy index gets a Roost mod-sequence, and so does its mailbox.
//! - A client whose mod-sequence is below the mailbox's at the end of adoption sees every absent UID as
//!   vanished.

use model::{MailboxId, MailboxName, ModSeq, Op, Stamp};
use store::format::LegacyStatus;
use store::heal::{DamageKind, Healed};

use crate::api::now::Now;
use crate::owner::Owner;

/// The legacy HIGHESTMODSEQ and message count of the mailbox being adopted, while its mod-sequences are
/// preserved.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LegacyModSeqs {
    highest: ModSeq,
    messages: usize,
}

impl LegacyModSeqs {
    /// The mod-sequence for an operation that would otherwise get `ours`. Bookkeeping on the mailbox itself
    /// keeps the legacy value, because clients see no change.
    pub(crate) fn modseq(self, op: &Op, ours: ModSeq) -> ModSeq {
        let is_note = matches!(
            op,
            Op::MailboxCreate(_)
                | Op::Metadata { .. }
                | Op::Acl { .. }
                | Op::UidLate { .. }
                | Op::Horizon { .. }
                | Op::Home { .. }
        );
        if is_note { self.highest } else { ours }
    }
}

impl Owner {
    /// Runs the adoption of a mailbox, preserving the mod-sequences in `status` where that is allowed.
    pub(crate) fn with_legacy_modseqs<T>(
        &mut self,
        now: Now,
        name: &MailboxName,
        status: Option<LegacyStatus>,
        take_over: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let status = status.filter(|status| self.advance_clock_past(now, name, status.highest_modseq));
        let is_waiting = self.named_exactly(name).is_some_and(|named| {
            let is_untouched = self.is_adopting(named.id) && !self.image.state.has_entries(named.id);
            is_untouched && self.adoption.waiting.is_unseen(named.id)
        });
        let is_unseen = self.is_adopting_store() || is_waiting;
        let may_keep = is_unseen && !self.recovery.lost_state && self.setup.sites.count() == 0;
        self.adoption.legacy_modseqs =
            status.filter(|status| may_keep && status.highest_modseq > 0).and_then(|status| {
                Some(LegacyModSeqs { highest: ModSeq(status.highest_modseq), messages: status.messages? })
            });

        let done = take_over(self);
        self.adoption.legacy_modseqs = None;
        done
    }

    /// The mod-sequence for an adopted message: its legacy value if that can be preserved, otherwise `ours`.
    pub(crate) fn adopted_modseq(&self, former: Option<u64>, ours: ModSeq) -> ModSeq {
        let is_kept = |former: &ModSeq| {
            self.adoption.legacy_modseqs.is_some_and(|mailbox| (ModSeq(1)..=mailbox.highest).contains(former))
        };
        former.map(ModSeq).filter(is_kept).unwrap_or(ours)
    }

    /// Stops preserving HIGHESTMODSEQ if the message count differs from the legacy one. Call it after all
    /// messages are adopted.
    pub(crate) fn check_adopted_count(&mut self, id: MailboxId) {
        let shown = self.image.view_builder.view(&self.image.state, id).map(|view| view.len() as usize);
        self.adoption.legacy_modseqs.take_if(|mailbox| Some(mailbox.messages) != shown);
    }

    /// Advances the clock past `highest`. Returns false if the value is implausibly far ahead.
    fn advance_clock_past(&mut self, now: Now, name: &MailboxName, highest: u64) -> bool {
        let stamp = Stamp::from_u64(highest);
        let now_ms = self.capped_now_ms(now);
        // A corrupt index must not move the clock ahead permanently.
        if stamp.get() == highest && self.image.state.clock_mut().receive(stamp, now_ms).is_ok() {
            return true;
        }
        let wrong =
            format!("mod-sequences of {name} went up to {highest}, which is too far ahead of the clock");
        let done = "they continue from this node's clock; check the clock, and have clients \
             resynchronize the mailbox";
        let healed = Healed::new(DamageKind::LegacyStore, self.setup.home.home().display(), wrong, done);
        self.report_damage(healed.with_loss("the record of which changes those clients have not seen"));
        false
    }
}

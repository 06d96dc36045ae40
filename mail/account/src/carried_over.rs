//! The mod-sequences of a former server: a client that comes with one is told no more than it lacks, as if the server were the same.
//!
//! They are the mod-sequences of the records that take a mailbox over, so they are as durable as those. They are small beside ours, which
//! are times: the clock is put beyond them first.
//!
//! Invariants
//! - They are kept only while nobody can have been told one of ours: before the account is served for the first time, and not after a loss.
//! - Nor where there are other sites: their former servers have counted for themselves, and a client does not say whose number it has (R-MS 3).
//! - What is not as the former server's index had it gets one of ours, and so does its mailbox. Who was told less than a mailbox has when all of it
//!   is taken over hears of every UID that is not there.

use model::{MailboxId, MailboxName, ModSeq, Op, Stamp};
use store::format::FormerStatus;
use store::healed::{Harm, Healed};

use crate::owner::Owner;
use crate::setup::Now;

/// Of the mailbox that is being taken over, as long as its mod-sequences are kept.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CarriedOver {
    highest: ModSeq,
    messages: usize,
}

impl CarriedOver {
    /// That of an operation, which would else have this one: what is noted of the mailbox itself is no news to its clients.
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
    /// Lets `take_over` do that with a mailbox of which this is known.
    pub(crate) fn carrying_over<T>(
        &mut self,
        now: Now,
        name: &MailboxName,
        status: Option<FormerStatus>,
        take_over: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let status = status.filter(|status| self.go_beyond(now, name, status.highest_modseq));
        let may_keep = self.is_inheriting() && !self.lost_state && self.setup.sites.count() == 0;
        self.carried_over =
            status.filter(|status| may_keep && status.highest_modseq > 0).and_then(|status| {
                Some(CarriedOver { highest: ModSeq(status.highest_modseq), messages: status.messages? })
            });
        let done = take_over(self);
        self.carried_over = None;
        done
    }

    /// That of a message which is taken over, and had `former`.
    pub(crate) fn modseq_of_former(&self, former: Option<u64>, ours: ModSeq) -> ModSeq {
        let is_kept = |former: &ModSeq| {
            self.carried_over.is_some_and(|mailbox| (ModSeq(1)..=mailbox.highest).contains(former))
        };
        former.map(ModSeq).filter(is_kept).unwrap_or(ours)
    }

    /// Call it when all messages are in: if they are not those that there were, the mailbox has changed.
    pub(crate) fn count_carried_over(&mut self, id: MailboxId) {
        let shown = self.image.building.view(&self.image.state, id).map(|view| view.len() as usize);
        self.carried_over.take_if(|mailbox| Some(mailbox.messages) != shown);
    }

    /// False: no clock can have come so far.
    fn go_beyond(&mut self, now: Now, name: &MailboxName, highest: u64) -> bool {
        let (stamp, now_ms) = (Stamp::from_u64(highest), self.borne_ms(now));
        // A garbled index must not set the clock for good.
        if stamp.get() == highest && self.image.state.clock_mut().receive(stamp, now_ms).is_ok() {
            return true;
        }
        let wrong = format!("mod-sequences of {name} went up to {highest}, which no clock can have given");
        let done =
            "they go on from this node's clock: check that, and have the mailbox's clients read it anew";
        let healed = Healed::new(Harm::FormerStore, self.setup.home.home().display(), wrong, done);
        self.heal(healed.losing("which changes those clients have not heard of"));
        false
    }
}

//! What an owner that was killed or deposed had written, and what never counted (J4). At one site that is the end of it. Where there are
//! others it can come to light again, and must then be harmless.
//!
//! - Its witness was on its way, and a backup that was made in that moment can have it. So the names of those operations, and the UIDs
//!   that they gave, go to nothing else (I3, I9): other sites would know them for that.
//! - Its octets stay in an mdbox, where they are found when the journal is lost, though their sender has long delivered them again. So
//!   the store is told how far operations have counted (I2, I8).
//!
//! Invariants
//! - The journal moves on only together with an operation of a new incarnation, and with those UIDs given up: until then the next owner
//!   finds the same records.
//! - That is not done when the account is opened, but when something else is: by then other sites have said which incarnations they know.

use std::collections::BTreeMap;

use model::op::NumberedUid;
use model::{AccountState, Dot, EntryId, MailboxId, Op, Record, ReplicaId, UidValidity};
use store::format::Counted;

use crate::heights::Heights;
use crate::open::Start;
use crate::owner::Owner;
use crate::setup::{Now, Setup};
use crate::tenure::Volume;

/// What this site's records behind the witness have used.
#[derive(Default)]
pub(crate) struct Uncounted {
    /// It issues nothing more. `None`: there are no such records, or that is known in the journal by now.
    spent: Option<ReplicaId>,
    /// The greatest UIDs.
    uids: BTreeMap<(MailboxId, UidValidity), u32>,
}

impl Uncounted {
    /// `replica` would issue the next operation. `heights` rise by what is found.
    pub(crate) fn read(setup: &Setup, start: &Start, replica: ReplicaId, heights: &mut Heights) -> Self {
        // On a private volume all counts that was synced, and after a loss everything is given up that can have been used.
        let matters =
            setup.sites.count() > 0 && setup.tenure.volume == Volume::Shared && start.loss.is_none();
        let Some(mark) = start.found.mark.filter(|_| matters) else { return Self::default() };
        let beyond = match journal::read_beyond(&*setup.fs, &setup.home.journal(), setup.account, &mark) {
            Ok(beyond) => beyond,
            // What counts could be read.
            Err(error) => {
                tracing::warn!(account = %setup.account, %error, "what lies behind the end of the journal cannot be read");
                return Self { spent: Some(replica), ..Self::default() };
            }
        };
        let (mut uncounted, mut placed) = (Self::default(), BTreeMap::new());
        for record in beyond.iter().map(|entry| &entry.record) {
            let numbered = numbered(record, &start.image.state, &mut placed);
            if record.dot.rid().site() != setup.site {
                continue;
            }
            heights.note(record);
            uncounted.spent = Some(replica);
            for (mailbox, (uid_validity, uid)) in numbered {
                let greatest = uncounted.uids.entry((mailbox, uid_validity)).or_default();
                *greatest = uid.get().max(*greatest);
            }
        }
        uncounted
    }

    pub(crate) fn has_spent(&self, replica: ReplicaId) -> bool {
        self.spent == Some(replica)
    }

    /// Whether the journal does not say yet that they are given up.
    pub(crate) fn is_pending(&self) -> bool {
        self.spent.is_some()
    }

    /// 0 for none.
    pub(crate) fn greatest_uid(&self, mailbox: MailboxId, uid_validity: UidValidity) -> u32 {
        self.uids.get(&(mailbox, uid_validity)).copied().unwrap_or(0)
    }
}

/// The UIDs that a record gives. `placed`: the mailboxes of tags that the state does not know, which it adds to.
fn numbered(
    record: &Record,
    state: &AccountState,
    placed: &mut BTreeMap<Dot, MailboxId>,
) -> Vec<(MailboxId, NumberedUid)> {
    if let Op::AssignUid { uids } = &record.op {
        let mailbox =
            |entry: EntryId, tag: Dot| state.mailbox_of_tag(entry, tag).or(placed.get(&tag).copied());
        return uids.iter().filter_map(|(entry, tag, uid)| Some((mailbox(*entry, *tag)?, *uid))).collect();
    }
    let moved = if let Op::Move { to, uid, .. } = &record.op { Some((*to, *uid)) } else { None };
    let Some((mailbox, uid)) = moved.or(record.op.added().map(|append| (append.mailbox, append.uid))) else {
        return Vec::new();
    };
    placed.insert(record.dot, mailbox);
    uid.map(|uid| (mailbox, uid)).into_iter().collect()
}

impl Owner {
    /// Adds to the turn what makes later owners keep away from those names and UIDs.
    pub(crate) fn give_up_uncounted(&mut self, now: Now) {
        if !self.uncounted.is_pending() {
            return;
        }
        let stamp = self.stamp(now);
        self.issue(stamp, Op::Filled { entries: Vec::new() });
        for ((mailbox, uid_validity), greatest) in std::mem::take(&mut self.uncounted).uids {
            if self.uid_validity(mailbox).is_ok_and(|is| is == uid_validity) {
                self.raise_uid_next(now, mailbox, greatest.saturating_add(1));
            }
        }
    }

    /// Tells the store which messages earlier owners can have stored here. `begins`: the journal knows nothing of them, or not all.
    pub(crate) fn note_how_far_counted(&self, begins: bool) -> nfs_compat::Result<()> {
        let (state, site) = (&self.image.state, self.setup.site);
        let counted = || {
            let mut counted = Counted::of(site);
            let seen = state
                .version()
                .of(site)
                .filter_map(|(replica, _)| Dot::new(replica, state.version().seq(replica)));
            // What was found after a loss has an id that no operation accounts for.
            seen.chain(state.last_creations()).for_each(|dot| counted.add(dot));
            counted
        };
        self.setup.format.note_counted((!self.is_alone()).then_some(&counted), begins)
    }
}

//! An account whose volume lost what was acknowledged (`locking.md` §6.3): what is missing, what is left, and the
//! operator's decision to go on with that.
//!
//! Invariants
//! - [`Missing`] is the only way to go on with less than is known, and there is none of an account that lacks nothing. Of one that was
//!   put back to a backup with all that knew better only the operator knows it: [`put_back`].
//! - Looking changes nothing that counts. Going on counts at once, with one witness under the owner's epoch: whoever is
//!   killed before finds the account as it was, whoever comes after finds it whole.
//! - What was lost may come back. The journal that went on is then what is missing: the account is offline again, and
//!   whichever side is gone on with, no UID, UIDVALIDITY, mod-sequence or operation number of the other is given again
//!   ([`crate::heights`]). Message files that are copied back are messages that somebody delivered.
//! - A message whose bytes are whole is not lost with its record: it comes back under a UID of its own. So may one that
//!   never counted, whose sender was not told that it did.

use std::collections::HashSet;

use journal::{ReadError, read_left, read_tail};
use model::ModSeq;
use store::format::Format;

use crate::open::{OpenError, Start};
use crate::owner::Owner;
use crate::recover::{Loss, is_lost};
use crate::setup::{Now, Setup};
use crate::snapshot::{MailboxView, Snapshot};
use crate::tenure::{Volume, Witnessed};

/// What an account lacks, and what is left of it.
#[derive(Clone, Debug)]
pub struct Missing {
    /// What counts. `None`: nobody remembers, on a volume that one node alone can mount.
    pub witness: Option<Witnessed>,
    /// What the volume shows instead.
    pub found: String,
    /// The last record that the journal still proves.
    pub proven_lsn: u64,
    pub mailboxes: u64,
    /// Messages that the journal still proves.
    pub messages: u64,
    /// Those among them whose bytes are nowhere.
    pub without_bytes: u64,
    /// Message files that no record names any more: they become messages again, under new UIDs.
    pub unnamed: u64,
}

impl Missing {
    /// Looks at an account that is not open. `None`: it lacks nothing.
    pub fn of(setup: &Setup) -> Result<Option<Self>, OpenError> {
        let witness = setup.tenure.witness.read(setup.account)?;
        let found = match Start::counted(&setup.unspilled(), witness.as_ref()) {
            Ok(_) => return Ok(None),
            Err(OpenError::Durability(found)) => found,
            Err(OpenError::Behind(shortfall)) => shortfall.found,
            Err(
                error @ (OpenError::Witness(_)
                | OpenError::Newer(_)
                | OpenError::Fs(_)
                | OpenError::NotStored(_)),
            ) => return Err(error),
        };
        let mut left = Start::left(&setup.unspilled(), witness.as_ref())?;
        let proven_lsn = left.loss.as_ref().map_or(0, |loss| loss.proven_lsn);
        let snapshot = left.image.building.snapshot(
            &left.image.state,
            (setup.tenure.epoch, proven_lsn),
            ModSeq::default(),
        );
        let mut missing = Self {
            witness,
            found,
            proven_lsn,
            mailboxes: 0,
            messages: snapshot.messages,
            without_bytes: 0,
            unnamed: 0,
        };
        let state = &left.image.state;
        setup.format.search(&|base| is_lost(state, base))?;
        for view in snapshot.mailboxes.values().filter_map(|entry| entry.view.as_ref()) {
            missing.mailboxes += 1;
            match missing.count_files(&*setup.format, view) {
                // The mailbox is gone, and what was in it.
                Err(OpenError::Fs(error)) if error.is_not_found() => {
                    missing.without_bytes += u64::from(view.len());
                }
                counted => counted?,
            }
        }
        missing.count_unknown(&*setup.format, &snapshot)?;
        Ok(Some(missing))
    }

    /// Messages in mailboxes that the journal does not know any more.
    fn count_unknown(&mut self, format: &dyn Format, snapshot: &Snapshot) -> Result<(), OpenError> {
        for id in format.mailboxes(0)?.iter().filter_map(|found| found.id) {
            if snapshot.mailboxes.values().any(|entry| entry.view.as_ref().is_some_and(|view| view.id == id))
            {
                continue;
            }
            match format.list(id).and_then(|listed| Ok((listed, format.staged(id)?))) {
                Err(error) if error.is_not_found() => {}
                files => {
                    let (listed, staged) = files?;
                    self.unnamed += listed.iter().chain(&staged).collect::<HashSet<_>>().len() as u64;
                }
            }
        }
        Ok(())
    }

    fn count_files(&mut self, format: &dyn Format, view: &MailboxView) -> Result<(), OpenError> {
        let files: HashSet<_> = format.list(view.id)?.into_iter().collect();
        let named: HashSet<_> = view.iter().map(|message| message.base.shared()).collect();
        let staged: HashSet<_> = format.staged(view.id)?.into_iter().collect();
        self.unnamed += files.union(&staged).filter(|base| !named.contains(*base)).count() as u64;
        let absent: HashSet<_> = named.difference(&files).cloned().collect();
        let held = format.held(&absent)?;
        for base in absent.difference(&held) {
            self.without_bytes += u64::from(!format.has(view.id, base)?);
        }
        Ok(())
    }

    /// Goes on with what is left: the operator said so.
    pub fn accept(self, setup: Setup, now: Now) -> Result<Owner, OpenError> {
        go_on(setup, self.witness.as_ref(), now)
    }
}

/// Begins with an account that lacks nothing, as far as anybody here knows, as after a loss: everything here was put back to a backup, and
/// clients know more. No UID is given again that may have been given since, and clients are told all flags and removals anew.
pub fn put_back(setup: Setup, now: Now) -> Result<Owner, OpenError> {
    let witness = setup.tenure.witness.read(setup.account)?;
    go_on(setup, witness.as_ref(), now)
}

fn go_on(setup: Setup, witness: Option<&Witnessed>, now: Now) -> Result<Owner, OpenError> {
    let stalls = setup.tenure.watched.stalls();
    let mut start = Start::left(&setup, witness)?;
    // Should our epoch be the one that lost them, no name of those segments is used again.
    let named = witness.map(|witness| witness.mark().name());
    start.found.newest = start.found.newest.max(named);
    Owner::begin(setup, start, witness, stalls, now)
}

impl Start {
    /// What the journal still proves.
    fn left(setup: &Setup, witness: Option<&Witnessed>) -> Result<Self, OpenError> {
        let (journal, mark) = (setup.home.journal(), witness.map(Witnessed::mark));
        let read = match (setup.tenure.volume, &mark) {
            (Volume::Shared, Some(mark)) => read_left(&*setup.fs, &journal, setup.account, mark),
            // What was synced counts.
            (Volume::Shared, None) | (Volume::Private, _) => {
                read_tail(&*setup.fs, &journal, setup.account, None)
            }
        };
        let (checkpoint, entries) = match read {
            Ok(tail) => (tail.checkpoint, tail.entries),
            Err(ReadError::Garbled(garbled)) => return Self::around(setup, &garbled, mark.as_ref()),
            Err(ReadError::Stale { .. } | ReadError::Mismatch { .. }) => (None, Vec::new()),
            Err(error @ ReadError::Foreign { .. }) => return Err(OpenError::Newer(error.to_string())),
            Err(ReadError::Fs(error)) => return Err(OpenError::Fs(error)),
        };
        let loss = Loss {
            what: "the operator goes on with what is left".to_owned(),
            segment: None,
            after: Vec::new(),
            after_lsns: Vec::new(),
            has_gap: false,
            lsn: Loss::lsn_after(entries.iter(), mark.as_ref()),
            proven_lsn: 0,
        };
        Self::with_loss(setup, checkpoint, &entries, loss)
    }
}

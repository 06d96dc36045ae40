//! Assesses an account whose volume lost acknowledged changes, and lets the operator accept the loss.
//!
//! Invariants:
//! - [`LossReport`] is the only way to open an account with known data loss, and it cannot be constructed for an
//!   intact account. If the witness was restored from the same backup, only the operator knows of the loss
//!   and uses [`open_after_restore`].
//! - Assessing changes nothing that is committed. Accepting is atomic, with one witness under the owner's
//!   epoch: after a crash the account is either unchanged or recovered.
//! - If the lost data is restored later, the newer journal is then missing and the account goes offline
//!   again. Whichever history is kept, no UID, UIDVALIDITY, mod-sequence or operation number of the other is
//!   reused ([`crate::api::high_water`]). Message files that are copied back are treated as new deliveries.
//! - An intact body survives the loss of its record and gets a new UID. This can also recover a message that
//!   was never committed or acknowledged.

use std::collections::HashSet;

use journal::{ReadError, read_beyond, read_remaining, read_tail};
use model::ModSeq;
use store::format::Format;

use crate::api::fencing::{Volume, Witnessed};
use crate::api::now::Now;
use crate::owner::Owner;
use crate::owner::open::{LoadedAccount, OpenError};
use crate::owner::recovery::journal_loss::{JournalLoss, is_unrecorded};
use crate::owner::recovery::old_state;
use crate::owner::setup::Setup;
use crate::snapshot::{MailboxView, Snapshot};

/// What an account has lost, and what remains.
#[derive(Clone, Debug)]
pub struct LossReport {
    /// The recorded commit point. `None` if there is none, which is possible on a private volume.
    pub witness: Option<Witnessed>,
    /// A description of what the volume has instead.
    pub found: String,
    /// The last record that the remaining journal shows to be committed.
    pub proven_lsn: u64,
    pub mailboxes: u64,
    /// Messages in the remaining journal.
    pub messages: u64,
    /// How many of those messages have no body.
    pub without_bytes: u64,
    /// Message files without a record. They will be recovered under new UIDs.
    pub unnamed: u64,
}

impl LossReport {
    /// Examines an account that is not open. Returns `None` if it is intact.
    pub fn assess(setup: &Setup) -> Result<Option<Self>, OpenError> {
        let witness = setup.fencing.witness.read(setup.account)?;
        let found = match LoadedAccount::read_committed(&setup.without_paging(), witness.as_ref()) {
            Ok(_) => return Ok(None),
            Err(OpenError::Durability(found)) => found,
            Err(OpenError::Behind(shortfall)) => shortfall.found,
            Err(
                error @ (OpenError::Witness(_)
                | OpenError::Newer(_)
                | OpenError::OldState(_)
                | OpenError::Fs(_)
                | OpenError::NotStored(_)),
            ) => return Err(error),
        };

        let mut left = LoadedAccount::read_remaining(&setup.without_paging(), witness.as_ref())?;
        let proven_lsn = left.loss.as_ref().map_or(0, |loss| loss.proven_lsn);
        let snapshot = left.image.view_builder.snapshot(
            &left.image.state,
            (setup.fencing.epoch, proven_lsn),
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
        setup.format.search(&|base| is_unrecorded(state, base))?;
        for view in snapshot.mailboxes.values().filter_map(|entry| entry.view.as_ref()) {
            missing.mailboxes += 1;
            match missing.count_files(&*setup.format, view) {
                // The mailbox directory is gone, with all its files.
                Err(OpenError::Fs(error)) if error.is_not_found() => {
                    missing.without_bytes += u64::from(view.len());
                }
                counted => counted?,
            }
        }
        missing.count_unknown(&*setup.format, &snapshot)?;
        Ok(Some(missing))
    }

    /// Counts the files in mailboxes that the journal no longer knows.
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
        let held = format.in_hold(&absent)?;
        for base in absent.difference(&held) {
            self.without_bytes += u64::from(!format.has(view.id, base)?);
        }
        Ok(())
    }

    /// Opens the account with the remaining data, on the operator's instruction.
    pub fn accept(self, setup: Setup, now: Now) -> Result<Owner, OpenError> {
        open_with_loss(setup, self.witness.as_ref(), LostChanges::Gone, now)
    }

    /// Opens the account with the remaining data, for a peer site to send the rest.
    pub fn refill(self, setup: Setup, now: Now) -> Result<Owner, OpenError> {
        setup.rollback.await_refill();
        open_with_loss(setup, self.witness.as_ref(), LostChanges::AtPeer, now)
    }
}

/// Runs loss recovery on an account that looks intact, because everything was restored from a backup and
/// clients have seen later changes. UIDs that may have been assigned since are skipped, and clients
/// resynchronize all flags and removals.
pub fn open_after_restore(setup: Setup, now: Now) -> Result<Owner, OpenError> {
    let witness = setup.fencing.witness.read(setup.account)?;
    open_with_loss(setup, witness.as_ref(), LostChanges::Gone, now)
}

/// Like [`open_after_restore`], for an account that is intact, and may as well have lost nothing.
pub fn open_after_copy(setup: Setup, now: Now) -> Result<Owner, OpenError> {
    let witness = setup.fencing.witness.read(setup.account)?;
    let mut owner = open_with_loss(setup, witness.as_ref(), LostChanges::Suspected, now)?;

    // The scan adds the message files that have no record.
    for (id, _) in owner.existing_mailboxes() {
        if let Err(refused) = owner.rescan_mailbox(now, id, true) {
            owner.log_failure("cannot scan a mailbox of a copy; will retry", &refused);
        }
    }
    owner.finish_batch(now, Vec::new());
    owner.check_healthy().map_err(|refused| OpenError::NotStored(refused.to_string()))?;
    Ok(owner)
}

/// Whether the journal has records that only a later witness can have committed.
pub fn goes_beyond_witness(setup: &Setup) -> Result<bool, OpenError> {
    let witness = setup.fencing.witness.read(setup.account)?;
    let Some(witness) = witness.filter(|_| setup.fencing.volume == Volume::Shared) else { return Ok(false) };
    Ok(!read_beyond(&*setup.fs, &setup.home.journal(), setup.account, &witness.mark())?.is_empty())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum LostChanges {
    Suspected,
    Gone,
    AtPeer,
}

fn open_with_loss(
    setup: Setup,
    witness: Option<&Witnessed>,
    lost: LostChanges,
    now: Now,
) -> Result<Owner, OpenError> {
    // Without a witness, the whole journal is read.
    if witness.is_some() {
        old_state::check_witness(&setup, witness)?;
    }

    let stalls = setup.fencing.watched.stalls();
    let mut start = LoadedAccount::read_remaining(&setup, witness)?;
    if let Some(loss) = &mut start.loss {
        loss.is_refilled = lost == LostChanges::AtPeer;
        loss.is_suspected = lost == LostChanges::Suspected && loss.segment.is_none();
    }

    // The lost segments may be from the current epoch, and their names must not be reused.
    let named = witness.map(|witness| witness.mark().name());
    start.found.newest = start.found.newest.max(named);
    Owner::from_loaded(setup, start, witness, stalls, now)
}

impl LoadedAccount {
    /// Reads the part of the journal that is still provably committed.
    fn read_remaining(setup: &Setup, witness: Option<&Witnessed>) -> Result<Self, OpenError> {
        let journal = setup.home.journal();
        let mark = witness.map(Witnessed::mark);
        let read = match (setup.fencing.volume, &mark) {
            (Volume::Shared, Some(mark)) => read_remaining(&*setup.fs, &journal, setup.account, mark),
            // Everything that was synced is treated as committed.
            (Volume::Shared, None) | (Volume::Private, _) => {
                read_tail(&*setup.fs, &journal, setup.account, None)
            }
        };

        let (checkpoint, entries) = match read {
            Ok(tail) => (tail.checkpoint, tail.entries),
            Err(ReadError::Corrupt(corruption)) => {
                return Self::read_around_damage(setup, &corruption, mark.as_ref());
            }
            Err(ReadError::Stale { .. } | ReadError::Mismatch { .. }) => (None, Vec::new()),
            Err(error @ ReadError::Foreign { .. }) => return Err(OpenError::Newer(error.to_string())),
            Err(ReadError::Fs(error)) => return Err(OpenError::Fs(error)),
        };

        let loss = JournalLoss {
            what: "the operator accepted the loss".to_owned(),
            segment: None,
            after: Vec::new(),
            after_lsns: Vec::new(),
            has_gap: false,
            is_refilled: false,
            is_suspected: false,
            lsn: JournalLoss::highest_lsn(entries.iter(), mark.as_ref()),
            proven_lsn: 0,
        };
        Self::with_loss(setup, checkpoint, &entries, loss)
    }
}

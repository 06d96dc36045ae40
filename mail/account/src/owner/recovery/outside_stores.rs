//! Postpones the use of stores that outlive a home: mbox files, the bucket and the alternative volume.
//!
//! After a reset or a restore, they hold mail that the journal does not know. A peer site may know that it has been
//! taken in, moved or removed since. The owner therefore looks at them only once the peers have sent what they have.
//!
//! Invariants:
//! - Nothing is purged meanwhile, because the store's search marker is set.
//! - Mail that no peer knows is still recovered afterwards.

use crate::owner::open::OpenError;
use crate::owner::persist::commit::CommitFailure;
use crate::owner::replica::first_use::CreationTiming;
use crate::owner::{Now, Owner};

/// The work that waits for the peer sites. Each variant includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Postponed {
    #[default]
    Nothing,
    /// Taking in what was appended to mbox files.
    NewMboxMail,
    /// Adopting mbox files, and searching a dbox for messages without a record.
    Everything,
}

impl Owner {
    /// Returns true if mbox files must not be read yet.
    pub(crate) fn postpone_mboxes(&mut self) -> bool {
        if self.setup.rollback.postponed() == Postponed::Nothing {
            return false;
        }
        self.recovery.postponed = self.recovery.postponed.max(Postponed::NewMboxMail);
        true
    }

    pub(crate) fn may_postpone_search(&self) -> bool {
        self.setup.rollback.postponed() == Postponed::Everything
            && matches!(self.replication.creation, CreationTiming::Deferred { .. })
            && !self.is_adopting_store()
    }

    /// Returns true if the store must be neither adopted nor searched yet.
    pub(crate) fn postpone_search(&mut self, now: Now, is_new: bool) -> nfs_compat::Result<bool> {
        if !self.may_postpone_search() || self.recovery.lost_state {
            return Ok(false);
        }

        let format = &self.setup.format;
        if is_new {
            if !format.mailboxes(now.unix_us)?.is_empty() || format.legacy_store()?.is_some() {
                return Ok(false);
            }
            format.begin_search()?;
        } else if !format.is_search_pending()? {
            return Ok(false);
        }

        self.recovery.postponed = Postponed::Everything;
        Ok(true)
    }

    /// Does the postponed work if the wait is over. After a failure, the next owner does it when it opens.
    pub(crate) fn resume_postponed(&mut self, now: Now) {
        if self.recovery.postponed == Postponed::Nothing
            || self.setup.rollback.postponed() != Postponed::Nothing
            || !self.is_healthy()
        {
            return;
        }

        let resumed = match std::mem::take(&mut self.recovery.postponed) {
            Postponed::Nothing => Ok(()),
            Postponed::NewMboxMail => self.follow_mboxes(now, None).map_err(|refused| refused.to_string()),
            Postponed::Everything => self.search_postponed(now).map_err(|error| error.to_string()),
        };
        if let Err(what) = resumed {
            self.stop(&CommitFailure::NotStored { full: false, what });
        }
    }

    fn search_postponed(&mut self, now: Now) -> Result<(), OpenError> {
        let is_new = !self.has_inbox();
        if self.setup.format.is_search_pending()? {
            if !is_new {
                self.begin_recovery_scan(now)?;
            } else if !self.setup.format.outlives_journal(now.unix_us)? {
                self.setup.format.end_search(true, now.unix_s())?;
            }
        }
        self.reconcile_store(now, is_new)
    }
}

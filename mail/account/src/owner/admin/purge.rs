//! Reclaims the space of removed messages on request, for `roost purge`.
//!
//! Invariants:
//! - Like an automatic purge, it keeps bodies that a reader may still use (L-UN) and those that can be
//!   restored.

use std::sync::Arc;

use model::Stamp;
use store::format::dbox::Freed;

use crate::api::now::Now;
use crate::api::{Refused, Reply};
use crate::owner::Owner;
use crate::owner::persist::commit::CommitFailure;
use crate::owner::persist::writeback::hold_cutoff;

const CLOCK_IN_DOUBT: &str = "autoexpunge waits, because this host's clock has jumped or is ahead of another site's. \
    Correct the clocks; if they are right, add --trust-clock";

impl Owner {
    pub(crate) fn purge(&mut self, now: Now) -> Result<Reply, Refused> {
        // An account that is opened only for the purge may be closed before its first tick.
        while self.is_autoexpunge_due(self.expiry_time(now).0) {
            self.autoexpunge(now);
            self.commit_now(now)?;
        }

        let freed = self.purge_store(now)?;
        // The caller repeats the request until nothing is freed, so the error comes last.
        if freed.octets == 0 && self.is_autoexpunge_due(now) {
            return Err(Refused::Unavailable(CLOCK_IN_DOUBT.to_owned()));
        }
        Ok(Reply::Purged(freed))
    }

    fn is_autoexpunge_due(&self, now: Now) -> bool {
        self.next_autoexpunge().is_some_and(|due_us| due_us <= now.unix_us)
    }

    fn purge_store(&self, now: Now) -> Result<Freed, Refused> {
        // A Maildir has no shared files to purge.
        let Some(dbox) = Arc::clone(&self.setup.format).into_dbox() else {
            return Ok(Freed::default());
        };

        // Use the time of the last change before opening. Otherwise an account opened just for the purge
        // would always have to wait.
        let changed_ms = Stamp::from_u64(self.recovery.initial_high_water.modseq).unix_ms();
        let quiet = Now { unix_us: changed_ms.saturating_mul(1000) };
        let before = hold_cutoff(now);
        let quiet = quiet.unix_s();

        let all = || self.needed_bases(now);
        let former =
            if self.setup.limits.purge_adopted { dbox.purge_legacy_now(before, quiet, &all) } else { Ok(0) };
        let freed = former.and_then(|former| {
            dbox.purge_now(before, quiet, &all).map(|ours| Freed { octets: ours.octets + former, ..ours })
        });
        freed.map_err(|error| CommitFailure::not_stored(&error).refused())
    }

    /// The base names of all live and retained messages.
    pub(crate) fn needed_bases(&self, now: Now) -> Vec<Arc<str>> {
        self.image.state.placed_bases().chain(self.retained_messages(now).into_values()).collect()
    }
}

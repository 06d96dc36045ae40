//! A purge that an operator asks for. For `roost purge`.
//!
//! Invariants
//! - It spares what one that nobody asked for spares: what may still be read (L-UN), and what can be brought back.

use std::sync::Arc;

use model::Stamp;
use store::format::dbox::Freed;

use crate::door::{Refused, Reply};
use crate::log::Failure;
use crate::owner::Owner;
use crate::settle::held_before;
use crate::setup::Now;

impl Owner {
    pub(crate) fn purge(&mut self, now: Now) -> Result<Reply, Refused> {
        // In a Maildir no room is shared.
        let Some(dbox) = Arc::clone(&self.setup.format).into_dbox() else {
            return Ok(Reply::Purged(Freed::default()));
        };
        // Else an account that is opened for this would always have to wait.
        let changed_ms = Stamp::from_u64(self.inherited.modseq).unix_ms();
        let quiet = Now { unix_us: changed_ms.saturating_mul(1000) };
        let (before, quiet, all) = (held_before(now), quiet.unix_s(), || self.staying(now));
        let former =
            if self.setup.limits.purge_adopted { dbox.purge_former_now(before, quiet, &all) } else { Ok(0) };
        let freed = former.and_then(|former| {
            dbox.purge_now(before, quiet, &all).map(|ours| Freed { octets: ours.octets + former, ..ours })
        });
        freed.map(Reply::Purged).map_err(|error| Failure::not_stored(&error).refused())
    }

    /// The bases of all messages that there are, and of those that can be brought back.
    pub(crate) fn staying(&self, now: Now) -> Vec<Arc<str>> {
        self.image.state.placed_bases().chain(self.held_messages(now).into_values()).collect()
    }
}

//! Metrics for the damage that owners find and log, and recovery from an owner's panic.

use std::any::Any;

use account::owner::state::paging::PageUnreadable;
use account::{Owner, Reader};
use store::heal::DamageKind;

use crate::accounts::Account;
use crate::accounts::homes::caches;
use crate::telemetry::metrics::ByKind;

impl Account {
    pub(in crate::accounts) fn count_heals(&self, owner: &mut Owner) {
        for healed in owner.take_healed() {
            self.shared.metrics.heals.get_or_create(&ByKind { kind: healed.kind.name() }).inc();
            if healed.kind == DamageKind::Backup
                && let Err(error) = self.discard_virtual_maps()
            {
                tracing::error!(user = self.user, %error, "cannot remove the restored UID maps of virtual mailboxes; they may reuse UIDs");
            }
        }
    }

    /// Discards the in-memory state and cached pages after a panic, so that the next owner starts from the
    /// volume.
    pub(in crate::accounts) fn reset_after_panic(&self, why: &(dyn Any + Send)) {
        if !why.is::<PageUnreadable>() {
            tracing::error!(user = %self.user, account = %self.id, "bug: the owner panicked; the account will be reopened from disk");
        }
        caches::invalidate_pages(&*self.shared.fs, &self.shared.caches, self.id);
        self.mark_closed();
    }

    /// Whether a reader has recorded a read failure that the owner has not processed.
    pub(in crate::accounts) fn has_read_failures(&self) -> bool {
        self.opened.reader.lock().as_ref().is_some_and(Reader::has_read_failures)
    }
}

//! Damage that owners find in their accounts: they write it into the log, and here it is counted.

use std::any::Any;

use account::spilled::Unreadable;
use account::{Owner, Reader};

use super::{Account, lock};
use crate::caches;
use crate::metrics::ByKind;

impl Account {
    pub(super) fn count_heals(&self, owner: &mut Owner) {
        for healed in owner.take_healed() {
            self.shared.metrics.heals.get_or_create(&ByKind { kind: healed.kind.name() }).inc();
        }
    }

    /// After the owner has unwound: the next one believes nothing but the volume.
    pub(super) fn start_over(&self, why: &(dyn Any + Send)) {
        if !why.is::<Unreadable>() {
            tracing::error!(user = %self.user, account = %self.id, "bug: the owner panicked; read again from disk");
        }
        caches::forget_pages(&*self.shared.fs, &self.shared.caches, self.id);
        self.forget();
    }

    /// Whether somebody could not read a message, of which the owner has not heard yet.
    pub(super) fn has_unread(&self) -> bool {
        lock(&self.reader).as_ref().is_some_and(Reader::has_unread)
    }
}

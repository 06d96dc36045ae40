//! Damage that owners find in their accounts: they write it into the log, and here it is counted.

use account::{Owner, Reader};

use super::{Account, lock};
use crate::metrics::ByKind;

impl Account {
    pub(super) fn count_heals(&self, owner: &mut Owner) {
        for healed in owner.take_healed() {
            self.shared.metrics.heals.get_or_create(&ByKind { kind: healed.kind.name() }).inc();
        }
    }

    /// Whether somebody could not read a message, of which the owner has not heard yet.
    pub(super) fn has_unread(&self) -> bool {
        lock(&self.reader).as_ref().is_some_and(Reader::has_unread)
    }
}

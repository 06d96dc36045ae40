//! Rules that keep mail whatever the user does: legal holds and retention periods.

use model::EntryId;

use crate::owner::ops::expiry::ExpiryTime;
use crate::owner::{Now, Owner};

/// The account metadata key of a legal hold. It replicates, and clients can neither see nor change it.
pub const LEGAL_HOLD: &str = "/private/vendor/roost/legal-hold";

impl Owner {
    /// The description of the account's legal hold, if it has one.
    pub fn legal_hold(&self) -> Option<&[u8]> {
        self.image.state.metadata_value(LEGAL_HOLD)
    }

    /// Whether a legal hold or a retention period applies to the account.
    pub(crate) fn keeps_mail(&self) -> bool {
        self.legal_hold().is_some() || !self.setup.limits.retention.is_zero()
    }

    /// Whether the entry's body must not be destroyed. The save date counts, because a client chooses the internal date.
    pub(crate) fn must_keep(&self, entry: EntryId, ExpiryTime(now): ExpiryTime) -> bool {
        self.legal_hold().is_some()
            || !self.setup.limits.retention.is_zero()
                && self.image.state.entry(entry).is_some_and(|known| {
                    now.unix_s()
                        <= known
                            .header()
                            .save_date
                            .saturating_add_unsigned(self.setup.limits.retention.as_secs())
                })
    }

    pub fn deletion_obstacle(&self, now: Now) -> Option<&'static str> {
        if self.legal_hold().is_some() {
            return Some("it is under a legal hold; see `roost hold list`");
        }
        let now = self.expiry_time(now);
        let is_retained = !self.setup.limits.retention.is_zero()
            && self.image.state.entries().any(|(entry, _)| self.must_keep(entry, now));
        is_retained.then_some("it has mail whose [[retention]] period has not ended")
    }
}

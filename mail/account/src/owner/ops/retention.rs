//! Rules that keep or remove mail whatever the user does: legal holds, retention periods and `autoexpunge`.

use model::{EntryId, wildcard};

use crate::owner::ops::expiry::ExpiryTime;
use crate::owner::{Now, OP_ENTRIES_MAX, Owner};
use crate::snapshot::MailboxView;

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

    /// The mailboxes with an `autoexpunge` rule, each with the age in seconds. The first matching rule applies.
    fn expiring_mailboxes(&self) -> impl Iterator<Item = (&MailboxView, u64)> {
        let rules = &self.setup.limits.autoexpunge;
        let is_active = !rules.is_empty() && !self.setup.sites.is_standby();
        let mailboxes = is_active.then_some(&self.snapshot.mailboxes);
        mailboxes.into_iter().flatten().filter_map(|(name, entry)| {
            let (_, age) = rules.iter().find(|(pattern, _)| wildcard::matches(pattern, name.as_str()))?;
            Some((&**entry.view.as_ref()?, age.as_secs()))
        })
    }

    /// When the next message expires, in UNIX microseconds.
    pub(crate) fn next_autoexpunge(&self) -> Option<u64> {
        let first = self
            .expiring_mailboxes()
            .filter_map(|(view, age)| Some(view.iter().next()?.save_date.saturating_add_unsigned(age + 1)))
            .min();
        first.map(|unix_s| u64::try_from(unix_s).unwrap_or(0).saturating_mul(1_000_000))
    }

    /// Expunges some of the expired messages. Like Dovecot, it stops at a mailbox's first message that is too young.
    pub(crate) fn autoexpunge(&mut self, now: Now) {
        let ExpiryTime(expiry) = self.expiry_time(now);
        let expired = self.expiring_mailboxes().flat_map(|(view, age)| {
            view.iter()
                .take_while(move |message| message.save_date.saturating_add_unsigned(age) < expiry.unix_s())
        });
        let entries: Vec<EntryId> = expired.map(|message| message.entry).take(OP_ENTRIES_MAX).collect();

        if !entries.is_empty() {
            tracing::info!(
                user = self.setup.user,
                messages = entries.len(),
                "autoexpunge removes old messages"
            );
            let stamp = self.stamp(now);
            self.issue_expunge(stamp, &entries);
        }
    }
}

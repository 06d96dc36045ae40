//! Expunges the old mail of the mailboxes that have an `autoexpunge` rule.
//!
//! Invariant: an expunge reaches all sites, so a message goes only if the rules of all of them say so.

use std::time::Duration;

use model::{EntryId, MailboxName, wildcard};

use crate::owner::ops::expiry::ExpiryTime;
use crate::owner::setup::AutoexpungeRules;
use crate::owner::{Now, OP_ENTRIES_MAX, Owner};
use crate::snapshot::MailboxView;

/// The pause before the other sites' rules are looked at again.
const RETRY_US: u64 = 5_000_000;

struct ExpiringMailbox<'a> {
    name: &'a MailboxName,
    view: &'a MailboxView,
    pattern: &'a String,
    age: Duration,
}

fn rule_for<'a>(rules: &'a AutoexpungeRules, name: &MailboxName) -> Option<&'a (String, Duration)> {
    rules.iter().find(|(pattern, _)| wildcard::matches(pattern, name.as_str()))
}

impl Owner {
    fn expiring_mailboxes(&self) -> impl Iterator<Item = ExpiringMailbox<'_>> {
        let rules = &self.setup.limits.autoexpunge;
        let is_active = !rules.is_empty() && !self.setup.sites.is_standby();
        let mailboxes = is_active.then_some(&self.snapshot.mailboxes);
        mailboxes.into_iter().flatten().filter_map(|(name, entry)| {
            let (pattern, age) = rule_for(rules, name)?;
            Some(ExpiringMailbox { name, view: entry.view.as_ref()?, pattern, age: *age })
        })
    }

    /// When the next message may expire, in UNIX microseconds.
    pub(crate) fn next_autoexpunge(&self) -> Option<u64> {
        let expiry = |mailbox: ExpiringMailbox<'_>| {
            Some(mailbox.view.iter().next()?.save_date.saturating_add_unsigned(mailbox.age.as_secs() + 1))
        };
        let first_s = self.expiring_mailboxes().filter_map(expiry).min()?;
        Some(
            u64::try_from(first_s)
                .unwrap_or(0)
                .saturating_mul(1_000_000)
                .max(self.timers.autoexpunge_unix_us),
        )
    }

    pub(crate) fn is_autoexpunge_due(&self, now: Now) -> bool {
        self.next_autoexpunge().is_some_and(|due_us| due_us <= now.unix_us)
    }

    /// Expunges some of the expired messages.
    pub(crate) fn autoexpunge(&mut self, now: Now) {
        let ExpiryTime(expiry) = self.expiry_time(now);
        if !self.is_autoexpunge_due(expiry) {
            return;
        }

        let others = self.setup.sites.other_autoexpunge();
        let entries = others.map(|others| self.expired_at_all_sites(&others, expiry)).unwrap_or_default();
        if entries.is_empty() {
            self.timers.autoexpunge_unix_us = now.unix_us + RETRY_US;
            return;
        }

        tracing::info!(user = self.setup.user, messages = entries.len(), "autoexpunge removes old messages");
        let stamp = self.stamp(now);
        self.issue_expunge(stamp, &entries);
    }

    /// Like Dovecot, it stops at a mailbox's first message that is too young.
    fn expired_at_all_sites(&self, others: &[AutoexpungeRules], now: Now) -> Vec<EntryId> {
        let longest_age = |mailbox: &ExpiringMailbox<'_>| {
            if self.setup.limits.own_autoexpunge.contains(mailbox.pattern) {
                return Some(mailbox.age);
            }
            others.iter().try_fold(mailbox.age, |age, rules| Some(age.max(rule_for(rules, mailbox.name)?.1)))
        };

        let aged =
            self.expiring_mailboxes().filter_map(|mailbox| Some((mailbox.view, longest_age(&mailbox)?)));
        let expired = aged.flat_map(|(view, age)| {
            view.iter().take_while(move |message| {
                message.save_date.saturating_add_unsigned(age.as_secs()) < now.unix_s()
            })
        });
        expired.map(|message| message.entry).take(OP_ENTRIES_MAX).collect()
    }
}

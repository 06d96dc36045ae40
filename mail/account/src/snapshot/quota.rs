//! Quota limits of an account, and the usage that counts towards them.
//!
//! Invariants:
//! - A new limit applies from the next message on, because the owner, its snapshots and their readers share
//!   one [`QuotaLimits`].
//! - An exempt mailbox is never full and adds nothing to the usage.
//! - Limits are checked before mail is added. They never affect stored mail.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::MailboxName;
use parking_lot::RwLock;

use crate::snapshot::Snapshot;

/// A number of messages and their total size as clients see it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QuotaAmount {
    pub bytes: u64,
    pub messages: u64,
}

/// An account's limits. `None` means unlimited.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Quota {
    pub bytes: Option<u64>,
    pub messages: Option<u64>,
    /// How far a delivery may exceed `bytes`, if the account was below the limit when it arrived.
    pub grace_bytes: u64,
    /// Mailboxes with their own rules.
    pub mailboxes: BTreeMap<MailboxName, MailboxAllowance>,
    /// The error in a rule for the whole account. No mail is added until it is corrected.
    pub invalid_rule: Option<String>,
}

/// How the account's limits apply to one mailbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MailboxAllowance {
    /// The mailbox accepts this much beyond the account's limits.
    More(QuotaAmount),
    Exempt,
}

impl Quota {
    pub fn is_limited(&self) -> bool {
        self.bytes.is_some() || self.messages.is_some()
    }

    /// The account's usage, excluding exempt mailboxes and messages whose bodies are missing.
    pub fn used(&self, snapshot: &Snapshot) -> QuotaAmount {
        let all = QuotaAmount { bytes: snapshot.used_bytes, messages: snapshot.messages };
        let hidden = snapshot.pending_uid_usage.values().chain(snapshot.unadopted.values());
        let all = hidden.fold(all, |all, room| all.plus(*room));
        let all = snapshot.missing_usage.values().fold(all, |all, gone| all.minus(gone.bytes, gone.messages));
        let views = self.exempt_mailboxes().filter_map(|name| snapshot.by_name(name)?.view.as_ref());
        views.fold(all, |all, view| {
            let room = snapshot.pending_uid_usage.get(&view.id).copied().unwrap_or_default();
            let room = room.plus(snapshot.unadopted.get(&view.id).copied().unwrap_or_default());
            let missing = snapshot.missing_usage.get(&view.id).copied().unwrap_or_default();
            all.plus(missing).minus(view.size_bytes, u64::from(view.len())).minus(room.bytes, room.messages)
        })
    }

    pub(crate) fn exempt_mailboxes(&self) -> impl Iterator<Item = &MailboxName> {
        self.mailboxes.iter().filter(|(_, share)| **share == MailboxAllowance::Exempt).map(|(name, _)| name)
    }
}

impl QuotaAmount {
    pub(crate) fn plus(self, more: Self) -> Self {
        let Self { bytes, messages } = self;
        Self { bytes: bytes.saturating_add(more.bytes), messages: messages.saturating_add(more.messages) }
    }

    pub(crate) fn minus(self, bytes: u64, messages: u64) -> Self {
        Self { bytes: self.bytes.saturating_sub(bytes), messages: self.messages.saturating_sub(messages) }
    }
}

/// Shared, updatable handle to an account's current quota.
#[derive(Debug, Default)]
pub struct QuotaLimits(RwLock<Arc<Quota>>);

impl QuotaLimits {
    pub fn current(&self) -> Arc<Quota> {
        Arc::clone(&self.0.read())
    }

    pub fn set(&self, quota: Quota) {
        *self.0.write() = Arc::new(quota);
    }
}

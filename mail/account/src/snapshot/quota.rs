//! Quota limits of an account and of its group, and the usage that counts towards them.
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
    pub group: Option<GroupQuota>,
}

/// Limits that all accounts of a group share. A mailbox's allowance applies to them too.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupQuota {
    pub name: Arc<str>,
    pub bytes: Option<u64>,
    pub messages: Option<u64>,
    pub grace_bytes: u64,
}

/// One set of limits, with the usage that counts towards it (RFC 9208 §3.2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaRoot {
    /// `None` for the account's own.
    pub group: Option<Arc<str>>,
    pub used: QuotaAmount,
    pub bytes: Option<u64>,
    pub messages: Option<u64>,
    pub grace_bytes: u64,
}

impl QuotaRoot {
    /// The usual names in Dovecot configurations, which clients already know.
    pub fn name(&self) -> &'static str {
        if self.group.is_some() { "Group quota" } else { "User quota" }
    }
}

/// Knows what the other accounts of a group use. It does not block.
pub trait GroupUsage: std::fmt::Debug + Send + Sync {
    fn of_others(&self, group: &str) -> QuotaAmount;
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
        self.limits_bytes()
            || self.messages.or(self.group.as_ref().and_then(|group| group.messages)).is_some()
    }

    pub(crate) fn limits_bytes(&self) -> bool {
        self.bytes.or(self.group.as_ref().and_then(|group| group.bytes)).is_some()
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
pub struct QuotaLimits {
    quota: RwLock<Arc<Quota>>,
    groups: Option<Box<dyn GroupUsage>>,
}

impl QuotaLimits {
    pub fn new(groups: Box<dyn GroupUsage>) -> Self {
        Self { quota: RwLock::default(), groups: Some(groups) }
    }

    pub fn current(&self) -> Arc<Quota> {
        Arc::clone(&self.quota.read())
    }

    pub fn set(&self, quota: Quota) {
        *self.quota.write() = Arc::new(quota);
    }

    /// The account's root, and then its group's, if the account uses this much.
    pub fn roots(&self, used: QuotaAmount) -> impl Iterator<Item = QuotaRoot> + use<> {
        let Quota { bytes, messages, grace_bytes, ref group, .. } = *self.current();
        let own = QuotaRoot { group: None, used, bytes, messages, grace_bytes };

        let shared = group.clone().map(|GroupQuota { name, bytes, messages, grace_bytes }| {
            let others = self.groups.as_ref().map(|groups| groups.of_others(&name)).unwrap_or_default();
            QuotaRoot { group: Some(name), used: used.plus(others), bytes, messages, grace_bytes }
        });
        std::iter::once(own).chain(shared)
    }
}

impl Snapshot {
    /// See [`QuotaLimits::roots`].
    pub fn quota_roots(&self) -> impl Iterator<Item = QuotaRoot> + use<> {
        self.quota.roots(self.quota.current().used(self))
    }
}

//! Account and mailbox metadata as readers see it, and the syntax of its keys (RFC 5464).

use std::collections::BTreeMap;
use std::sync::Arc;

use model::{AccountState, MailboxId};
use rpds::RedBlackTreeMapSync;

use crate::snapshot::first_uids::FirstUids;
use crate::snapshot::legacy_metadata::LegacyMetadata;
use crate::snapshot::thread_rule::ThreadRule;

/// Maximum length of an entry name.
pub const KEY_BYTES_MAX: usize = 256;
/// Prefix of Roost's internal entries, below `/private` and `/shared`.
const RESERVED: &str = "/vendor/roost/";

/// Prefix of the account entries that hold app passwords. The label follows.
pub(crate) const APP_PASSWORD: &str = "/private/vendor/roost/app-password/";
/// Prefix of the account entries that hold what only JMAP clients see.
const JMAP: &str = "/private/vendor/roost/jmap/";

/// Prefix of those entries that hold push subscriptions. The id follows.
pub(crate) const PUSH_SUBSCRIPTION: &str = "/private/vendor/roost/jmap/push/";

/// A metadata entry name, such as `/private/comment`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MetadataKey(Arc<str>);

/// Why a string is not an entry name that users may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    #[error("metadata entry does not begin with /private/ or /shared/")]
    Nowhere,
    #[error("metadata entry has an empty level, a wildcard or a character beyond ASCII")]
    BadCharacter,
    #[error("metadata entry is longer than {KEY_BYTES_MAX} octets")]
    TooLong,
    #[error("metadata entries below /vendor/roost are kept by the server")]
    Reserved,
}

impl MetadataKey {
    /// Validates and normalizes a name (RFC 5464 §4.1).
    pub fn new(text: &str) -> Result<Self, KeyError> {
        if text.len() > KEY_BYTES_MAX {
            return Err(KeyError::TooLong);
        }

        let key = text.to_ascii_lowercase();
        let below = key.strip_prefix("/private").or_else(|| key.strip_prefix("/shared"));
        let below = below.filter(|below| below.starts_with('/')).ok_or(KeyError::Nowhere)?;

        let is_bad = |letter: char| !(' '..='~').contains(&letter) || matches!(letter, '*' | '%');
        if below.ends_with('/') || below.contains("//") || below.contains(is_bad) {
            return Err(KeyError::BadCharacter);
        }
        if below.starts_with(RESERVED) || below == RESERVED.trim_end_matches('/') {
            return Err(KeyError::Reserved);
        }
        Ok(Self(key.into()))
    }

    /// The internal entry of an app password, which no client can name.
    pub fn of_app_password(label: &str) -> Self {
        Self(format!("{APP_PASSWORD}{label}").into())
    }

    /// An internal entry for JMAP, which no client can name.
    pub fn of_jmap(name: &str) -> Self {
        Self(format!("{JMAP}{name}").into())
    }

    /// The entry that makes every site keep a [change log](super::change_log).
    pub fn of_change_log() -> Self {
        Self::of_jmap("log")
    }

    /// The entry with a mailbox's place among its siblings, in decimal.
    pub fn of_sort_order(mailbox: MailboxId) -> Self {
        Self::of_jmap(&format!("sort-order/{mailbox}"))
    }

    /// The entry with the id of the mailbox whose role is `important`, which no special use stands for.
    pub fn of_important_mailbox() -> Self {
        Self::of_jmap("important")
    }

    pub fn of_push_subscription(id: &str) -> Self {
        Self(format!("{PUSH_SUBSCRIPTION}{id}").into())
    }

    pub(crate) fn is_of_jmap(key: &str) -> bool {
        key.starts_with(JMAP)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the entry is visible to all users of the mailbox.
    pub fn is_shared(&self) -> bool {
        self.0.starts_with("/shared/")
    }
}

/// A snapshot of all user-visible metadata.
#[derive(Clone, Debug, Default)]
pub struct Metadata {
    values: RedBlackTreeMapSync<Option<MailboxId>, Values>,
    /// Internal metadata adopted from a legacy server.
    pub legacy: LegacyMetadata,
    first_uids: RedBlackTreeMapSync<MailboxId, Arc<FirstUids>>,
    pub app_passwords: Values,
    pub jmap: Values,
    /// The rule that this account has instead of the site's.
    pub thread_rule: Option<ThreadRule>,
}

/// Values by name.
pub type Values = BTreeMap<MetadataKey, Arc<[u8]>>;

impl Metadata {
    /// Reloads the values of one mailbox, or of the account if `of` is `None`.
    pub(crate) fn update(&mut self, state: &AccountState, of: Option<MailboxId>) {
        let values: Values = raw_entries(state, of)
            .filter_map(|(key, value)| Some((MetadataKey::new(key).ok()?, value.into())))
            .collect();
        if values.is_empty() {
            self.values.remove_mut(&of);
        } else {
            self.values.insert_mut(of, values);
        }

        if let Some(mailbox) = of {
            let first = FirstUids::read(raw_entries(state, of));
            if first.is_empty() {
                self.first_uids.remove_mut(&mailbox);
            } else {
                self.first_uids.insert_mut(mailbox, Arc::new(first));
            }
        }

        self.legacy.update(state, of);
        if of.is_none() {
            let below = |prefix| {
                let entries = state.metadata().filter(|(key, _)| key.starts_with(prefix));
                entries.map(|(key, value)| (MetadataKey(key.into()), value.into())).collect()
            };
            self.app_passwords = below(APP_PASSWORD);
            self.jmap = below(JMAP);
            self.thread_rule = ThreadRule::own(state);
        }
    }

    /// The entries of a mailbox, or of the account if `of` is `None`.
    pub fn values(&self, of: Option<MailboxId>) -> impl Iterator<Item = (&MetadataKey, &Arc<[u8]>)> {
        self.values.get(&of).into_iter().flatten()
    }

    pub fn get(&self, of: Option<MailboxId>, key: &MetadataKey) -> Option<&Arc<[u8]>> {
        self.app_passwords.get(key).or_else(|| self.jmap.get(key)).or_else(|| self.values.get(&of)?.get(key))
    }

    pub fn first_uids(&self, mailbox: MailboxId) -> Arc<FirstUids> {
        self.first_uids.get(&mailbox).cloned().unwrap_or_default()
    }

    /// Each with its id.
    pub fn push_subscriptions(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.jmap.iter().filter_map(|(key, value)| Some((key.0.strip_prefix(PUSH_SUBSCRIPTION)?, &**value)))
    }

    pub(crate) fn bytes(&self) -> usize {
        let values = self.values.values().flatten();
        values.map(|(key, value)| key.as_str().len() + value.len()).sum()
    }
}

/// Every value of a mailbox, or of the account, including Roost's own.
pub(crate) fn raw_entries(
    state: &AccountState,
    of: Option<MailboxId>,
) -> impl Iterator<Item = (&str, &[u8])> {
    let of_account = of.is_none().then(|| state.metadata());
    let of_mailbox = of.and_then(|id| state.mailbox(id)).map(|mailbox| mailbox.metadata());
    of_account.into_iter().flatten().chain(of_mailbox.into_iter().flatten())
}

/// Each item starts with its mailbox, or with `None` for the account.
impl FromIterator<(Option<MailboxId>, MetadataKey, Arc<[u8]>)> for Metadata {
    fn from_iter<I: IntoIterator<Item = (Option<MailboxId>, MetadataKey, Arc<[u8]>)>>(values: I) -> Self {
        let mut metadata = Self::default();
        for (of, key, value) in values {
            match metadata.values.get_mut(&of) {
                Some(values) => _ = values.insert(key, value),
                None => metadata.values.insert_mut(of, [(key, value)].into()),
            }
        }
        metadata
    }
}

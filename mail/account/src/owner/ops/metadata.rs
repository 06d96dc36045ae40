//! Metadata that users set on their mailboxes and on the account itself (RFC 5464).
//!
//! Invariants:
//! - Entry names are case-insensitive (RFC 5464 §4.1) and are stored in lower case.
//! - Roost's internal entries ([`RESERVED`]) use the same storage, but clients can neither read nor set them.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::{AccountState, MailboxId, MailboxName, Op, SpecialUse, Stamp};
use rpds::RedBlackTreeMapSync;

use crate::api::{Refused, Reply};
use crate::owner::Owner;
use crate::owner::migrate::legacy_metadata::LegacyMetadata;
use crate::owner::setup::Now;

/// Maximum size of one value. Clients store comments, colours and folder order here. The limit is below that
/// of an IMAP literal, so a client that exceeds it gets this number in the response.
pub const VALUE_BYTES_MAX: usize = 32 << 10;
/// Maximum total size of an account's names and values. They are held in memory and written to every
/// checkpoint.
pub const METADATA_BYTES_MAX: usize = 4 << 20;
/// Maximum entries on one mailbox, or on the account itself.
pub const VALUES_MAX: usize = 1000;
/// Maximum length of an entry name.
pub const KEY_BYTES_MAX: usize = 256;
/// Prefix of Roost's internal entries, below `/private` and `/shared`.
const RESERVED: &str = "/vendor/roost/";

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

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the entry is visible to all users of the mailbox.
    pub fn is_shared(&self) -> bool {
        self.0.starts_with("/shared/")
    }
}

/// A change to the metadata of a mailbox or of the account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Annotation {
    /// Sets an entry, or removes it if `value` is `None`.
    Value { key: MetadataKey, value: Option<Vec<u8>> },
    /// RFC 6154 §5: a mailbox's special use can be set as metadata. Ignored for the account itself.
    SpecialUse(Option<SpecialUse>),
}

/// Why a metadata change was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AnnotationRefused {
    #[error("metadata value is longer than {VALUE_BYTES_MAX} octets")]
    TooLarge,
    #[error(
        "a mailbox has at most {VALUES_MAX} metadata entries, and an account {METADATA_BYTES_MAX} octets of them"
    )]
    TooMany,
}

/// A snapshot of all user-visible metadata.
#[derive(Clone, Debug, Default)]
pub struct Metadata {
    values: RedBlackTreeMapSync<Option<MailboxId>, Values>,
    /// Internal metadata adopted from a legacy server.
    pub former: LegacyMetadata,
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
        self.former.update(state, of);
    }

    /// The entries of a mailbox, or of the account if `of` is `None`.
    pub fn values(&self, of: Option<MailboxId>) -> impl Iterator<Item = (&MetadataKey, &Arc<[u8]>)> {
        self.values.get(&of).into_iter().flatten()
    }

    pub fn get(&self, of: Option<MailboxId>, key: &MetadataKey) -> Option<&Arc<[u8]>> {
        self.values.get(&of)?.get(key)
    }

    fn bytes(&self) -> usize {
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

impl Owner {
    /// Applies all the changes, or none.
    pub(crate) fn annotate(
        &mut self,
        now: Now,
        mailbox: Option<&MailboxName>,
        changes: Vec<Annotation>,
    ) -> Result<Reply, Refused> {
        let of = mailbox.map(|name| self.writable_mailbox(name)).transpose()?;
        // The caller only wants a current snapshot.
        if changes.is_empty() {
            return Ok(Reply::Done);
        }
        let metadata = self.image.building.metadata(&self.image.state);
        check_limits(&metadata, of, &changes).map_err(Refused::Annotation)?;
        if changes.iter().any(|change| matches!(change, Annotation::Value { value: Some(_), .. })) {
            self.check_space()?;
        }
        let stamp = self.stamp(now);
        for change in changes {
            match (change, of) {
                // Do not journal the removal of an entry that does not exist.
                (Annotation::Value { key, value: None }, _) if metadata.get(of, &key).is_none() => {}
                (Annotation::Value { key, value }, _) => {
                    self.issue(stamp, Op::Metadata { mailbox: of, key: key.as_str().to_owned(), value });
                }
                (Annotation::SpecialUse(purpose), Some(mailbox)) => {
                    self.issue(stamp, Op::SpecialUse { mailbox, purpose });
                }
                (Annotation::SpecialUse(_), None) => {}
            }
        }
        Ok(Reply::Done)
    }
}

impl Owner {
    /// Removes a deleted mailbox's user metadata, so that it no longer counts towards the account's limit.
    pub(crate) fn remove_metadata(&mut self, stamp: Stamp, mailbox: MailboxId) {
        let known = self.image.state.mailbox(mailbox);
        let keys = known.into_iter().flat_map(|known| known.metadata()).map(|(key, _)| key.to_owned());
        let keys: Vec<_> = keys.filter(|key| MetadataKey::new(key).is_ok()).collect();
        for key in keys {
            self.issue(stamp, Op::Metadata { mailbox: Some(mailbox), key, value: None });
        }
    }
}

/// Checks that the metadata stays within its limits after the changes.
fn check_limits(
    metadata: &Metadata,
    of: Option<MailboxId>,
    changes: &[Annotation],
) -> Result<(), AnnotationRefused> {
    let (mut bytes, mut count) = (metadata.bytes(), metadata.values(of).count());
    let mut grows = false;
    for change in changes {
        let Annotation::Value { key, value: Some(value) } = change else { continue };
        if value.len() > VALUE_BYTES_MAX {
            return Err(AnnotationRefused::TooLarge);
        }
        let old = metadata.get(of, key).map(|old| old.len());
        count += usize::from(old.is_none());
        bytes += if old.is_none() { key.as_str().len() + value.len() } else { value.len() };
        bytes -= old.unwrap_or(0).min(bytes);
        grows |= old.is_none_or(|old| old < value.len());
    }
    if grows && (count > VALUES_MAX || bytes > METADATA_BYTES_MAX) {
        return Err(AnnotationRefused::TooMany);
    }
    Ok(())
}

//! Metadata that users set on their mailboxes and on the account itself (RFC 5464).
//!
//! Invariants
//! - Names are lower case: they are the same in any case (RFC 5464 §4.1).
//! - What Roost notes for itself in the same registers ([`RESERVED`]) is shown to nobody, and nobody can set it.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::{AccountState, MailboxId, MailboxName, Op, SpecialUse, Stamp};
use rpds::RedBlackTreeMapSync;

use crate::door::{Refused, Reply};
use crate::former::Former;
use crate::owner::Owner;
use crate::setup::Now;

/// Octets of one value. What clients keep here are comments, colours and the order of mailboxes. Less than a literal of IMAP can have,
/// so that who sends a longer one is told this number.
pub const VALUE_BYTES_MAX: usize = 32 << 10;
/// Octets of all names and values of an account: they are in memory while it is in use, and in each of its checkpoints.
pub const METADATA_BYTES_MAX: usize = 4 << 20;
/// Values of one mailbox, or of the account itself.
pub const VALUES_MAX: usize = 1000;
/// Of a value's name.
pub const KEY_BYTES_MAX: usize = 256;
/// Names of Roost's own notes begin so, below `/private` and `/shared`.
const RESERVED: &str = "/vendor/roost/";

/// The name of a value, as `/private/comment`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key(Arc<str>);

/// Why a text is no name of a value that users can have.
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

impl Key {
    /// RFC 5464 §4.1.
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

    /// Whether it is for everybody who sees the mailbox, and not for its owner alone.
    pub fn is_shared(&self) -> bool {
        self.0.starts_with("/shared/")
    }
}

/// A change of a mailbox's metadata, or of the account's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Annotation {
    /// `None` removes it.
    Value { key: Key, value: Option<Vec<u8>> },
    /// RFC 6154 §5: what a mailbox is for is written as metadata, too. The account itself is for nothing.
    SpecialUse(Option<SpecialUse>),
}

/// Why no metadata was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AnnotationRefused {
    #[error("metadata value is longer than {VALUE_BYTES_MAX} octets")]
    TooLarge,
    #[error(
        "a mailbox has at most {VALUES_MAX} metadata entries, and an account {METADATA_BYTES_MAX} octets of them"
    )]
    TooMany,
}

/// All metadata that users see, at one moment.
#[derive(Clone, Debug, Default)]
pub struct Metadata {
    values: RedBlackTreeMapSync<Option<MailboxId>, Values>,
    /// Beside it, what Roost noted of a former server.
    pub former: Former,
}

/// Values by name.
pub type Values = BTreeMap<Key, Arc<[u8]>>;

impl Metadata {
    /// Reads the values of one mailbox, or of the account, again.
    pub(crate) fn update(&mut self, state: &AccountState, of: Option<MailboxId>) {
        let values: Values =
            all(state, of).filter_map(|(key, value)| Some((Key::new(key).ok()?, value.into()))).collect();
        if values.is_empty() {
            self.values.remove_mut(&of);
        } else {
            self.values.insert_mut(of, values);
        }
        self.former.update(state, of);
    }

    /// Of a mailbox, or of the account.
    pub fn values(&self, of: Option<MailboxId>) -> impl Iterator<Item = (&Key, &Arc<[u8]>)> {
        self.values.get(&of).into_iter().flatten()
    }

    pub fn get(&self, of: Option<MailboxId>, key: &Key) -> Option<&Arc<[u8]>> {
        self.values.get(&of)?.get(key)
    }

    fn bytes(&self) -> usize {
        let values = self.values.values().flatten();
        values.map(|(key, value)| key.as_str().len() + value.len()).sum()
    }
}

/// Every value of a mailbox, or of the account, including Roost's own.
pub(crate) fn all(state: &AccountState, of: Option<MailboxId>) -> impl Iterator<Item = (&str, &[u8])> {
    let of_account = of.is_none().then(|| state.metadata());
    let of_mailbox = of.and_then(|id| state.mailbox(id)).map(|mailbox| mailbox.metadata());
    of_account.into_iter().flatten().chain(of_mailbox.into_iter().flatten())
}

/// Whose each value is: a mailbox's, or the account's.
impl FromIterator<(Option<MailboxId>, Key, Arc<[u8]>)> for Metadata {
    fn from_iter<I: IntoIterator<Item = (Option<MailboxId>, Key, Arc<[u8]>)>>(values: I) -> Self {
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
    /// All of it, or nothing.
    pub(crate) fn annotate(
        &mut self,
        now: Now,
        mailbox: Option<&MailboxName>,
        changes: Vec<Annotation>,
    ) -> Result<Reply, Refused> {
        let of = mailbox.map(|name| self.existing(name)).transpose()?;
        // Whoever only wants to see what others did.
        if changes.is_empty() {
            return Ok(Reply::Done);
        }
        let metadata = self.image.building.metadata(&self.image.state);
        check(&metadata, of, &changes).map_err(Refused::Annotation)?;
        if changes.iter().any(|change| matches!(change, Annotation::Value { value: Some(_), .. })) {
            self.check_space()?;
        }
        let stamp = self.stamp(now);
        for change in changes {
            match (change, of) {
                // What is not there leaves no trace of having been removed.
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
    /// A mailbox that is deleted takes up nothing of what the account may have.
    pub(crate) fn remove_metadata(&mut self, stamp: Stamp, mailbox: MailboxId) {
        let known = self.image.state.mailbox(mailbox);
        let keys = known.into_iter().flat_map(|known| known.metadata()).map(|(key, _)| key.to_owned());
        let keys: Vec<_> = keys.filter(|key| Key::new(key).is_ok()).collect();
        for key in keys {
            self.issue(stamp, Op::Metadata { mailbox: Some(mailbox), key, value: None });
        }
    }
}

/// Whether the limits hold when all is done.
fn check(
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

//! Changes to account and mailbox metadata (RFC 5464), with their limits and errors.

use model::SpecialUse;

use crate::snapshot::metadata::MetadataKey;

/// Maximum size of one value. Clients store comments, colours and folder order here. The limit is below that
/// of an IMAP literal, so a client that exceeds it gets this number in the response.
pub const VALUE_BYTES_MAX: usize = 32 << 10;
/// Maximum total size of an account's names and values. They are held in memory and written to every
/// checkpoint.
pub const METADATA_BYTES_MAX: usize = 4 << 20;
/// Maximum entries on one mailbox, or on the account itself.
pub const VALUES_MAX: usize = 1000;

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

//! Identifiers of sites, accounts, mailboxes and messages. Each type is valid by construction.

use std::fmt;
use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

/// Maximum number of sites for an account. The low four bits of every stamp identify a site.
pub const SITES_MAX: u8 = 16;

/// A site's slot, 0 to 15. The operator assigns it and must never reuse it for another site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u8", into = "u8")]
pub struct SiteId(u8);

impl SiteId {
    /// Returns the site of this slot, or `None` above 15.
    pub fn new(slot: u8) -> Option<Self> {
        (slot < SITES_MAX).then_some(Self(slot))
    }

    pub fn slot(self) -> u8 {
        self.0
    }
}

impl TryFrom<u8> for SiteId {
    type Error = &'static str;

    fn try_from(slot: u8) -> Result<Self, Self::Error> {
        Self::new(slot).ok_or("site slot above 15")
    }
}

impl From<SiteId> for u8 {
    fn from(site: SiteId) -> Self {
        site.0
    }
}

impl fmt::Display for SiteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Formats 16 bytes at a time, because an adoption prints an id for each message.
fn write_hex(f: &mut fmt::Formatter<'_>, bytes: &[u8]) -> fmt::Result {
    let (words, rest) = bytes.as_chunks::<16>();
    words.iter().try_for_each(|word| write!(f, "{:032x}", u128::from_be_bytes(*word)))?;
    rest.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
}

/// Declares an opaque identifier of fixed width that prints as lower-case hex.
macro_rules! opaque_id {
    ($(#[$doc:meta])* $name:ident, $bytes:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name([u8; $bytes]);

        impl $name {
            pub const BYTES: usize = $bytes;

            pub const fn from_bytes(bytes: [u8; $bytes]) -> Self {
                Self(bytes)
            }

            pub const fn as_bytes(&self) -> &[u8; $bytes] {
                &self.0
            }

            /// Parses the `Display` form: exactly two hex digits per byte.
            pub fn parse_hex(text: &str) -> Option<Self> {
                let text = text.as_bytes();
                if text.len() != $bytes * 2 {
                    return None;
                }
                let mut bytes = [0; $bytes];
                for (byte, pair) in bytes.iter_mut().zip(text.chunks_exact(2)) {
                    let high = char::from(pair[0]).to_digit(16)?;
                    let low = char::from(pair[1]).to_digit(16)?;
                    *byte = u8::try_from(high * 16 + low).ok()?;
                }
                Some(Self(bytes))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write_hex(f, &self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{self}")
            }
        }
    };
}

opaque_id!(
    /// Identifies an account. It survives a rename. After a deletion, the next generation has the same id.
    AccountId, 16
);
opaque_id!(
    /// Identifies a mailbox and survives RENAME. This is IMAP's MAILBOXID (RFC 8474).
    MailboxId, 16
);
opaque_id!(
    /// Identifies a message's content and dates, which COPY preserves. This is IMAP's EMAILID (RFC 8474,
    /// R-ID3).
    MessageId, 16
);
opaque_id!(
    /// Identifies an entry, which is one instance of a message. MOVE keeps the id, and COPY creates a new
    /// one.
    ///
    /// The first eight bytes are the creation dot. The rest is random (R-ID4) or contains a delivery key
    /// ([`EntryId::with_delivery`]).
    EntryId, 16
);
opaque_id!(
    /// BLAKE3 of the exact stored octets. Never shown to clients.
    ContentId, 32
);

impl AccountId {
    /// Derives the account id of a user who has none configured.
    pub fn derive(federation: &str, user: &str, generation: u32) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("roost 2026 account id");
        hash_text(&mut hasher, federation);
        hash_text(&mut hasher, user);
        hasher.update(&generation.to_le_bytes());
        Self(first_16(&hasher))
    }

    /// The account's bucket, which is the unit of ownership in `locking`. It is the top 16 bits of the id.
    pub fn bucket(self) -> u16 {
        u16::from_be_bytes([self.0[0], self.0[1]])
    }
}

impl MailboxId {
    /// Derives a mailbox's id from its path, so that two sites which create the same name agree (R-ID1).
    /// `parent` is `None` at the top; `level` is one hierarchy level, INBOX in upper case.
    pub fn derive(account: AccountId, parent: Option<MailboxId>, level: &str, generation: u32) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("roost 2026 mailbox id");
        hasher.update(account.as_bytes());
        hasher.update(parent.map_or([0; 16], |parent| parent.0).as_slice());
        hash_text(&mut hasher, level);
        hasher.update(&generation.to_le_bytes());
        Self(first_16(&hasher))
    }
}

impl EntryId {
    /// Returns the id of an entry created by the operation with dot `creation`.
    pub fn new(creation: crate::Dot, random: u64) -> Self {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&creation.pack().to_be_bytes());
        bytes[8..].copy_from_slice(&random.to_be_bytes());
        Self(bytes)
    }

    /// Embeds a delivery key in the id, so that the key can be recovered from the message file alone. Sixteen
    /// bits stay random.
    pub fn with_delivery(self, key: DeliveryKey) -> Self {
        Self::new(self.creation(), self.random() << DeliveryKey::BITS | key.0 & DeliveryKey::MASK)
    }

    /// The key embedded by [`with_delivery`](Self::with_delivery). For any other entry the result is random.
    pub fn delivery(self) -> DeliveryKey {
        DeliveryKey(self.random() & DeliveryKey::MASK)
    }

    fn random(self) -> u64 {
        u128::from_be_bytes(self.0) as u64
    }

    /// Whether the entry was imported from another server. Its id then does not contain its real creation
    /// dot.
    pub fn is_imported(self) -> bool {
        self.creation() == crate::Dot::unpack(1)
    }

    /// The dot of the operation that created the entry.
    pub fn creation(self) -> crate::Dot {
        let mut packed = [0; 8];
        packed.copy_from_slice(&self.0[..8]);
        crate::Dot::unpack(u64::from_be_bytes(packed))
    }
}

impl ContentId {
    pub fn of(octets: &[u8]) -> Self {
        Self(*blake3::hash(octets).as_bytes())
    }
}

fn hash_text(hasher: &mut blake3::Hasher, text: &str) {
    hasher.update(&(text.len() as u64).to_le_bytes());
    hasher.update(text.as_bytes());
}

fn first_16(hasher: &blake3::Hasher) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
    bytes
}

/// A hash of the recipient and of the MTA's queue id in the topmost `Received:` header. A retried delivery
/// has the same key (L-CM2, V7).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DeliveryKey(pub u64);

impl DeliveryKey {
    /// 48 bits are enough, because the key only distinguishes deliveries of the same octets to one account.
    const BITS: u32 = 48;
    const MASK: u64 = (1 << Self::BITS) - 1;

    /// Set in a key that [`bound_to`](Self::bound_to) made.
    const BOUND: u64 = 1 << 63;

    pub fn derive(queue_id: &[u8], recipient: &str) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("roost 2026 delivery key");
        hasher.update(&(queue_id.len() as u64).to_le_bytes()).update(queue_id);
        hash_text(&mut hasher, recipient);
        let mut bytes = [0; 8];
        bytes.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
        Self(u64::from_le_bytes(bytes) & Self::MASK)
    }

    /// A key that also covers the octets that the MTA sent, so that it identifies the delivery by itself. It is for a message that is
    /// stored with added header fields, which can differ from one attempt to the next.
    pub fn bound_to(self, received: ContentId) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("roost 2026 bound delivery key");
        hasher.update(&self.0.to_le_bytes()).update(received.as_bytes());
        Self(u128::from_le_bytes(first_16(&hasher)) as u64 | Self::BOUND)
    }

    /// Whether the key identifies a delivery whatever octets were stored.
    pub fn is_bound(self) -> bool {
        self.0 & Self::BOUND != 0
    }

    /// The part of the key that an entry id holds, and that therefore survives the loss of a journal.
    pub(crate) fn short(self) -> Self {
        Self(self.0 & Self::MASK)
    }
}

/// IMAP unique identifier of a message, within one mailbox and one UIDVALIDITY.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Uid(NonZeroU32);

impl Uid {
    pub const FIRST: Self = Self(NonZeroU32::MIN);

    pub fn new(uid: u32) -> Option<Self> {
        NonZeroU32::new(uid).map(Self)
    }

    pub fn get(self) -> u32 {
        self.0.get()
    }

    /// Returns the next UID, or `None` if the UIDs are exhausted and the mailbox needs a new UIDVALIDITY.
    pub fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }
}

impl fmt::Display for Uid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// IMAP's UIDVALIDITY. When it changes, clients treat the mailbox as a different one (RFC 9051 §2.3.1.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct UidValidity(NonZeroU32);

impl UidValidity {
    pub const MIN: Self = Self(NonZeroU32::MIN);

    pub fn new(value: u32) -> Option<Self> {
        NonZeroU32::new(value).map(Self)
    }

    pub fn get(self) -> u32 {
        self.0.get()
    }

    /// Allocates a value above `last`. Its low four bits are the site, which makes it unique within the
    /// account (R-U10). Returns `None` when the 32 bits are exhausted, in the year 2106.
    pub fn allocate(now_unix_s: u64, last: Option<Self>, site: SiteId) -> Option<Self> {
        let after_last = last.map_or(1, |last| u64::from(last.get()) + 1);
        let least = now_unix_s.max(after_last).max(1);
        let slot = u64::from(site.slot());
        let sites = u64::from(SITES_MAX);
        let value = least + (slot + sites - least % sites) % sites;
        u32::try_from(value).ok().and_then(Self::new)
    }
}

impl fmt::Display for UidValidity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uidvalidity_increases_and_encodes_its_site() {
        let site = SiteId::new(3).unwrap();
        let mut last = None;
        for now in [0, 1_764_000_001, 1_764_000_001, 5] {
            let next = UidValidity::allocate(now, last, site).unwrap();
            assert_eq!(next.get() % 16, 3);
            assert!(last.is_none_or(|last| next > last));
            last = Some(next);
        }
    }

    #[test]
    fn an_entry_id_contains_its_creation_dot() {
        let dot = crate::Dot::new(crate::ReplicaId::new(SiteId::new(15).unwrap(), 77), 1 << 39).unwrap();
        assert_eq!(EntryId::new(dot, 42).creation(), dot);
        let hex = EntryId::new(dot, 42).to_string();
        assert_eq!(EntryId::parse_hex(&hex), Some(EntryId::new(dot, 42)));
        assert_eq!(EntryId::parse_hex("+f"), None);
    }
}

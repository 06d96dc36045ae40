//! The metadata block that follows a message body in a dbox file. Each line is a one-letter key followed by
//! its value.

use std::sync::Arc;

use model::{MailboxId, MailboxName};
use sha1::{Digest, Sha1};

use crate::dovecot::extent::Attachment;
use crate::dovecot::tree;

/// Separates the body from the metadata.
pub(crate) const MAGIC: &[u8; 4] = b"\n\x01\x03\n";

/// A message's metadata. All fields are empty if the file ends before the block.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DboxMetadata {
    pub(crate) guid: Option<Arc<str>>,
    pub(crate) received: Option<i64>,
    /// The size with CRLF line endings.
    pub(crate) wire_size: Option<u64>,
    /// The decoded size, if the body is compressed or has external attachments.
    pub(crate) plain_size: Option<u64>,
    /// The on-disk name of the mailbox that the message was first saved to.
    pub(crate) mailbox: Option<Arc<str>>,
    pub(crate) pop3_uidl: Option<Arc<str>>,
    pub(crate) pop3_order: Option<u32>,
    pub(crate) attachments: Vec<Attachment>,
    /// Roost's id for `mailbox`. The key is a Roost extension, which Dovecot preserves and ignores.
    pub(crate) mailbox_id: Option<MailboxId>,
}

/// Parses the bytes after the magic, up to an empty line or a line that cannot be metadata. Also returns the
/// block's length, or `None` if the block does not end within `bytes`. In that case the last line may be
/// truncated and is ignored.
pub(crate) fn parse(bytes: &[u8]) -> (DboxMetadata, Option<usize>) {
    let mut metadata = DboxMetadata::default();
    let mut at = 0;
    while let Some(length) = memchr::memchr(b'\n', &bytes[at..]) {
        let line = &bytes[at..at + length];
        match line.split_first() {
            None => return (metadata, Some(at + 1)),
            Some((key, _)) if key.is_ascii_control() => return (metadata, Some(at)),
            Some((key, value)) => {
                // All values are text, so invalid UTF-8 means corruption.
                if let Ok(value) = std::str::from_utf8(value) {
                    metadata.read(*key, value);
                }
            }
        }
        at += length + 1;
    }
    (metadata, None)
}

impl DboxMetadata {
    fn read(&mut self, key: u8, value: &str) {
        let hex = || u64::from_str_radix(value, 16).ok();
        let text = || (!value.is_empty()).then(|| Arc::from(value));
        match key {
            b'G' => self.guid = text(),
            b'R' => self.received = hex().map(u64::cast_signed),
            b'V' => self.wire_size = hex(),
            b'Z' => self.plain_size = hex(),
            b'B' => self.mailbox = text(),
            b'P' => self.pop3_uidl = text(),
            b'O' => self.pop3_order = value.parse().ok(),
            b'X' => self.attachments = Attachment::parse_all(value),
            b'I' => self.mailbox_id = MailboxId::parse_hex(value),
            _ => {}
        }
    }

    /// The mailbox that the message was saved to first.
    pub(crate) fn mailbox_name(&self) -> Option<MailboxName> {
        let levels: Vec<String> = self.mailbox.as_ref()?.split('/').map(str::to_owned).collect();
        tree::name(&levels)
    }

    /// Encodes the block for a message without external attachments, including the magic and
    /// the final empty line.
    pub(crate) fn write(&self) -> Vec<u8> {
        let mut text = String::new();
        let mut line = |key: char, value: Option<String>| {
            if let Some(value) = value {
                text.push_str(&format!("{key}{value}\n"));
            }
        };

        line('R', self.received.map(|received| format!("{received:x}")));
        line('Z', self.plain_size.map(|size| format!("{size:x}")));
        line('V', self.wire_size.map(|size| format!("{size:x}")));
        line('P', self.pop3_uidl.as_deref().map(str::to_owned));
        line('O', self.pop3_order.map(|order| order.to_string()));
        line('G', self.guid.as_deref().map(str::to_owned));
        line('B', self.mailbox.as_deref().map(str::to_owned));
        line('I', self.mailbox_id.map(|id| id.to_string()));
        [MAGIC, text.as_bytes(), b"\n"].concat()
    }

    /// Returns the 16-byte form of the GUID that indexes use.
    pub(crate) fn short_guid(&self) -> Option<[u8; 16]> {
        self.guid.as_deref().map(short_guid)
    }
}

/// Decodes a GUID of 32 hex digits. For any other text, returns the last 16 bytes of its SHA-1.
pub(crate) fn short_guid(text: &str) -> [u8; 16] {
    if let Some(id) = model::MailboxId::parse_hex(text) {
        return *id.as_bytes();
    }
    let digest = Sha1::digest(text.as_bytes());
    std::array::from_fn(|at| digest[at + 4])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsing_stops_at_the_end_and_ignores_a_truncated_line() {
        let text = b"Z10\nR5e0e2d5e\nV12\nPa b\nO7\nGx,S=1\nBA/&AMQ-\nQ?\n\nnext";
        let (metadata, length) = parse(text);
        assert_eq!(length, Some(text.len() - 4));
        assert_eq!((metadata.plain_size, metadata.wire_size), (Some(16), Some(18)));
        assert_eq!((metadata.received, metadata.pop3_order), (Some(0x5e0e_2d5e), Some(7)));
        assert_eq!((metadata.guid.as_deref(), metadata.pop3_uidl.as_deref()), (Some("x,S=1"), Some("a b")));
        let (cut, length) = parse(&text[..12]);
        assert_eq!((cut.plain_size, cut.received, length), (Some(16), None, None));
    }

    #[test]
    fn metadata_round_trips() {
        let written = DboxMetadata {
            guid: Some("0123456789abcdef0123456789abcdef".into()),
            received: Some(-7),
            wire_size: Some(300),
            mailbox: Some("A/&AMQ-".into()),
            pop3_uidl: Some("a b".into()),
            mailbox_id: Some(MailboxId::from_bytes([7; 16])),
            ..DboxMetadata::default()
        };
        let bytes = written.write();
        let text = bytes.strip_prefix(MAGIC).unwrap();
        assert_eq!(parse(text), (written, Some(text.len())));
    }

    #[test]
    fn a_guid_that_is_not_128_bits_is_hashed() {
        assert_eq!(short_guid("0123456789abcdef0123456789abcdef")[..2], [0x01, 0x23]);
        // SHA-1 of "abc" is a9993e36 4706816aba3e25717850c26c9cd0d89d.
        assert_eq!(short_guid("abc")[..4], [0x47, 0x06, 0x81, 0x6a]);
    }
}

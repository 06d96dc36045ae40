//! Reads the METADATA that Dovecot keeps in a file (`mail_attribute_dict = file:...`).
//!
//! Lines alternate between a key, such as `priv/MAILBOX-GUID/comment`, and its value.

use std::collections::HashMap;
use std::path::Path;

use model::MailboxId;
use nfs_compat::{Fs, Result};

const FILE_BYTES_MAX: u64 = 64 << 20;
/// Below this name, INBOX has the entries of the server.
const SERVER: &str = "vendor/vendor.dovecot/pvt/server/";
/// Dovecot's own entries, which clients do not see.
const INTERNAL: &str = "vendor/vendor.dovecot/";

pub struct LegacyAttribute {
    /// Such as `/private/comment`.
    pub name: String,
    pub value: Vec<u8>,
    /// True if it belongs to the account instead of the mailbox.
    pub is_of_server: bool,
}

/// The entries by the GUID of their mailbox.
pub type LegacyAttributes = HashMap<[u8; 16], Vec<LegacyAttribute>>;

pub fn read(fs: &dyn Fs, path: &Path) -> Result<LegacyAttributes> {
    let bytes = match fs.read(path, FILE_BYTES_MAX) {
        Err(error) if error.is_not_found() => Vec::new(),
        bytes => bytes?,
    };

    let mut attributes = LegacyAttributes::new();
    let mut lines = bytes.split(|byte| *byte == b'\n').map(unescape);
    while let Some((key, value)) = lines.next().zip(lines.next()) {
        if let Some((guid, attribute)) = attribute(&String::from_utf8_lossy(&key), value) {
            attributes.entry(guid).or_default().push(attribute);
        }
    }
    Ok(attributes)
}

fn attribute(key: &str, value: Vec<u8>) -> Option<([u8; 16], LegacyAttribute)> {
    let (scope, rest) = key.split_once('/')?;
    let (guid, name) = rest.split_once('/')?;
    let guid = *MailboxId::parse_hex(guid)?.as_bytes();

    let of_server = name.strip_prefix(SERVER);
    let name = Some(of_server.unwrap_or(name)).filter(|name| !name.starts_with(INTERNAL))?;
    let scope = if scope == "priv" { "private" } else { scope };
    Some((
        guid,
        LegacyAttribute { name: format!("/{scope}/{name}"), value, is_of_server: of_server.is_some() },
    ))
}

fn unescape(line: &[u8]) -> Vec<u8> {
    let mut plain = Vec::new();
    let mut bytes = line.iter().copied();
    while let Some(byte) = bytes.next() {
        plain.push(match if byte == 1 { bytes.next() } else { None } {
            Some(b'0') => 0,
            Some(b'1') => 1,
            Some(b't') => b'\t',
            Some(b'r') => b'\r',
            Some(b'n') => b'\n',
            other => other.unwrap_or(byte),
        });
    }
    plain
}

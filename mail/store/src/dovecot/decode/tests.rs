//! Tests of reading compressed and truncated messages.

use nfs_compat::SimFs;

use super::*;
use crate::dovecot::{Layout, StoreKind};

/// `Subject: packed`, an empty line, and 40 times `one line like another`.
const XZ: &[u8] = b"\xfd\x37\x7a\x58\x5a\x00\x00\x04\xe6\xd6\xb4\x46\x02\x00\x21\x01\x16\x00\x00\x00\x74\x2f\xe5\xa3\
    \xe0\x03\x80\x00\x2e\x5d\x00\x29\x9d\x48\x46\xca\x80\xef\x58\x68\x59\x9e\xb1\xdb\xc1\x47\x6b\x3a\xd6\xb5\xe9\xad\
    \x89\x11\x71\xb9\x46\xd3\x87\x75\xd2\x82\x38\xb6\x4a\x68\x9f\x42\xb5\x36\xff\xb5\x00\x77\x88\xd0\x00\x00\x00\x00\
    \x25\xaf\x1f\xef\x4a\x06\xae\x78\x00\x01\x4a\x81\x07\x00\x00\x00\x4c\x5c\xc7\x7c\xb1\xc4\x67\xfb\x02\x00\x00\x00\
    \x00\x04\x59\x5a";

fn location() -> Location {
    Location {
        kind: StoreKind::Mdbox,
        layout: Layout::Directories,
        root: "/mdbox".into(),
        alternative: Some("/alt".into()),
        attachments: None,
    }
}

/// Writes `bytes` at offset 5 of a file in the alternative storage.
fn stored(bytes: &[u8], plain: u64) -> (SimFs, BodyExtent) {
    let fs = SimFs::new(1);
    fs.create_dir_all("/alt/storage".as_ref()).unwrap();
    fs.create("/alt/storage/m.1".as_ref()).unwrap().write_at(&[b"12345", bytes, b"67"].concat(), 0).unwrap();
    let stored = bytes.len() as u64;
    let file = "storage/m.1".into();
    (fs, BodyExtent { file, is_alternative: false, offset: 5, stored, plain, attachments: Vec::new() })
}

fn read(plain: &mut DecodedMessage, offset: u64, length: usize) -> Vec<u8> {
    let mut octets = vec![0; length];
    let mut filled = 0;
    while filled < length {
        match plain.read_at(&mut octets[filled..], offset + filled as u64).unwrap() {
            0 => break,
            count => filled += count,
        }
    }
    octets.truncate(filled);
    octets
}

#[test]
fn a_compressed_message_is_read_in_any_order() {
    let text = format!("Subject: packed\n\n{}", "one line like another\n".repeat(40)).into_bytes();
    let (fs, extent) = stored(XZ, text.len() as u64);
    let mut plain = DecodedMessage::open(&fs, &location(), &extent, &Default::default()).unwrap();
    assert_eq!(plain.size(), text.len() as u64);
    for (offset, length) in [(500, 100), (0, 10), (10, 2000), (897, 1)] {
        let end = text.len().min(offset + length);
        assert_eq!(read(&mut plain, offset as u64, length), text[offset..end]);
    }
}

#[test]
fn a_message_that_only_looks_compressed_is_returned_verbatim() {
    let text = b"BZh9 is how some files begin\n";
    let (fs, extent) = stored(text, text.len() as u64);
    let mut plain = DecodedMessage::open(&fs, &location(), &extent, &Default::default()).unwrap();
    assert_eq!(read(&mut plain, 0, 100), text);
}

#[test]
fn a_truncated_message_is_an_error() {
    let (fs, mut extent) = stored(b"text", 40);
    extent.stored = 40;
    let mut plain = DecodedMessage::open(&fs, &location(), &extent, &Default::default()).unwrap();
    let mut octets = [0; 40];
    assert_eq!(plain.read_at(&mut octets, 0).unwrap(), 6);
    assert!(plain.read_at(&mut octets, 6).is_err());
}

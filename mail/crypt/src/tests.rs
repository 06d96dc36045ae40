//! The tests of `node` compare the format with Dovecot's.

use std::sync::Arc;

use nfs_compat::{DiskFs, Fs};

use super::*;

fn pem() -> String {
    rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem()
}

#[test]
fn a_key_is_read_as_editors_save_it() {
    let (text, id) = (pem(), |text: &str| PrivateKey::from_pem(text.as_bytes()).map(|key| key.public().id()));
    let saved = format!("\u{feff}{}", text.replace('\n', " \r\n\t"));
    assert_eq!(id(&saved).unwrap(), id(&text).unwrap());
    assert_eq!(id(&text.replace("N PRIVATE", "N ENCRYPTED PRIVATE")), Err(KeyError::Password));
    assert_eq!(PublicKey::from_pem(text.as_bytes()).err(), Some(KeyError::NoPem("PUBLIC KEY")));
}

#[test]
fn a_damaged_message_never_decrypts_to_other_text() {
    let (keys, key) =
        ([pem(), pem()].map(|text| PrivateKey::from_pem(text.as_bytes()).unwrap()), MessageKey::random());
    let (header, mut text) = (Header::write(&key, keys[1].public()).unwrap(), [b'x'; 50]);
    let mut encryptor = Encryptor::new(key);
    text.chunks_mut(7).for_each(|piece| encryptor.encrypt(piece));
    let file = [&header[..], &text, &encryptor.finish()].concat();
    let decrypt = |file: &[u8]| {
        let header = Header::read(file, &keys).ok()?;
        let (text, tag) = file.get(header.length..)?.split_last_chunk::<TAG_BYTES>()?;
        let (mut authenticator, mut text) = (header.key.authenticator(), text.to_vec());
        authenticator.update(&text);
        header.key.apply(&mut text, 0);
        authenticator.matches(tag).then_some(text)
    };
    assert_eq!(decrypt(&file).unwrap(), [b'x'; 50]);
    assert_eq!(Header::read(&file, &keys[..1]).err(), Some(CryptError::NoKey(keys[1].public().id())));
    for at in 0..file.len() {
        let mut damaged = file.clone();
        damaged[at] ^= 1;
        assert!(decrypt(&damaged).is_none_or(|text| text == [b'x'; 50] && at < header.len()), "byte {at}");
        assert_eq!(decrypt(&file[..at]), None);
    }
}

#[test]
fn equal_cache_files_differ_on_disk() {
    let (directory, fs) = (
        tempfile::tempdir().unwrap(),
        EncryptedFs { inner: Arc::new(DiskFs::new()), key: MessageKey::random() },
    );
    let [first, second] = ["a", "b"].map(|name| {
        let path = directory.path().join(name);
        fs.create(&path).unwrap().write_at(b"Subject: ", 0).unwrap();
        fs.open_write(&path).unwrap().write_at(b"a secret", 9).unwrap();
        assert_eq!(fs.read(&path, 99).unwrap(), b"Subject: a secret");
        fs.inner.read(&path, 99).unwrap()
    });
    assert_ne!(first[12..], second[12..]);
}

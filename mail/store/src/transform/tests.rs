//! Round trips through the spool, with each encoding.

use nfs_compat::DiskFs;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::spool::Spool;

#[test]
fn every_message_decodes_to_itself() {
    let (root, pair) =
        (tempfile::tempdir().unwrap(), rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
    let public = Arc::new(PublicKey::from_pem(pair.public_key_pem().as_bytes()).unwrap());
    let private_keys: Arc<[_]> = [PrivateKey::from_pem(pair.serialize_pem().as_bytes()).unwrap()].into();
    let noise: Vec<u8> = StdRng::seed_from_u64(1).random_iter().take(400_000).collect();
    let formats =
        [None, Some(CompressionFormat::Gzip), Some(CompressionFormat::Zstd), Some(CompressionFormat::Lz4)];
    for (compression, public_key) in
        formats.into_iter().flat_map(|format| [(format, None), (format, Some(public.clone()))])
    {
        let encoding = Encoding { compression, public_key, private_keys: private_keys.clone() };
        let spool = Spool::open(Arc::new(DiskFs::new()), root.path(), 1, 1).with_encoding(encoding.clone());
        // Some of these would be exactly as long as their encoding.
        let runs = (0..340).map(|length| vec![b'a'; length]);
        let lookalikes =
            [b"\x1f\x8b text".to_vec(), crypt::MAGIC.to_vec(), encoding.encode(b"text").unwrap()];
        for message in runs.chain(lookalikes).chain([noise.clone(), noise[..131_072].to_vec()]) {
            let mut incoming = spool.begin();
            message.chunks(4096).for_each(|piece| incoming.write(piece).unwrap());
            assert_eq!(incoming.size(), message.len() as u64);
            let spooled = incoming.complete().unwrap();
            spooled.spill_to_file().unwrap();
            assert_eq!(spooled.stored_size().unwrap() == spooled.size, encoding.is_plain());
            let remote =
                spool.on_other_node(1, spooled.name(), spooled.size, spooled.wire_size, spooled.content);
            for from in [message.len() / 2, 0] {
                assert!(
                    remote.read(from as u64, usize::MAX).unwrap() == message[from..],
                    "{:?}, {} bytes",
                    encoding.form(),
                    message.len()
                );
            }
        }
    }
}

#[test]
fn a_read_error_does_not_make_a_compressed_body_pass_for_a_plain_one() {
    let message: Vec<u8> = StdRng::seed_from_u64(1).random_iter().take(300_000).collect();

    for format in [CompressionFormat::Gzip, CompressionFormat::Zstd, CompressionFormat::Lz4] {
        let encoding = Encoding { compression: Some(format), ..Encoding::default() };
        let stored = encoding.encode(&message).unwrap();
        let length = stored.len() as u64;
        let path = std::path::Path::new("body");
        let file = crate::read_only::ReadOnlyFile::new(path, length, move |buffer, offset| {
            if offset > length / 2 {
                return Err(nfs_compat::Error::new("read", path, std::io::Error::other("the disk fails")));
            }
            Ok(std::io::Read::read(&mut &stored[offset as usize..], buffer).unwrap())
        });

        let opened = DecodedBody::of_encoded(Arc::new(file), (0, length), None, &encoding);
        assert!(opened.is_err(), "{format:?}");
    }
}

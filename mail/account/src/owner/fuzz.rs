//! Fuzz target for the formats that store account state. Unit tests call it too.

use model::{AccountId, SiteId};
use store::index::checkpoint::CheckpointRef;

use crate::owner::admin::verify_progress::VerifyProgress;
use crate::owner::persist::clean_close;
use crate::owner::replica::conflicts;
use crate::owner::state::AccountImage;

/// Decodes `data` as a full checkpoint, a checkpoint chain, a conflict list, a Sieve history list, a
/// clean-close file and verification progress.
///
/// # Panics
/// If a decoded value does not survive a round trip.
pub fn state(data: &[u8]) {
    drop((conflicts::decode(data), crate::snapshot::sieve_history::decode(data)));
    if let Some(bookmark) = VerifyProgress::parse(data) {
        assert_eq!(
            VerifyProgress::parse(bookmark.to_string().as_bytes()),
            Some(bookmark),
            "verification progress must round-trip"
        );
    }

    if let Some((clean_close, site)) = clean_close::decode(data).zip(SiteId::new(1)) {
        clean_close.apply_to(&mut AccountImage::new(AccountId::from_bytes([7; 16]), site));
    }

    let (whole, run) = data.split_at(data.len() / 2);
    let file = CheckpointRef { name: String::new(), length: 0, hash: 0 };
    drop(AccountImage::decode_chain(&[whole, run].map(|payload| (file.clone(), payload.to_vec().into()))));

    if let Ok(image) = AccountImage::decode(data)
        && let Ok(written) = image.encode()
    {
        let again = AccountImage::decode(&written).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(again.encode().ok(), Some(written), "the checkpoint encoding must be canonical");
    }
}

#[cfg(test)]
mod tests {
    use model::{AccountId, SiteId};
    use proptest::prelude::*;

    use crate::owner::state::AccountImage;

    proptest! {
        #[test]
        fn a_corrupt_checkpoint_does_not_panic(
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
            cut in any::<prop::sample::Index>(),
        ) {
            let image = AccountImage::new(AccountId::from_bytes([7; 16]), SiteId::new(1).unwrap());
            let mut data = image.encode().unwrap();
            super::state(&data);
            for (at, octet) in changes {
                let at = at.index(data.len());
                data[at] = octet;
            }
            super::state(&data);
            super::state(&data[..cut.index(data.len())]);
        }

        #[test]
        fn corrupt_clean_close_and_progress_files_do_not_panic(
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
        ) {
            let clean_close = vec![1, 1, 0, 90, 7, 3, 0, 0, 0, 0, 0];
            let bookmark = b"1767225600\n4048c60bee67026b3a03000083ecc375 7 12\n".to_vec();
            assert!(crate::owner::persist::clean_close::decode(&clean_close).is_some() && super::VerifyProgress::parse(&bookmark).is_some());
            for mut data in [clean_close, bookmark] {
                for (at, octet) in &changes {
                    let at = at.index(data.len());
                    data[at] = *octet;
                }
                super::state(&data);
            }
        }
    }
}

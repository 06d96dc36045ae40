//! Fuzz target for the formats that store account state. Unit tests call it too.

use model::{AccountId, SiteId};
use store::index::checkpoint::CheckpointRef;

use crate::bookmark::Bookmark;
use crate::image::Image;
use crate::{conflicts, parting, remembered};

/// Decodes `data` as a full checkpoint, a checkpoint chain, a conflict list, a Sieve history list, a
/// clean-close file and verification progress.
///
/// # Panics
/// If a decoded value does not survive a round trip.
pub fn state(data: &[u8]) {
    drop((conflicts::decode(data), remembered::decode(data)));
    if let Some(bookmark) = Bookmark::parse(data) {
        assert_eq!(
            Bookmark::parse(bookmark.to_string().as_bytes()),
            Some(bookmark),
            "verification progress must round-trip"
        );
    }
    if let Some((parting, site)) = parting::decode(data).zip(SiteId::new(1)) {
        parting.settle(&mut Image::new(AccountId::from_bytes([7; 16]), site));
    }
    let (whole, run) = data.split_at(data.len() / 2);
    let file = CheckpointRef { name: String::new(), length: 0, hash: 0 };
    drop(Image::decode_chain(&[whole, run].map(|payload| (file.clone(), payload.to_vec().into()))));
    if let Ok(image) = Image::decode(data)
        && let Ok(written) = image.encode()
    {
        let again = Image::decode(&written).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(again.encode(), Ok(written), "the checkpoint encoding must be canonical");
    }
}

#[cfg(test)]
mod tests {
    use model::{AccountId, SiteId};
    use proptest::prelude::*;

    use crate::image::Image;

    proptest! {
        #[test]
        fn whatever_stands_in_a_checkpoint_it_is_read_to_its_end(
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
            cut in any::<prop::sample::Index>(),
        ) {
            let image = Image::new(AccountId::from_bytes([7; 16]), SiteId::new(1).unwrap());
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
        fn nor_does_anything_crash_that_an_owner_or_a_verification_has_left(
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
        ) {
            let parting = vec![1, 1, 0, 90, 7, 3, 0, 0, 0, 0, 0];
            let bookmark = b"1767225600\n4048c60bee67026b3a03000083ecc375 7 12\n".to_vec();
            assert!(crate::parting::decode(&parting).is_some() && super::Bookmark::parse(&bookmark).is_some());
            for mut data in [parting, bookmark] {
                for (at, octet) in &changes {
                    let at = at.index(data.len());
                    data[at] = *octet;
                }
                super::state(&data);
            }
        }
    }
}

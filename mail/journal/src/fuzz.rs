//! Fuzz target for journal segments. Unit tests call it too.

use std::path::Path;

use bincode::Options as _;
use model::{AccountId, Epoch, Record};
use nfs_compat::{Fs, SimFs};

use crate::{JournalItem, JournalListing, SegmentName, account_of, read_tail};

/// Reads `data` as the only segment of a journal, and also, without checksums, as a header and as a record.
///
/// # Panics
/// If the journal listing has fewer records than replay does.
pub fn journal(data: &[u8]) {
    drop(crate::segment::options().deserialize::<crate::segment::Header>(data));
    drop(crate::record::options().deserialize::<Record>(data));
    let fs = SimFs::new(1);
    let directory = Path::new("/j");
    let name = SegmentName { epoch: Epoch::new(1, 1), segment: 0 };
    let put = fs.create_dir(directory).and_then(|()| fs.create(&directory.join(name.to_string())));
    put.and_then(|file| file.write_at(data, 0)).unwrap_or_else(|error| panic!("{error}"));
    let account = account_of(&fs, directory).ok().flatten().unwrap_or(AccountId::from_bytes([0; 16]));
    let Ok(tail) = read_tail(&fs, directory, account, None) else { return };
    let Ok(shown) = JournalListing::new(&fs, directory, account) else { return };
    let shown = shown.filter(|line| matches!(line, Ok(JournalItem::Record(_)))).count();
    assert!(shown >= tail.entries.len(), "the listing must include every committed record");
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn an_arbitrary_segment_does_not_panic(
            begins in any::<bool>(),
            data in prop::collection::vec(any::<u8>(), 0..300),
        ) {
            let magic: &[u8] = if begins { &crate::segment::MAGIC } else { b"" };
            super::journal(&[magic, &data].concat());
        }
    }
}

//! Finds proof in a journal on a shared volume that its witness is out of date.
//!
//! What lies beyond the witness is normally the last attempt of an owner that was killed or fenced. But an owner writes a
//! batch only after the one before it was committed, and a segment pins only a committed mark. Either thus proves a commit.
//!
//! Invariants:
//! - One batch for each owner, however many owners left one, proves nothing.
//! - Only segments of the reader's incarnation count. A rebuild has judged the earlier ones.

use std::path::Path;

use model::{AccountId, Epoch};
use nfs_compat::Fs;

use crate::name::SegmentName;
use crate::reader::segment_names;
use crate::scan::{SegmentFile, load};
use crate::segment::{Mark, SEGMENT_BYTES_MAX};

/// A batch that fills a segment goes on in the next, whose pin is then not committed. Such a segment is longer than this.
const COMMITTED_PIN_BYTES_MAX: u32 = SEGMENT_BYTES_MAX / 2;

/// A segment that proves a commit after `witness`, or a grant after `epoch`, under which the caller has read that witness.
/// This host's view may be stale, so `None` does not prove that there was none.
pub fn find_later_commit(
    fs: &dyn Fs,
    directory: &Path,
    account: AccountId,
    witness: Option<&Mark>,
    epoch: Epoch,
) -> nfs_compat::Result<Option<SegmentName>> {
    let witnessed = witness.map(|mark| (mark.name(), mark.length));
    let is_beyond = |name: SegmentName, length: u32| Some((name, length)) > witnessed;

    let names = segment_names(fs, directory)?;
    for name in names.iter().rev().copied() {
        if name.epoch.incarnation() != epoch.incarnation() || !is_beyond(name, u32::MAX) {
            continue;
        }
        // This spares the usual open a second read of its last segment.
        if let Some(mark) = witness.filter(|mark| mark.name() == name)
            && fs.metadata(&directory.join(name.to_string()))?.length <= mark.length.into()
        {
            continue;
        }
        let SegmentFile::Segment(loaded) = load(fs, directory, account, name)? else { continue };

        // A recovery pins a segment that never existed, and a stale owner may pin one of a deleted account.
        let pin = loaded.header.previous.filter(|pin| names.contains(&pin.name));
        let pins_commit =
            pin.is_some_and(|pin| pin.length <= COMMITTED_PIN_BYTES_MAX && is_beyond(pin.name, pin.length));
        let follows_commit =
            loaded.scan(loaded.length()).last_batch_offset().is_some_and(|offset| is_beyond(name, offset));
        if name.epoch > epoch || pins_commit || follows_commit {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

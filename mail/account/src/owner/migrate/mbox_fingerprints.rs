//! Remembers which messages of an mbox file have been taken in.
//!
//! A cursor is void once a mail reader rewrites the file. The account cannot say what is new either, because the user may
//! have expunged or moved messages since.
//!
//! Invariants:
//! - Fingerprints are account metadata in numbered chunks, so that a new message rewrites only the last chunk.
//! - Version 0.2.0 moves a cursor without adding fingerprints. So they name the cursor up to which they are complete.

use std::collections::HashSet;

use model::Op;
use store::dovecot::{MboxFile, MboxFingerprint};

use crate::owner::{Now, Owner};

const CHUNK_BYTES: usize = 256 * size_of::<MboxFingerprint>();
const COMPLETE_TO: &str = "cursor";

impl Owner {
    pub(crate) fn taken_from(&self, file: &MboxFile) -> HashSet<MboxFingerprint> {
        self.fingerprint_chunks(file).flat_map(|chunk| chunk.as_chunks().0).copied().collect()
    }

    /// Whether every message before the file's cursor has a fingerprint.
    pub(super) fn has_all_fingerprints(&self, file: &MboxFile) -> bool {
        let state = &self.image.state;
        state.metadata_value(&self.fingerprint_key(file, COMPLETE_TO))
            == state.metadata_value(&self.cursor_key(file))
    }

    /// Adds the fingerprints that are missing up to the file's cursor.
    pub(super) fn record_fingerprints(&mut self, now: Now, file: &MboxFile, mut new: Vec<MboxFingerprint>) {
        let mut taken = self.taken_from(file);
        new.retain(|fingerprint| taken.insert(*fingerprint));
        let (last_number, last) = self.fingerprint_chunks(file).enumerate().last().unwrap_or_default();
        let bytes = [last, new.as_flattened()].concat();

        let stamp = self.stamp(now);
        for (chunk, number) in bytes.chunks(CHUNK_BYTES).zip(last_number..) {
            let key = self.fingerprint_key(file, number);
            self.issue(stamp, Op::Metadata { mailbox: None, key, value: Some(chunk.to_vec()) });
        }

        let key = self.fingerprint_key(file, COMPLETE_TO);
        let value = self.image.state.metadata_value(&self.cursor_key(file)).map(<[u8]>::to_vec);
        self.issue(stamp, Op::Metadata { mailbox: None, key, value });
    }

    fn fingerprint_chunks(&self, file: &MboxFile) -> impl Iterator<Item = &[u8]> {
        (0_usize..)
            .map_while(move |number| self.image.state.metadata_value(&self.fingerprint_key(file, number)))
    }

    fn fingerprint_key(&self, file: &MboxFile, part: impl std::fmt::Display) -> String {
        format!("/private/vendor/roost/mbox-taken/{}/{part}/{}", self.setup.site, file.name)
    }
}

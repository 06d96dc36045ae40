//! Remembers which expunges were the operator's, so that an undo of a user's mistake brings back no phishing mail.
//!
//! Each site lists the stamps of its own in the account's metadata.

use std::collections::HashSet;

use model::{Op, Stamp};

use crate::owner::Owner;
use crate::owner::state::removal_notes::WINDOW_MS;

/// The site's slot follows. The value has little-endian stamps, the oldest first.
const KEY_PREFIX: &str = "/private/vendor/roost/operator-expunges/";
/// A command takes one for each mailbox and batch.
const STAMPS_MAX: usize = 512;

impl Owner {
    pub(crate) fn note_operator_expunge(&mut self, stamp: Stamp) {
        let key = format!("{KEY_PREFIX}{}", self.setup.site.slot());
        let (earlier, _) = self.image.state.metadata_value(&key).unwrap_or_default().as_chunks::<8>();

        // An undo reaches no further back than these.
        let limits = &self.setup.limits;
        let period = limits.hold.max(limits.hold_expunged).max(limits.retention);
        let is_needed = |bytes: &&[u8; 8]| {
            let age_ms =
                stamp.unix_ms().saturating_sub(Stamp::from_u64(u64::from_le_bytes(**bytes)).unix_ms());
            self.keeps_mail() || u128::from(age_ms) <= period.as_millis().max(WINDOW_MS.into())
        };
        let kept = earlier.iter().skip(earlier.len().saturating_sub(STAMPS_MAX - 1)).filter(is_needed);

        let value = kept.flatten().copied().chain(stamp.get().to_le_bytes()).collect();
        self.issue(stamp, Op::Metadata { mailbox: None, key, value: Some(value) });
    }

    pub(crate) fn operator_expunges(&self) -> HashSet<Stamp> {
        let lists = self.image.state.metadata().filter(|(key, _)| key.starts_with(KEY_PREFIX));
        let stamps = lists.flat_map(|(_, value)| value.as_chunks::<8>().0);
        stamps.map(|bytes| Stamp::from_u64(u64::from_le_bytes(*bytes))).collect()
    }
}

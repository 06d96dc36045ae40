//! Tracks the deliveries of the last hour, so that a retried delivery is stored only once (L-CM2).
//!
//! The hour is measured back from the newest stamp of any record, and the size limit keeps the newest
//! deliveries. Both therefore depend only on the set of operations, not on their order. A delivery stays
//! listed after its entry is expunged.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::digest::CanonicalHasher;
use crate::{ContentId, DeliveryKey, EntryId, Stamp};

/// The stamp, entry, key and content of one delivery.
pub(super) type Delivery = (Stamp, EntryId, DeliveryKey, ContentId);

const WINDOW_MS: u64 = 60 * 60 * 1000;
const DELIVERIES_MAX: usize = 65_536;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct RecentDeliveries {
    by_age: BTreeSet<Delivery>,
    /// An index of `by_age` by key, rebuilt on load.
    #[serde(skip)]
    by_key: BTreeSet<(DeliveryKey, ContentId, Stamp, EntryId)>,
}

impl RecentDeliveries {
    pub(super) fn add(&mut self, key: DeliveryKey, content: ContentId, stamp: Stamp, entry: EntryId) {
        self.by_age.insert((stamp, entry, key, content));
        self.by_key.insert((key, content, stamp, entry));
    }

    pub(super) fn merge(&mut self, theirs: &Self) {
        for (stamp, entry, key, content) in &theirs.by_age {
            self.add(*key, *content, *stamp, *entry);
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Delivery> {
        self.by_age.iter()
    }

    pub(super) fn retain(&mut self, keep: impl FnMut(&Delivery) -> bool) {
        self.by_age.retain(keep);
        self.rebuild();
    }

    /// Drops deliveries more than an hour older than `newest`, and the oldest beyond `DELIVERIES_MAX`.
    pub(super) fn prune(&mut self, newest: Stamp) {
        while let Some((stamp, entry, key, content)) = self.by_age.first().copied() {
            let old = newest.unix_ms().saturating_sub(stamp.unix_ms()) > WINDOW_MS;
            if !old && self.by_age.len() <= DELIVERIES_MAX {
                return;
            }
            self.by_age.pop_first();
            self.by_key.remove(&(key, content, stamp, entry));
        }
    }

    /// The earliest delivery of this key and content. A bound key matches any content.
    pub(super) fn find(&self, key: DeliveryKey, content: ContentId) -> Option<EntryId> {
        let least = if key.is_bound() { ContentId::from_bytes([0; 32]) } else { content };
        let from = (key, least, Stamp::ZERO, EntryId::from_bytes([0; 16]));
        let (found_key, found_content, _, entry) = self.by_key.range(from..).next()?;
        (*found_key == key && (key.is_bound() || *found_content == content)).then_some(*entry)
    }

    pub(super) fn rebuild(&mut self) {
        let by_key = |(stamp, entry, key, content): &Delivery| (*key, *content, *stamp, *entry);
        self.by_key = self.by_age.iter().map(by_key).collect();
    }

    pub(super) fn digest_into(&self, canon: &mut CanonicalHasher) {
        canon.count(self.by_age.len());
        for (stamp, entry, key, content) in &self.by_age {
            canon.number(stamp.get()).bytes(entry.as_bytes()).number(key.0).bytes(content.as_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Clock, SiteId};

    #[test]
    fn a_delivery_is_found_by_key_and_content_for_an_hour() {
        let mut clock = Clock::new(SiteId::new(1).unwrap());
        let start = crate::clock::STAMP_EPOCH_UNIX_MS + 1;
        let (early, late) = (clock.issue(start), clock.issue(start + WINDOW_MS + 1));
        let (one, two) = (ContentId::of(b"one"), ContentId::of(b"two"));
        let entry = EntryId::from_bytes([1; 16]);
        let mut deliveries = RecentDeliveries::default();
        deliveries.add(DeliveryKey(7), one, early, entry);
        deliveries.prune(early);
        assert_eq!(deliveries.find(DeliveryKey(7), one), Some(entry));
        assert_eq!(deliveries.find(DeliveryKey(7), two), None);
        assert_eq!(deliveries.find(DeliveryKey(6), one), None);
        deliveries.prune(late);
        assert_eq!(deliveries.find(DeliveryKey(7), one), None);
    }

    #[test]
    fn the_oldest_go_first_when_there_are_too_many() {
        let mut clock = Clock::new(SiteId::new(1).unwrap());
        let content = ContentId::of(b"x");
        let mut deliveries = RecentDeliveries::default();
        for key in 0..=DELIVERIES_MAX as u64 {
            let stamp = clock.issue(crate::clock::STAMP_EPOCH_UNIX_MS);
            deliveries.add(DeliveryKey(key), content, stamp, EntryId::from_bytes([0; 16]));
            deliveries.prune(stamp);
        }
        assert_eq!(deliveries.find(DeliveryKey(0), content), None);
        assert!(deliveries.find(DeliveryKey(1), content).is_some());
    }
}

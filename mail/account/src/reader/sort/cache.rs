//! In-memory cache of sort values. A client that sorts a mailbox sorts it again whenever mail arrives.
//!
//! Invariants:
//! - Messages are immutable, so cached values never go stale. The UID is taken from the caller's view.
//! - One account uses at most [`ACCOUNT_BYTES_MAX`], and the process at most [`BYTES_MAX`]. Values that do
//!   not fit are recomputed.

use std::sync::atomic::{AtomicUsize, Ordering};

use foldhash::HashMap;
use model::EntryId;

use crate::reader::sort::{SortSpec, SortValues};
use crate::snapshot::MessageView;

const ACCOUNT_BYTES_MAX: usize = 64 << 20;
const BYTES_MAX: usize = 256 << 20;

/// Bytes cached by all accounts in this process.
static CACHED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Sort orders cached for one account, for example threads for webmail and newest first for a phone.
const ORDERS_MAX: usize = 2;

/// The values for the most recently added sort orders.
#[derive(Default)]
pub(crate) struct SortCache(Vec<CachedOrder>);

struct CachedOrder {
    spec: SortSpec,
    values: HashMap<EntryId, SortValues>,
    bytes: usize,
}

impl SortCache {
    /// The values for these messages, if all of them are cached.
    pub(crate) fn get(&self, sort_spec: &SortSpec, messages: &[MessageView]) -> Option<Vec<SortValues>> {
        let order = self.0.iter().find(|order| order.spec == *sort_spec)?;
        let place = |message: &MessageView| Some(order.values.get(&message.entry)?.with_uid(message.uid));
        messages.iter().map(place).collect()
    }

    pub(crate) fn insert(&mut self, sort_spec: &SortSpec, entry: EntryId, values: &SortValues) {
        let known = self.0.iter().position(|order| order.spec == *sort_spec);
        let at = known.unwrap_or_else(|| {
            if self.0.len() == ORDERS_MAX {
                self.0.remove(0);
            }
            self.0.push(CachedOrder { spec: sort_spec.clone(), values: Default::default(), bytes: 0 });
            self.0.len() - 1
        });

        let bytes = values.weight() + size_of::<EntryId>();
        let kept = self.bytes();
        let has_room =
            kept + bytes <= ACCOUNT_BYTES_MAX && CACHED_BYTES.load(Ordering::Relaxed) + bytes <= BYTES_MAX;
        if has_room
            && let Some(order) = self.0.get_mut(at)
            && order.values.insert(entry, values.clone()).is_none()
        {
            order.bytes += bytes;
            CACHED_BYTES.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    fn bytes(&self) -> usize {
        self.0.iter().map(|order| order.bytes).sum()
    }
}

impl Drop for CachedOrder {
    fn drop(&mut self) {
        CACHED_BYTES.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use message::Envelope;
    use model::Uid;

    use super::*;
    use crate::reader::sort::tests::view;

    #[test]
    fn values_survive_a_uid_change_and_the_oldest_order_is_evicted() {
        let envelope = Envelope { subject: Some(b"Plan".to_vec()), ..Envelope::default() };
        let message = |uid| MessageView { uid: Uid::new(uid).unwrap(), ..view(1) };
        let place = |order: &SortSpec, uid| order.sort_values(&message(uid), Some(&envelope), b"");
        let orders = [SortSpec::ByReferences, SortSpec::BySubject, SortSpec::Sorted(Vec::new())];
        let mut placed = SortCache::default();
        for order in &orders {
            assert_eq!(placed.get(order, &[message(1)]), None);
            placed.insert(order, message(1).entry, &place(order, 1));
            assert_eq!(placed.get(order, &[message(9)]), Some(vec![place(order, 9)]));
        }
        let known = orders.iter().map(|order| placed.get(order, &[message(1)]).is_some());
        assert_eq!(known.collect::<Vec<_>>(), [false, true, true]);
        assert!(placed.bytes() > 0 && CACHED_BYTES.load(Ordering::Relaxed) >= placed.bytes());
    }
}

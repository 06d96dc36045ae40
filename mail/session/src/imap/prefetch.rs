//! Prefetches whole messages in batches. For a short message, a separate backend request costs more
//! than the read itself.
//!
//! Invariants:
//! - Prefetched data is either the exact message or empty. A message that could not be prefetched is read
//!   separately, which reports the error.
//! - A session holds at most [`PREFETCH_BYTES_MAX`] bytes of prefetched messages.

use std::borrow::Borrow;
use std::collections::VecDeque;

use account::MessageView;
use bytes::Bytes;

use super::fetch::Message;

/// Maximum total size of the messages in one prefetch.
const PREFETCH_BYTES_MAX: u64 = 256 * 1024;

/// Returns the first messages that fit into one prefetch, or `None` if fewer than two do.
pub(crate) fn fitting<V: Borrow<MessageView>>(views: impl Iterator<Item = V>) -> Option<Vec<MessageView>> {
    let mut octets = 0;
    let fits = |view: &V| {
        octets += view.borrow().wire_size;
        octets <= PREFETCH_BYTES_MAX
    };
    let views: Vec<_> = views.take_while(fits).map(|view| view.borrow().clone()).collect();
    (views.len() > 1).then_some(views)
}

/// The next messages of a FETCH that are to be prefetched.
pub(super) fn next(batch: &VecDeque<Message>) -> Option<Vec<MessageView>> {
    fitting(batch.iter().take_while(|message| message.ahead.is_none()).map(|message| &message.view))
}

/// Splits the concatenated `octets` among the first `count` messages.
pub(super) fn distribute(batch: &mut VecDeque<Message>, count: usize, mut octets: Bytes) {
    for message in batch.iter_mut().take(count) {
        let length = usize::try_from(message.view.wire_size).unwrap_or(usize::MAX);
        message.ahead = Some(octets.split_to(length.min(octets.len())));
    }
}

impl Message {
    /// Returns the given byte range if it was prefetched.
    pub(super) fn prefetched(&self, offset: u64, length: u64) -> Option<Bytes> {
        let whole = self.ahead.as_ref()?;
        let from = usize::try_from(offset).ok()?;
        let to = usize::try_from(offset.checked_add(length)?).ok()?;
        (from < to && to <= whole.len()).then(|| whole.slice(from..to))
    }
}

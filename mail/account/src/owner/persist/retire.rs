//! Moves the files of removed messages out of their mailboxes.
//!
//! After a large expunge, the client gets its reply first, and the files follow in slices between other requests. A
//! crash leaves such files too, and the next owner retires them in the same way.
//!
//! Invariant: only a request that can neither meet nor need those files runs while they wait.

use crate::api::now::Now;
use crate::api::replication::SyncRequest;
use crate::api::{Change, Request, Scan};
use crate::owner::Owner;
use crate::owner::persist::rescan::entry_in;
use crate::owner::state::writeback_queue::FileInMailbox;

/// A request waits for no more files than this.
const SLICE_FILES: usize = 64;

/// How many of the waiting files a write-back retires.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Retiring {
    All,
    /// All, or none if they are more than a slice.
    IfFew,
    Slice,
}

impl Retiring {
    /// What has to be done before these requests are answered.
    pub(crate) fn for_requests(requests: &[Request]) -> Self {
        let may_overtake = |request: &Request| {
            matches!(
                request,
                Request::Change(
                    Change::Append(_)
                        | Change::EditFlags(_)
                        | Change::PrivateSeen { .. }
                        | Change::Expunge { .. }
                        | Change::RecordSieveHistory(_)
                ) | Request::Scan(Scan::NewMailboxes | Scan::Messages { mailbox: Some(_) })
                    | Request::Sync(SyncRequest::Status | SyncRequest::Backlog { .. })
                    | Request::Translate { .. }
            )
        };
        if requests.iter().all(may_overtake) { Self::IfFew } else { Self::All }
    }
}

impl Owner {
    /// Whether files wait for the next [`tick`](Self::tick), which should then follow at once.
    pub fn is_retiring_in_slices(&self) -> bool {
        self.is_healthy() && !self.image.writeback.retire.is_empty() && self.timers.retry_unix_us.is_none()
    }

    pub(super) fn retire_bodies(&mut self, now: Now, retiring: Retiring) {
        let waiting = self.image.writeback.retire.len();
        let count = match retiring {
            Retiring::IfFew if waiting > SLICE_FILES => 0,
            Retiring::All | Retiring::IfFew => waiting,
            Retiring::Slice => waiting.min(SLICE_FILES),
        };

        for departed in self.image.writeback.take_retiring(count) {
            self.retire_body(now, departed);
        }

        // A file that has failed is back in the queue.
        let has_failed = self.image.writeback.retire.len() > waiting - count;
        if count < waiting && !has_failed {
            self.timers.retry_unix_us = None;
        }
    }

    fn retire_body(&mut self, now: Now, departed: FileInMailbox) {
        self.timers.sweep.note_release(now);

        // A deleted mailbox's directory is retired as a whole.
        let is_listed = self.setup.format.is_listed(&departed.base);
        if is_listed && !self.mailbox_exists(departed.mailbox) {
            return self.remember_retired(now, departed);
        }

        // The message is retained and may be restored.
        if !is_listed && entry_in(&departed.base).is_some_and(|entry| self.defer_release(entry, now)) {
            return;
        }

        match self.setup.format.retire(departed.mailbox, &departed.base, now.unix_s()) {
            Err(error) if !error.is_not_found() => {
                tracing::warn!(account = %self.setup.account, %error, "cannot retire the file of a removed message; will retry");
                self.image.writeback.retire.push(departed);
            }
            Ok(()) | Err(_) => {
                self.note_body_moved(&departed.base, None);
                self.image.writeback.unsynced.insert(departed.mailbox);
                self.remember_retired(now, departed);
            }
        }
    }

    /// A stale owner can move a file back. Only a name that Roost has made shows that its message was removed.
    fn remember_retired(&mut self, now: Now, departed: FileInMailbox) {
        if self.is_shared() && entry_in(&departed.base).is_none() {
            self.image.writeback.note_retired(departed, now.unix_us);
        }
    }
}

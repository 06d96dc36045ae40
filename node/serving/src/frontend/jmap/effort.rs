//! Keeps a request that computes for long from holding up the other sessions on its async thread.

use std::future::poll_fn;
use std::pin::pin;

use tokio::task::block_in_place;

/// Handing the thread's tasks over costs little beside handling this much JSON.
const BRIEF_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Copy)]
pub(super) enum Effort {
    Brief,
    Long,
}

impl Effort {
    pub(super) fn of_json(bytes: usize) -> Self {
        if bytes > BRIEF_BYTES_MAX { Self::Long } else { Self::Brief }
    }

    /// A query of Mailboxes tests each with each condition. The methods for Emails have threads of their own.
    pub(super) fn of_call(call: &jmap::Call) -> Self {
        if call.name.starts_with("Mailbox/query") { Self::Long } else { Self::Brief }
    }

    pub(super) fn run<T>(self, work: impl FnOnce() -> T) -> T {
        match self {
            Self::Brief => work(),
            Self::Long => block_in_place(work),
        }
    }

    pub(super) async fn drive<T>(self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|context| self.run(|| work.as_mut().poll(context))).await
    }
}

//! Progress notifications for a long SEARCH, SORT or THREAD (RFC 9585), so that the client keeps waiting.
//!
//! Invariants:
//! - A command that completes within [`INTERVAL`] sends no notification.
//! - The reported progress never decreases and stays below a constant goal (RFC 9585 §4).

use std::time::{Duration, Instant};

use codec::imap::{Code, Status, Tag};

use super::Imap;

/// RFC 9585 §4 suggests 10 to 15 seconds.
const INTERVAL: Duration = Duration::from_secs(10);

/// A command's progress, scaled to the mailbox's message count even if the command covers fewer messages.
#[derive(Clone, Copy)]
pub(super) struct Progress {
    due: Instant,
    goal: u32,
    reported: u32,
    /// The progress values at the start and end of the current phase.
    part: (u32, u32),
}

impl Progress {
    /// Starts tracking at `now`. If `has_more`, a second phase follows and the first covers half of the goal.
    pub(super) fn new(now: Instant, messages: u32, has_more: bool) -> Self {
        let end = if has_more { messages / 2 } else { messages };
        Self { due: now + INTERVAL, goal: messages, reported: 0, part: (0, end) }
    }

    /// Starts the second phase, which covers the rest of the goal.
    pub(super) fn next_phase(self) -> Self {
        Self { part: (self.reported, self.goal), ..self }
    }
}

impl Imap {
    /// Sends a notification if one is due. The current phase has finished `done` out of `of` items.
    pub(super) fn send_progress(&mut self, tag: &Tag, progress: &mut Progress, done: usize, of: usize) {
        if self.now < progress.due || self.interrupted.is_some() {
            return;
        }
        let (from, to) = progress.part;
        let gone = u64::from(to - from) * done as u64 / of.max(done + 1) as u64;
        progress.reported = from + u32::try_from(gone).unwrap_or(0);
        progress.due = self.now + INTERVAL;
        let Progress { reported: done, goal, .. } = *progress;
        let text = format!("Done {}% of the mailbox", u64::from(done) * 100 / u64::from(goal.max(1)));
        self.untagged(Status::Ok, Some(&Code::InProgress { tag: tag.clone(), done, goal }), &text);
    }
}

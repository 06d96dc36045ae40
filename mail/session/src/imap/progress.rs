//! Says how far a long SEARCH, SORT or THREAD has come (RFC 9585), so that neither a person nor his program gives it up.
//!
//! Invariants
//! - A command that ends within [`EVERY`] says nothing.
//! - What is told never falls, and stays below a goal that does not change (§4).

use std::time::{Duration, Instant};

use codec::imap::{Code, Status, Tag};

use super::Imap;

/// RFC 9585 §4 suggests 10 to 15 seconds.
const EVERY: Duration = Duration::from_secs(10);

/// Counts in messages of the mailbox, whichever of them the command is about.
pub(super) struct Progress {
    due: Instant,
    goal: u32,
    told: u32,
    /// Where the present part of the command began, and where it ends.
    part: (u32, u32),
}

impl Progress {
    /// Of a command that begins `now`. `has_more`: what is done first is half of it.
    pub(super) fn new(now: Instant, messages: u32, has_more: bool) -> Self {
        let end = if has_more { messages / 2 } else { messages };
        Self { due: now + EVERY, goal: messages, told: 0, part: (0, end) }
    }

    /// The rest of the command begins.
    pub(super) fn for_the_rest(self) -> Self {
        Self { part: (self.told, self.goal), ..self }
    }
}

impl Imap {
    /// So many `of` all that the present part has to do are done, and there is more.
    pub(super) fn tell_progress(&mut self, tag: &Tag, progress: &mut Progress, done: usize, of: usize) {
        if self.now < progress.due {
            return;
        }
        let (from, to) = progress.part;
        let gone = u64::from(to - from) * done as u64 / of.max(done + 1) as u64;
        progress.told = from + u32::try_from(gone).unwrap_or(0);
        progress.due = self.now + EVERY;
        let Progress { told: done, goal, .. } = *progress;
        let text = format!("Done {}% of the mailbox", u64::from(done) * 100 / u64::from(goal.max(1)));
        self.untagged(Status::Ok, Some(&Code::InProgress { tag: tag.clone(), done, goal }), &text);
    }
}

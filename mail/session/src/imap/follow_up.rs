//! Runs the searches and fetches that a mailbox update can require: updates of search contexts (RFC 5267), and
//! the items that NOTIFY asks for with each new message (RFC 5465).
//!
//! A follow-up runs like a command, but sends no tagged response and does not advance the held view. It
//! interrupts only a session that is waiting for the client or is about to complete a command.

use codec::imap::Tag;

use super::{Imap, RunningCommand, StartResult, Step, TaggedReply};

/// What the session returns to after its follow-ups.
pub(super) enum Interrupted {
    Reply(Tag, TaggedReply),
    /// Waiting for a command, or for the end of this IDLE.
    Waiting(Option<Box<RunningCommand>>),
}

impl Imap {
    pub(super) fn has_follow_up(&self) -> bool {
        let Some(user) = &self.user else { return false };
        user.notify.as_ref().is_some_and(|notify| notify.polls_shared)
            || user.selected.as_ref().is_some_and(|selected| {
                !selected.unfetched.is_empty()
                    || selected.contexts.iter().any(|context| !context.changed.is_empty())
            })
    }

    /// Starts the next follow-up, or resumes after the last one. Returns whether it did either.
    pub(super) fn follow_up_step(&mut self) -> bool {
        if self.has_follow_up()
            && let Some(tag) = Tag::new(b"update")
        {
            let running = self.running.take();
            self.interrupted.get_or_insert_with(|| Box::new(Interrupted::Waiting(running)));
            if let Some(Ok(Step::Running(state))) = self.start_follow_up(&tag) {
                self.suspend(tag, "update", state);
            }
            return true;
        }
        match self.interrupted.take().map(|interrupted| *interrupted) {
            Some(Interrupted::Reply(tag, ending)) => self.reply(&tag, ending),
            Some(Interrupted::Waiting(running)) => self.running = running,
            None => return false,
        }
        true
    }

    /// Each of these clears the condition that it handles, even if it fails to start.
    fn start_follow_up(&mut self, tag: &Tag) -> Option<StartResult> {
        self.fetch_new_messages()
            .or_else(|| self.update_context())
            .or_else(|| self.poll_shared_selection(tag))
    }
}

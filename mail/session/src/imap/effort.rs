//! Keeps a command that computes for long from holding up the other sessions on its thread.
//!
//! Most of the work of a command is its length times the size of the account: each pattern meets each mailbox, and each
//! search key or flag each message. Where that product is large, the session's steps run through [`RunLong`].

use codec::imap::{Body, Command, Frame};

use super::Imap;

/// Runs work that may take seconds, after it has moved the thread's other tasks elsewhere.
pub type RunLong = fn(&mut dyn FnMut());

/// A command's bytes times its account's weight. In a small account, that is a command of 2 KB.
const BRIEF_COST_MAX: u64 = 200_000;
const EMPTY_ACCOUNT_WEIGHT: u64 = 100;
/// A mailbox has the weight 1.
const MESSAGES_PER_WEIGHT: u64 = 100;
/// A pattern meets each byte of a name.
const PATTERN_FACTOR: u64 = 16;
/// Brief steps add up too, if a client sends many commands at once.
const BRIEF_COMMANDS_MAX: u32 = 16;

#[derive(Default)]
pub(super) struct Effort {
    /// Of the command that is being received.
    command_bytes: u64,
    /// The commands that have begun since the session last had to wait.
    commands_in_a_row: u32,
    is_long: bool,
}

impl Imap {
    /// Takes the next frame of a command, and estimates the command's effort.
    pub(super) fn next_command_frame(&mut self) -> Option<Frame> {
        let before = self.framer.buffered().len();
        let frame = self.framer.next_frame();
        self.effort.command_bytes += before.saturating_sub(self.framer.buffered().len()) as u64;
        let frame = frame?;

        let weight = self.user.as_ref().map_or(0, |user| {
            let names = user.snapshot.mailboxes.len() + user.snapshot.subscriptions.len();
            names as u64 + user.snapshot.messages / MESSAGES_PER_WEIGHT
        });
        let has_pattern =
            matches!(frame, Frame::Command(Ok(Command { body: Body::List(_) | Body::Lsub { .. }, .. })));
        let weight = (EMPTY_ACCOUNT_WEIGHT + weight) * if has_pattern { PATTERN_FACTOR } else { 1 };
        // A search context runs again after each change.
        let goes_on =
            self.effort.is_long && self.selected().is_some_and(|selected| !selected.contexts.is_empty());

        let effort = &mut self.effort;
        effort.commands_in_a_row += 1;
        effort.is_long = goes_on
            || effort.commands_in_a_row > BRIEF_COMMANDS_MAX
            || effort.command_bytes.saturating_mul(weight) > BRIEF_COST_MAX;
        if !matches!(frame, Frame::NeedContinuation) {
            effort.command_bytes = 0;
        }
        Some(frame)
    }

    /// Runs `work` as the current command's effort demands.
    pub(super) fn exert(&mut self, work: impl FnOnce(&mut Self)) {
        if !self.effort.is_long {
            return work(self);
        }

        let run_long = self.options.run_long;
        let mut work = Some(work);
        run_long(&mut || {
            if let Some(work) = work.take() {
                work(self);
            }
        });
    }

    /// Makes all the progress that needs no further input.
    pub(super) fn pump(&mut self) {
        self.effort.commands_in_a_row = 0;
        while !self.effort.is_long {
            if self.ended || !self.step() {
                return;
            }
        }
        self.exert(|this| while !this.ended && this.step() {});
    }
}

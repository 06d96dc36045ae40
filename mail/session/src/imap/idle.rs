//! IDLE (RFC 2177) and events that the client does not cause: keepalives, timeouts, shutdown, forced
//! disconnection and loss of quorum.

use std::time::Instant;

use codec::imap::{Code, Frame, Status, Tag};

use super::updates::UpdateMode;
use super::{CloseReason, CommandState, Imap, KEEPALIVE, StartResult, Step, bad, ok};

/// An IDLE that waits for DONE.
pub(super) struct Idle {
    pub(super) keepalive_at: Instant,
}

impl Imap {
    pub(super) fn idle(&mut self) -> StartResult {
        self.encoder().continuation("idling");
        self.framer.expect_line();
        if let Some(selected) = self.selected() {
            selected.layout = None;
        }

        // Send the updates that were deferred until now.
        self.sync(UpdateMode::Any);
        Ok(Step::Running(CommandState::Idle(Idle { keepalive_at: self.now + KEEPALIVE })))
    }

    pub(super) fn is_idling(&self) -> bool {
        self.running.as_ref().is_some_and(|running| matches!(running.what, CommandState::Idle(_)))
    }

    /// Sends pending updates to an idling client. They are deferred while the client is not reading.
    pub(super) fn push_to_idle(&mut self) {
        if self.out.has_capacity(super::COMMAND_RESERVE) {
            self.sync(UpdateMode::Any);
            self.push_events();
        }
    }

    pub(super) fn idle_line(&mut self, tag: Tag, name: &'static str, idle: Idle) -> bool {
        if self.is_paused() && !self.stopping {
            self.suspend(tag, name, CommandState::Idle(idle));
            return false;
        }

        let frame = self.framer.next_frame();
        match frame {
            None if self.stopping => self.close_for_shutdown(),
            None if self.hung_up => self.end(CloseReason::ClientHungUp),
            None => {
                self.suspend(tag, name, CommandState::Idle(idle));
                self.push_to_idle();
                return self.has_follow_up();
            }
            Some(Frame::Line(Ok(line))) if line.trim_ascii().eq_ignore_ascii_case(b"DONE") => {
                self.finish(&tag, ok("Idle completed"), UpdateMode::Any);
            }
            Some(_) => self.finish(&tag, bad("Expected DONE"), UpdateMode::Any),
        }
        true
    }

    pub(super) fn close_for_shutdown(&mut self) {
        self.bye(
            Some(&Code::Unavailable),
            "Server is going down, please connect again",
            CloseReason::Stopping,
        );
    }

    /// The time of the next timeout or keepalive.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        if self.ended {
            return self.out.is_blocked().then(|| self.last_activity + self.options.timeouts.before_login);
        }
        // The client cannot time out while the session is waiting for the backend.
        if self.waiting.is_some() {
            return self.list_deadline();
        }

        let others = [self.watcher_retry_at(), self.spare_deadline()];
        let silent = others.into_iter().flatten().fold(self.timeout_at(), Instant::min);
        match self.running.as_ref().map(|running| &running.what) {
            Some(CommandState::Idle(idle)) => Some(silent.min(idle.keepalive_at)),
            Some(CommandState::StartingWatchers(until)) => Some(silent.min(*until)),
            _ => Some(silent),
        }
    }

    /// When the session times out. This is measured from the last activity, or from connecting if the client
    /// has not logged in.
    fn timeout_at(&self) -> Instant {
        let timeouts = self.options.timeouts;
        if self.user.is_some() {
            self.last_activity + timeouts.idle
        } else {
            self.started.0 + timeouts.before_login
        }
    }

    pub(super) fn expired(&mut self) {
        if self.waiting.is_some() {
            if self.list_deadline().is_some_and(|until| self.now >= until) {
                self.skip_list_host();
            }
            return;
        }

        if self.now >= self.timeout_at() {
            let why = if self.user.is_some() { "idle for too long" } else { "no login" };
            if self.is_mid_response() || self.out.is_blocked() {
                // Skip the BYE, because the client is not reading.
                self.out.discard();
                return self.end(CloseReason::TimedOut("the client stopped reading"));
            }
            return self.bye(None, "Disconnected for inactivity", CloseReason::TimedOut(why));
        }

        self.update_watchers();
        let now = self.now;
        if self.spare_deadline().is_some_and(|until| now >= until) {
            self.end_spare();
        }
        let due = match self.running.as_mut().map(|running| &mut running.what) {
            Some(CommandState::Idle(idle)) if now >= idle.keepalive_at => {
                idle.keepalive_at = now + KEEPALIVE;
                true
            }
            _ => false,
        };
        if due && self.out.has_capacity(super::COMMAND_RESERVE) {
            self.untagged(Status::Ok, None, "Still here");
        }
    }

    /// Closes the session immediately. Sends BYE unless a response is partly written.
    pub(super) fn kicked(&mut self, reason: &'static str) {
        if self.is_mid_response() {
            self.out.discard();
            return self.end(CloseReason::Kicked(reason));
        }
        self.bye(Some(&Code::Unavailable), reason, CloseReason::Kicked(reason));
    }

    /// Handles loss of quorum by putting a read-only alert ahead of all unsent output. If a response is
    /// partly sent, the alert cannot be inserted and the client is disconnected.
    pub(super) fn freeze(&mut self) {
        if self.user.is_none() {
            return;
        }
        if !self.out.can_prepend() {
            self.out.discard();
            return self.end(CloseReason::Kicked("the site became read-only mid-response"));
        }

        let mut mark = bytes::BytesMut::new();
        codec::imap::Encoder::new(&mut mark, self.options.names).untagged(
            Status::Ok,
            Some(&Code::Alert),
            super::FROZEN,
        );
        self.out.prepend(mark);
    }

    /// Whether a FETCH response or a relayed response is partly written.
    pub(super) fn is_mid_response(&self) -> bool {
        match self.running.as_ref().map(|running| &running.what) {
            Some(CommandState::Fetch(fetch)) => fetch.is_mid_response(),
            Some(CommandState::Forwarded(forwarded)) => forwarded.is_mid_response(),
            _ => false,
        }
    }
}

//! IDLE (RFC 2177) and events that the client does not cause: keepalives, timeouts, shutdown, forced
//! disconnection and loss of quorum.

use std::time::Instant;

use codec::imap::{Code, Frame, Status, Tag};

use super::sync::Moment;
use super::{Begun, Closing, Imap, KEEPALIVE, What, bad, ok};

/// An IDLE that waits for DONE.
pub(super) struct Idle {
    pub(super) keepalive_at: Instant,
}

impl Imap {
    pub(super) fn idle(&mut self) -> Begun {
        self.encoder().continuation("idling");
        self.framer.expect_line();
        // Send the updates that were deferred until now.
        self.sync(Moment::Any);
        Ok(What::Idle(Idle { keepalive_at: self.now + KEEPALIVE }))
    }

    pub(super) fn is_idling(&self) -> bool {
        self.running.as_ref().is_some_and(|running| matches!(running.what, What::Idle(_)))
    }

    /// Sends pending updates to an idling client. They are deferred while the client is not reading.
    pub(super) fn push_to_idle(&mut self) {
        if self.out.has_room(super::COMMAND_ROOM) {
            self.sync(Moment::Any);
        }
    }

    pub(super) fn idle_line(&mut self, tag: Tag, name: &'static str, idle: Idle) -> bool {
        if self.is_held_back() && !self.stopping {
            self.keep(tag, name, What::Idle(idle));
            return false;
        }
        let frame = self.framer.next_frame();
        match frame {
            None if self.stopping => self.say_stopping(),
            None if self.hung_up => self.end(Closing::ClientHungUp),
            None => {
                self.keep(tag, name, What::Idle(idle));
                self.push_to_idle();
                return false;
            }
            Some(Frame::Line(Ok(line))) if line.trim_ascii().eq_ignore_ascii_case(b"DONE") => {
                self.finish(&tag, ok("Idle completed"), Moment::Any);
            }
            Some(_) => self.finish(&tag, bad("Expected DONE"), Moment::Any),
        }
        true
    }

    pub(super) fn say_stopping(&mut self) {
        self.bye(Some(&Code::Unavailable), "Server is going down, please connect again", Closing::Stopping);
    }

    /// The time of the next timeout or keepalive.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        if self.ended {
            return self.out.is_blocked().then(|| self.heard + self.options.timeouts.before_login);
        }
        // The client cannot time out while the session is waiting for the backend.
        if self.waiting.is_some() {
            return self.lists_until();
        }
        let silent = self.silent_until();
        match self.running.as_ref().map(|running| &running.what) {
            Some(What::Idle(idle)) => Some(silent.min(idle.keepalive_at)),
            _ => Some(silent),
        }
    }

    /// When the session times out. This is measured from the last activity, or from connecting if the client
    /// has not logged in.
    fn silent_until(&self) -> Instant {
        let timeouts = self.options.timeouts;
        if self.user.is_some() { self.heard + timeouts.idle } else { self.started.0 + timeouts.before_login }
    }

    pub(super) fn expired(&mut self) {
        if self.waiting.is_some() {
            if self.lists_until().is_some_and(|until| self.now >= until) {
                self.end_list();
            }
            return;
        }
        if self.now >= self.silent_until() {
            let why = if self.user.is_some() { "idle for too long" } else { "no login" };
            if self.is_amid_line() || self.out.is_blocked() {
                // Skip the BYE, because the client is not reading.
                self.out.discard();
                return self.end(Closing::TimedOut("the client stopped reading"));
            }
            return self.bye(None, "Disconnected for inactivity", Closing::TimedOut(why));
        }
        let now = self.now;
        let due = match self.running.as_mut().map(|running| &mut running.what) {
            Some(What::Idle(idle)) if now >= idle.keepalive_at => {
                idle.keepalive_at = now + KEEPALIVE;
                true
            }
            _ => false,
        };
        if due && self.out.has_room(super::COMMAND_ROOM) {
            self.untagged(Status::Ok, None, "Still here");
        }
    }

    /// Closes the session immediately. Sends BYE unless a response is partly written.
    pub(super) fn kicked(&mut self, reason: &'static str) {
        if self.is_amid_line() {
            self.out.discard();
            return self.end(Closing::Kicked(reason));
        }
        self.bye(Some(&Code::Unavailable), reason, Closing::Kicked(reason));
    }

    /// Handles loss of quorum by putting a read-only alert ahead of all unsent output. If a response is
    /// partly sent, the alert cannot be inserted and the client is disconnected.
    pub(super) fn freeze(&mut self) {
        if self.user.is_none() {
            return;
        }
        if !self.out.may_begin() {
            self.out.discard();
            return self.end(Closing::Kicked("the site became read-only mid-response"));
        }
        let mut mark = bytes::BytesMut::new();
        codec::imap::Encoder::new(&mut mark, self.options.names).untagged(
            Status::Ok,
            Some(&Code::Alert),
            super::FROZEN,
        );
        self.out.begin_with(mark);
    }

    /// Whether a FETCH response or a relayed response is partly written.
    pub(super) fn is_amid_line(&self) -> bool {
        match self.running.as_ref().map(|running| &running.what) {
            Some(What::Fetch(fetch)) => fetch.is_amid_line(),
            Some(What::Errand(errand)) => errand.is_amid_response(),
            _ => false,
        }
    }
}

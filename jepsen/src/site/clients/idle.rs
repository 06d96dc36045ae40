//! Clients that stay in IDLE, as mail programs do. They leave it only to fetch newly announced messages.

use std::collections::BTreeMap;
use std::time::Duration;

use testkit::client::imap::Imap;
use testkit::client::imap_value::{Kind, Untagged};
use testkit::client::{Failure, Result};
use testkit::wait;

use super::{SiteClients, Worker};
use crate::history::{IdleSessionEvent, Op, Outcome};
use crate::workload::kill::message::token_of;

/// A node that does not respond within this time is considered unreachable.
const TIMEOUT: Duration = Duration::from_secs(40);
/// Interval between checks for the end of the run.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl SiteClients {
    /// Waits until every IDLE session has been notified of a new message since its account's time in
    /// `since_us`.
    pub(in crate::site) fn wait_notified(&self, since_us: &BTreeMap<usize, u64>, timeout: Duration) {
        let has_heard = |(account, heard_us): &(usize, u64)| {
            since_us.get(account).is_none_or(|since_us| heard_us >= since_us)
        };
        // A timeout is not an error here. The checker reports missed notifications.
        let _all = wait::until(timeout, || self.ears.lock().values().all(has_heard).then_some(()));
    }
}

/// An IDLE session's view of its mailbox.
struct IdleView {
    session: u64,
    account: usize,
    exists: u32,
    /// Messages up to this sequence number have been fetched or predate the session.
    named: u32,
}

impl Worker<'_> {
    pub(super) fn run_idle_session(&mut self) -> Result<()> {
        let (node, account) = (self.pick_node(), self.pick_account());
        let mut imap = node.imap(account, TIMEOUT)?;
        imap.wire().keep_alive()?;
        let started = self.arena.recorder.now_us();
        let selected = imap.select("INBOX")?;
        let (session, exists, uidnext) = (self.arena.next_session(), selected.exists, selected.uidnext);
        let mut idle_view = IdleView { session, account, exists, named: exists };
        self.record_idle_event(&idle_view, started, IdleSessionEvent::Begins { exists, uidnext });
        self.arena.ears.lock().insert(session, (account, started));
        let stayed = self.idle_loop(&mut imap, &mut idle_view);
        self.arena.ears.lock().remove(&session);
        let event = match &stayed {
            // A temporary refusal is allowed. The client then ends the session itself.
            Ok(()) | Err(Failure::Refused(_)) => IdleSessionEvent::Left,
            Err(failure @ (Failure::Lost(_) | Failure::Broken(_))) => {
                IdleSessionEvent::Ended(failure.to_string())
            }
        };
        self.record_idle_event(&idle_view, self.arena.recorder.now_us(), event);
        stayed?;
        imap.logout()
    }

    fn record_idle_event(&self, idle_view: &IdleView, started: u64, event: IdleSessionEvent) {
        self.record(idle_view.account, started, Outcome::Ok, Op::Idle { session: idle_view.session, event });
    }

    fn idle_loop(&mut self, imap: &mut Imap, idle_view: &mut IdleView) -> Result<()> {
        loop {
            let tag = imap.idle()?;
            // Wait a random number of polls after a notification, so that some fetches cover several
            // messages.
            let mut gathers = None;
            while self.arena.is_running() && gathers != Some(0) {
                if let Some(update) = imap.idle_next_within(POLL_INTERVAL)? {
                    self.handle_untagged(idle_view, update)?;
                } else if let Some(left) = &mut gathers {
                    *left -= 1;
                }
                if idle_view.exists > idle_view.named && gathers.is_none() {
                    gathers = Some(self.rng.between(1, 20));
                }
            }
            let over = !self.arena.is_running();
            for update in imap.idle_end(&tag)?.untagged {
                self.handle_untagged(idle_view, update)?;
            }
            while idle_view.exists > idle_view.named {
                let items = "(UID BODY.PEEK[HEADER.FIELDS (X-Token)])";
                let reply =
                    imap.command(&format!("FETCH {}:{} {items}", idle_view.named + 1, idle_view.exists))?;
                let asked_to = idle_view.exists;
                for update in reply.untagged {
                    self.handle_untagged(idle_view, update)?;
                }
                idle_view.named = asked_to.min(idle_view.exists);
            }
            if over {
                return Ok(());
            }
        }
    }

    fn handle_untagged(&self, idle_view: &mut IdleView, update: Untagged) -> Result<()> {
        let at = self.arena.recorder.now_us();
        let event = match update {
            Untagged::Exists(exists) => {
                if exists > idle_view.exists {
                    self.arena.ears.lock().insert(idle_view.session, (idle_view.account, at));
                }
                idle_view.exists = exists;
                IdleSessionEvent::Exists(exists)
            }
            Untagged::Expunge(number) => {
                idle_view.exists = idle_view.exists.saturating_sub(1);
                idle_view.named -= u32::from(number <= idle_view.named);
                IdleSessionEvent::Expunge(number)
            }
            Untagged::Fetch(one) => match (one.uid(), one.body().and_then(token_of)) {
                (Some(uid), Some(token)) => IdleSessionEvent::Named { number: one.number, uid, token },
                (Some(_) | None, _) => IdleSessionEvent::Flags(one.number),
            },
            Untagged::Status(status) if status.kind == Kind::Bye => return Err(Failure::Lost(status.text)),
            Untagged::Status(_) | Untagged::Recent(_) | Untagged::Other(_) => return Ok(()),
        };
        self.record_idle_event(idle_view, at, event);
        Ok(())
    }
}

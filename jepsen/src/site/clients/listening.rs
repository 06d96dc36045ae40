//! Clients that stay in IDLE, as mail programs do. They leave it only to fetch newly announced messages.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Arena, Worker, locked};
use crate::client::imap::Imap;
use crate::client::imap_value::{Kind, Untagged};
use crate::client::{Failure, Result};
use crate::history::{Idling, Op, Outcome};
use crate::wait;
use crate::workload::kill::message::token_of;

/// A node that does not respond within this time is considered unreachable.
const PATIENCE: Duration = Duration::from_secs(40);
/// Interval between checks for the end of the run.
const LOOK: Duration = Duration::from_millis(200);

impl Arena {
    /// Waits until every IDLE session has been notified of a new message since its account's time in
    /// `since_us`.
    pub(in crate::site) fn wait_heard(&self, since_us: &BTreeMap<usize, u64>, patience: Duration) {
        let has_heard = |(account, heard_us): &(usize, u64)| {
            since_us.get(account).is_none_or(|since_us| heard_us >= since_us)
        };
        // A timeout is not an error here. The checker reports missed notifications.
        let _all = wait::until(patience, || locked(&self.ears).values().all(has_heard).then_some(()));
    }
}

/// An IDLE session's view of its mailbox.
struct Ear {
    session: u64,
    account: usize,
    exists: u32,
    /// Messages up to this sequence number have been fetched or predate the session.
    named: u32,
}

impl Worker<'_> {
    pub(super) fn listen(&mut self) -> Result<()> {
        let (node, account) = (self.node(), self.account());
        let mut imap = node.imap(account, PATIENCE)?;
        imap.wire().keep_alive()?;
        let begun = self.arena.recorder.now_us();
        let selected = imap.select("INBOX")?;
        let (session, exists, uidnext) = (self.arena.session(), selected.exists, selected.uidnext);
        let mut ear = Ear { session, account, exists, named: exists };
        self.heard(&ear, begun, Idling::Begins { exists, uidnext });
        locked(&self.arena.ears).insert(session, (account, begun));
        let stayed = self.stay(&mut imap, &mut ear);
        locked(&self.arena.ears).remove(&session);
        let event = match &stayed {
            // A temporary refusal is allowed. The client then ends the session itself.
            Ok(()) | Err(Failure::Refused(_)) => Idling::Left,
            Err(failure @ (Failure::Lost(_) | Failure::Broken(_))) => Idling::Ended(failure.to_string()),
        };
        self.heard(&ear, self.arena.recorder.now_us(), event);
        stayed?;
        imap.logout()
    }

    fn heard(&self, ear: &Ear, begun: u64, event: Idling) {
        self.told(ear.account, begun, Outcome::Ok, Op::Idle { session: ear.session, event });
    }

    fn stay(&mut self, imap: &mut Imap, ear: &mut Ear) -> Result<()> {
        loop {
            let tag = imap.idle()?;
            // Wait a random number of polls after a notification, so that some fetches cover several
            // messages.
            let mut gathers = None;
            while self.arena.working() && gathers != Some(0) {
                if let Some(news) = imap.idle_hear_within(LOOK)? {
                    self.news(ear, news)?;
                } else if let Some(left) = &mut gathers {
                    *left -= 1;
                }
                if ear.exists > ear.named && gathers.is_none() {
                    gathers = Some(self.dice.between(1, 20));
                }
            }
            let over = !self.arena.working();
            for news in imap.idle_end(&tag)?.untagged {
                self.news(ear, news)?;
            }
            while ear.exists > ear.named {
                let items = "(UID BODY.PEEK[HEADER.FIELDS (X-Token)])";
                let reply = imap.command(&format!("FETCH {}:{} {items}", ear.named + 1, ear.exists))?;
                let asked_to = ear.exists;
                for news in reply.untagged {
                    self.news(ear, news)?;
                }
                ear.named = asked_to.min(ear.exists);
            }
            if over {
                return Ok(());
            }
        }
    }

    fn news(&self, ear: &mut Ear, news: Untagged) -> Result<()> {
        let at = self.arena.recorder.now_us();
        let event = match news {
            Untagged::Exists(exists) => {
                if exists > ear.exists {
                    locked(&self.arena.ears).insert(ear.session, (ear.account, at));
                }
                ear.exists = exists;
                Idling::Exists(exists)
            }
            Untagged::Expunge(number) => {
                ear.exists = ear.exists.saturating_sub(1);
                ear.named -= u32::from(number <= ear.named);
                Idling::Expunge(number)
            }
            Untagged::Fetch(one) => match (one.uid(), one.body().and_then(token_of)) {
                (Some(uid), Some(token)) => Idling::Named { number: one.number, uid, token },
                (Some(_) | None, _) => Idling::Flags(one.number),
            },
            Untagged::Status(status) if status.kind == Kind::Bye => return Err(Failure::Lost(status.text)),
            Untagged::Status(_) | Untagged::Recent(_) | Untagged::Other(_) => return Ok(()),
        };
        self.heard(ear, at, event);
        Ok(())
    }
}

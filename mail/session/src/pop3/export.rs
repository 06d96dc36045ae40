//! Exports a POP3 session in the TRANSACTION state and resumes it on another node (L-CN3).
//!
//! The export holds the maildrop as of login, the deletion marks and any unprocessed input. The new node
//! reacquires the maildrop lock. That guarantees exclusive access only if the account had no other owner in
//! between.

use std::time::{Duration, Instant};

use model::MailboxName;

use super::maildrop::Maildrop;
use super::{Options, Pop3, State};
use crate::export::mailbox;
use crate::export::{Protocol, ResumeError, SessionExport, UNREAD_BYTES_MAX, Writer};
use crate::{Connection, LoggedIn};

const HUNG_UP: u8 = 1;
const MAILDROP: u8 = 2;
/// If set, the user name is followed by the epoch in which the session held the lock.
const LOCKED: u8 = 4;

impl Pop3 {
    /// Whether the session is logged in and waiting only for the next command.
    pub(super) fn is_at_boundary(&self) -> bool {
        let said = self.out.is_empty();
        let between = matches!(self.state, State::Commands) && !self.lines.is_discarding();
        between && said && self.user.is_some() && !self.closed
    }

    /// Serializes the session if it is at a command boundary.
    pub(super) fn encode_export(&self, now: Instant) -> Option<SessionExport> {
        if !self.is_at_boundary() {
            return None;
        }
        let user = self.user.as_ref()?;

        let mut out = Writer::begin(Protocol::Pop3);
        let view = self.maildrop.view();
        let locked =
            if self.options.lock { self.latest.as_ref().map(|snapshot| snapshot.epoch) } else { None };
        out.byte(
            if self.hung_up { HUNG_UP } else { 0 }
                | view.map_or(0, |_| MAILDROP)
                | locked.map_or(0, |_| LOCKED),
        );

        out.text(user);
        if let Some(epoch) = locked {
            out.number(epoch.get());
        }
        out.number(self.errors);
        let silent = now.saturating_duration_since(self.last_activity).as_millis();
        out.number(u64::try_from(silent).unwrap_or(u64::MAX));

        if let Some(view) = view {
            let latest = self.latest.as_ref().and_then(|snapshot| snapshot.by_id(view.id));
            // The session cannot be resumed if its INBOX no longer exists.
            let latest = latest.and_then(|(_, entry)| entry.view.as_deref())?;
            mailbox::write(&mut out, view, Some(latest));
            mailbox::write_runs(&mut out, &self.maildrop.deleted_runs());
        }

        out.bytes(self.lines.unread());
        out.finish()
    }

    /// Resumes a session that another node exported. The caller must already hold the maildrop lock.
    pub fn resumed(
        now: Instant,
        connection: Connection,
        options: Options,
        logged_in: LoggedIn,
        export: &SessionExport,
    ) -> Result<Self, ResumeError> {
        let mut from = export.reader(Protocol::Pop3)?;
        let mut session = Self::without_greeting(now, connection, options);

        let flags = from.byte()?;
        if flags & !(HUNG_UP | MAILDROP | LOCKED) != 0 {
            return Err(ResumeError::Corrupt("unknown session flags"));
        }
        if from.text()? != logged_in.user {
            return Err(ResumeError::Corrupt("wrong user"));
        }
        if flags & LOCKED != 0 && logged_in.snapshot.epoch.get() > from.number()?.saturating_add(1) {
            return Err(ResumeError::Changed("the maildrop had another owner during the move"));
        }

        session.user = Some(logged_in.user);
        session.errors = from.number_32()?;
        let silent = Duration::from_millis(from.number()?);
        session.last_activity = now.checked_sub(silent).unwrap_or(now);

        if flags & MAILDROP != 0 {
            let inbox =
                logged_in.snapshot.by_name(&MailboxName::inbox()).and_then(|entry| entry.view.clone());
            let known = inbox.as_ref().map(|view| view.id);
            let picture = mailbox::read(&mut from, |id| inbox.filter(|view| view.id == id))?;
            if Some(picture.view.id) != known || picture.unknown > 0 {
                return Err(ResumeError::Changed("the maildrop has changed"));
            }

            let mut maildrop = Maildrop::new(Some(picture.view), &logged_in.snapshot.metadata);
            for (first, last) in mailbox::read_runs(&mut from)? {
                for number in first..=last {
                    maildrop.delete(number).map_err(|_| ResumeError::Corrupt("invalid message number"))?;
                }
            }
            session.maildrop = maildrop;
        }

        session.lines.feed(from.bytes(UNREAD_BYTES_MAX)?);
        session.hung_up = flags & HUNG_UP != 0;
        from.finish()?;
        Ok(session)
    }
}

//! Exports a ManageSieve session and resumes it on another node (L-CN3). The export holds the user, the bad
//! command count, the inactivity time and any unprocessed input.

use std::time::{Duration, Instant};

use account::api::scripts::SCRIPT_BYTES_MAX;
use codec::managesieve::Limits;

use super::{ManageSieve, Options, State, User};
use crate::export::{Protocol, ResumeError, SessionExport, UNREAD_BYTES_MAX, Writer};
use crate::{Connection, LoggedIn};

impl ManageSieve {
    /// Whether the session is logged in and waiting only for the next command.
    pub(super) fn is_at_boundary(&self) -> bool {
        let said = self.out.is_empty();
        let between = matches!(self.state, State::Commands) && self.framer.is_between_commands();
        between && said && self.user.is_some() && !self.closed
    }

    /// Serializes the session if it is at a command boundary.
    pub(super) fn encode_export(&self, now: Instant) -> Option<SessionExport> {
        if !self.is_at_boundary() {
            return None;
        }
        let user = self.user.as_ref()?;

        let mut out = Writer::begin(Protocol::ManageSieve);
        out.byte(u8::from(self.hung_up));
        out.text(&user.name);
        out.number(self.errors);
        let silent = now.saturating_duration_since(self.last_activity).as_millis();
        out.number(u64::try_from(silent).unwrap_or(u64::MAX));
        out.bytes(self.framer.buffered());
        out.finish()
    }

    /// Resumes a session that another node exported.
    pub fn resumed(
        now: Instant,
        connection: Connection,
        options: Options,
        logged_in: LoggedIn,
        export: &SessionExport,
    ) -> Result<Self, ResumeError> {
        let mut from = export.reader(Protocol::ManageSieve)?;
        let mut session = Self::without_greeting(now, connection, options);
        session.hung_up = from.byte()? != 0;
        if from.text()? != logged_in.user {
            return Err(ResumeError::Corrupt("wrong user"));
        }

        session.user = Some(User { name: logged_in.user, snapshot: logged_in.snapshot });
        session.errors = from.number_32()?;
        let silent = Duration::from_millis(from.number()?);
        session.last_activity = now.checked_sub(silent).unwrap_or(now);

        session.framer.set_limits(Limits::after_login(SCRIPT_BYTES_MAX));
        session.framer.push(from.bytes(UNREAD_BYTES_MAX)?);
        from.finish()?;
        Ok(session)
    }
}

//! Exports an IMAP session at a command boundary and resumes it transparently on another node (L-CN3).
//!
//! The export holds the user, the enabled extensions, the client's view of the selected mailbox, the tag of a
//! running IDLE, the inactivity time and any unprocessed input. A session that is running any other command
//! is not at a boundary and cannot be exported.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use codec::imap::Tag;
use model::{MailboxName, ModSeq, Uid};

use super::idle::Idle;
use super::selected::{Recent, Selected};
use super::{CommandState, Imap, Options, User, login};
use crate::export::mailbox;
use crate::export::{Protocol, Reader, ResumeError, SessionExport, UNREAD_BYTES_MAX, Writer};
use crate::{Connection, LoggedIn};

/// The name that `dispatch` gives to IDLE.
const IDLE_NAME: &str = "idle";

const CONDSTORE: u8 = 1;
const QRESYNC: u8 = 2;
const IDLING: u8 = 4;
const SELECTED: u8 = 8;
const READ_ONLY: u8 = 16;
const HUNG_UP: u8 = 32;
/// The export ends with the data of `export_extensions`. Release 0.1 refuses such an export.
const EXTENSIONS: u8 = 64;
const VIRTUAL: u8 = 128;

impl SessionExport {
    /// Whether the virtual mailboxes must be loaded before the session is resumed.
    pub fn needs_virtual_mailboxes(&self) -> bool {
        self.reader(Protocol::Imap).and_then(|mut from| from.byte()).is_ok_and(|flags| flags & VIRTUAL != 0)
    }
}

impl Imap {
    /// Whether the session is logged in and waiting only for the next command or for the end of IDLE.
    pub(super) fn is_at_boundary(&self) -> bool {
        let between = match self.running.as_ref().map(|running| &running.what) {
            None => self.framer.is_between_commands(),
            Some(CommandState::Idle(_)) => self.framer.expects_line(),
            Some(_) => false,
        };
        between
            && self.interrupted.is_none()
            && self.user.is_some()
            && !self.ended
            && self.waiting.is_none()
            && self.out.is_empty()
    }

    /// Serializes the session if it is at a command boundary.
    pub(super) fn encode_export(&self, now: Instant) -> Option<SessionExport> {
        if !self.is_at_boundary() || self.visitor.is_some() {
            return None;
        }
        let user = self.user.as_ref()?;
        // A session that has a shared mailbox selected cannot be moved.
        if user.shared_selection.is_some() {
            return None;
        }

        let running = self.running.as_deref();
        let idle = running.and_then(|running| {
            if let CommandState::Idle(idle) = &running.what { Some((&running.tag, idle)) } else { None }
        });

        let mut out = Writer::begin(Protocol::Imap);
        let selected = user.selected.as_deref();
        let flag = |on: bool, flag: u8| if on { flag } else { 0 };
        out.byte(
            flag(user.condstore, CONDSTORE)
                | flag(user.qresync, QRESYNC)
                | flag(idle.is_some(), IDLING)
                | flag(selected.is_some(), SELECTED)
                | flag(selected.is_some_and(|selected| selected.read_only), READ_ONLY)
                | flag(self.hung_up, HUNG_UP)
                | flag(user.uses_extensions(), EXTENSIONS)
                | flag(
                    user.notify.is_some()
                        || selected.is_some_and(|selected| {
                            selected.held.kind != account::snapshot::MailboxKind::Stored
                        }),
                    VIRTUAL,
                ),
        );

        out.text(&user.name);
        out.number(self.bad_commands);
        out.number(millis(now.saturating_duration_since(self.last_activity)));
        if let Some((tag, idle)) = idle {
            out.text(tag.as_str());
            out.number(millis(idle.keepalive_at.saturating_duration_since(now)));
        }

        if let Some(selected) = selected {
            out.text(selected.name.as_str());
            let latest = selected.find(&user.snapshot).map(|(_, view)| &**view);
            mailbox::write(&mut out, &selected.held, latest);
            selected.write(&mut out);
        }

        out.bytes(self.framer.buffered());
        if user.uses_extensions() {
            user.write_extensions(&mut out)?;
        }
        out.finish()
    }

    /// Resumes a session that another node exported.
    pub fn resumed(
        connection: Connection,
        options: Options,
        now: Instant,
        now_unix_s: i64,
        logged_in: LoggedIn,
        export: &SessionExport,
    ) -> Result<Self, ResumeError> {
        let mut from = export.reader(Protocol::Imap)?;
        let mut imap = Self::without_greeting(connection, options, now, now_unix_s);
        imap.framer.set_limits(login::limits(&imap.options));
        let flags = from.byte()?;

        let has = |flag: u8| flags & flag != 0;
        let LoggedIn { user: name, snapshot, final_data: _ } = logged_in;
        if from.text()? != name {
            return Err(ResumeError::Corrupt("wrong user"));
        }
        imap.bad_commands = from.number_32()?;
        imap.last_activity = millis_before(now, from.number()?);
        if has(IDLING) {
            let tag = Tag::new(from.text()?.as_bytes()).ok_or(ResumeError::Corrupt("invalid tag"))?;
            let keepalive_at = now + Duration::from_millis(from.number()?).min(super::KEEPALIVE);
            imap.framer.expect_line();
            imap.tally.begin(IDLE_NAME);
            imap.suspend(tag, IDLE_NAME, CommandState::Idle(Idle { keepalive_at }));
        }
        let mut user = User::new(name, snapshot);
        user.condstore = has(CONDSTORE);
        user.qresync = has(QRESYNC);
        if has(SELECTED) {
            let selected = Selected::read(&mut from, &user, has(READ_ONLY), has(IDLING))?;
            user.selected = Some(Box::new(selected));
        }

        imap.framer.push(from.bytes(UNREAD_BYTES_MAX)?);
        imap.hung_up = has(HUNG_UP);
        if has(EXTENSIONS) {
            user.read_extensions(&mut from)?;
        }
        let modes = user.modes;
        imap.user = Some(Box::new(user));
        imap.set_modes(modes);
        from.finish()?;
        Ok(imap)
    }
}

impl Selected {
    /// Writes the selection state that is not part of the mailbox export.
    fn write(&self, out: &mut Writer) {
        let runs: Vec<(u32, u32)> =
            self.recent.runs().map(|(first, last)| (first.get(), last.get())).collect();
        mailbox::write_runs(out, &runs);

        // The held view already covers flags reported up to its highest mod-sequence.
        let told: Vec<(Uid, ModSeq)> = self.reported_since(self.held.highest_modseq).collect();
        out.count(told.len());
        for (uid, modseq) in told {
            out.number(uid.get());
            out.number(modseq.0);
        }

        out.count(self.keywords().count());
        for keyword in self.keywords() {
            out.text(keyword.as_str());
        }
    }

    fn read(from: &mut Reader<'_>, user: &User, read_only: bool, idling: bool) -> Result<Self, ResumeError> {
        let name = MailboxName::new(from.text()?);
        let name = name.map_err(|_| ResumeError::Corrupt("invalid mailbox name"))?;
        let find = |id| user.snapshot.by_id(id).and_then(|(_, entry)| entry.view.clone());
        let picture = mailbox::read(from, find)?;
        // Only the flags of these expunged messages are known. An idling client learns of the expunges
        // immediately, but any other client could still fetch the messages.
        if picture.unknown > 0 && !idling {
            return Err(ResumeError::Changed("messages were expunged during the move"));
        }

        let recent = Recent::from_runs(mailbox::read_runs(from)?);
        let recent = recent.ok_or(ResumeError::Corrupt("too many ranges of recent messages"))?;
        let told = from.list(|from| Ok((mailbox::read_uid(from)?, ModSeq(from.number()?))))?;
        let keywords = from.list(mailbox::read_keyword)?;

        if !read_only {
            // This session already claimed the `\Recent` messages on the previous node.
            picture.view.claim_recent();
        }
        let told: BTreeMap<Uid, ModSeq> = told.into_iter().collect();
        Ok(Self::restored(
            name,
            Arc::clone(&picture.view),
            read_only,
            recent,
            told,
            keywords.into_iter().collect(),
        ))
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// The instant `millis` before `now`, or `now` if that cannot be represented.
pub(crate) fn millis_before(now: Instant, millis: u64) -> Instant {
    now.checked_sub(Duration::from_millis(millis)).unwrap_or(now)
}

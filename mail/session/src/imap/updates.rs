//! Sends untagged updates for changes in the selected mailbox.
//!
//! "The server MUST send mailbox size updates [...] automatically if a mailbox size change is observed during
//! the processing of a command" (RFC 3501 §7, §5.2). "An EXPUNGE response MUST NOT be sent when no command is
//! in progress, nor while responding to a FETCH, STORE, or SEARCH command" (§7.4.1).
//!
//! Invariants:
//! - After a sync, the held view is the latest view. EXPUNGE or VANISHED is sent first, then EXISTS, RECENT
//!   and FETCH.
//! - If pending expunges may not be sent yet, all updates are deferred. This keeps sequence numbers and
//!   mod-sequences consistent with each other (RFC 7162 §3.2.4).

use std::fmt::Write;
use std::sync::Arc;

use account::snapshot::Changes;
use account::{MailboxView, MessageFlags, Snapshot};
use bytes::BytesMut;
use codec::imap::notify::Event;
use codec::imap::{Code, Encoder, FetchWriter, Status};
use model::rights::Right;
use model::{Flag, Keyword, Uid};

use super::selected::Selected;
use super::{CloseReason, Imap, Modes};

/// Maximum UID ranges in one VANISHED response.
const VANISHED_RUNS_MAX: usize = 500;

/// The commands that announce new mail despite the `delay-newmail` workaround.
const ANNOUNCING_COMMANDS: [&str; 6] = ["NOOP", "CHECK", "idle", "APPEND", "COPY", "UID COPY"];

/// The updates that the protocol allows at this point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UpdateMode {
    /// No updates.
    Nothing,
    /// All updates except expunges: during FETCH, STORE and SEARCH by sequence number.
    NoExpunge,
    /// All updates, with UIDs in FETCH responses: during a UID command.
    ByUid,
    Any,
}

impl UpdateMode {
    /// "UID FETCH, UID STORE, and UID SEARCH are different commands from FETCH, STORE, and SEARCH" (RFC 3501 §7.4.1).
    pub(super) fn of_message_command(uid: bool) -> Self {
        if uid { Self::ByUid } else { Self::NoExpunge }
    }
}

impl Imap {
    /// Sends the pending updates for the selected mailbox, if `moment` allows them.
    pub(super) fn sync(&mut self, moment: UpdateMode) {
        let Some(latest) = self.latest() else { return };
        let Some(user) = &mut self.user else { return };
        let Some(selected) = user.selected.as_deref_mut() else { return };
        if moment == UpdateMode::Nothing || Arc::ptr_eq(&latest, &selected.held) {
            return;
        }

        let mut changes = latest.changes_since(&selected.held);
        if moment == UpdateMode::NoExpunge && !changes.expunged.is_empty() {
            return;
        }
        let delays = self.options.workarounds.delays_new_mail
            && user.notify.is_none()
            && !ANNOUNCING_COMMANDS.contains(&self.tally.command);
        if delays && changes.expunged.is_empty() && !changes.added.is_empty() {
            return;
        }

        let mut encoder = Encoder::new(self.out.text(), self.options.names);
        for context in &mut selected.contexts {
            context.apply(&changes, &selected.held, &mut encoder);
        }
        if let Some(group) = user.notify.as_ref().and_then(|notify| notify.selected_group()) {
            if !group.fetch.is_empty() {
                selected.unfetched.extend(&changes.added);
            }
            if !group.events.contains(&Event::FlagChange) {
                changes.changed.clear();
            }
        }

        let form = FetchForm {
            flags: true,
            uid: moment == UpdateMode::ByUid
                || user.qresync
                || user.modes.has(Modes::REV2)
                || user.notify.is_some(),
            modseq: user.condstore,
        };
        let vanished = user.qresync || user.modes.has(Modes::UID_ONLY);
        self.send_updates(&latest, changes, form, vanished);
    }

    fn send_updates(&mut self, latest: &Arc<MailboxView>, changes: Changes, form: FetchForm, vanished: bool) {
        let Changes { expunged, added, changed } = changes;
        let has_new_recent = !added.is_empty() && !self.has_mode(Modes::REV2);
        let Some(selected) = self.user.as_mut().and_then(|user| user.selected.as_deref_mut()) else { return };

        let recent_before = selected.recent.count(&selected.held);
        if has_new_recent {
            selected.recent.claim(latest, selected.read_only, selected.held.uid_next.get() - 1);
        }
        let recent = selected.recent.count(latest);

        let mut new_keyword = false;
        for marks in added.iter().chain(&changed).filter_map(|uid| latest.flags_of(*uid)) {
            new_keyword |= selected.learn_keywords(marks.keywords());
        }
        let told = |uid: &Uid| {
            latest.flags_of(*uid).is_none_or(|message| selected.was_reported(*uid, message.modseq))
        };
        let changed: Vec<Uid> = changed.into_iter().filter(|uid| !told(uid)).collect();

        let held = Arc::clone(&selected.held);
        selected.hold(Arc::clone(latest));

        if !expunged.is_empty() {
            self.send_expunged(held, expunged, vanished);
        }
        if !added.is_empty() {
            self.encoder().exists(latest.len());
        }
        if has_new_recent || recent != recent_before {
            self.encoder().recent(recent);
        }
        if new_keyword {
            self.send_flags();
        }
        self.send_changed(latest, latest, changed, form);
    }

    fn send_expunged(&mut self, held: Arc<MailboxView>, expunged: Vec<Uid>, vanished: bool) {
        if vanished {
            return self.send_vanished(expunged.iter().map(|uid| (uid.get(), uid.get())).collect(), false);
        }
        // Each EXPUNGE decrements all higher sequence numbers.
        let mut before = 0;
        let names = self.options.names;
        self.out.lines(expunged, move |out, uid| {
            if let Ok(rank) = held.rank_of(uid) {
                Encoder::new(out, names).expunge(rank + 1 - before);
                before += 1;
            }
        });
    }

    /// Sends VANISHED for ascending UID ranges (RFC 7162 §3.2.10).
    pub(super) fn send_vanished(&mut self, runs: Vec<(u32, u32)>, earlier: bool) {
        let mut joined: Vec<(u32, u32)> = Vec::new();
        for (first, last) in runs {
            match joined.last_mut() {
                Some(before) if before.1.checked_add(1) == Some(first) => before.1 = last,
                Some(_) | None => joined.push((first, last)),
            }
        }

        let mut joined = joined.into_iter();
        self.out.lazy(Box::new(move |out| {
            for (index, (first, last)) in joined.by_ref().take(VANISHED_RUNS_MAX).enumerate() {
                let before = match (index, earlier) {
                    (0, true) => "* VANISHED (EARLIER) ",
                    (0, false) => "* VANISHED ",
                    _ => ",",
                };
                put(out, format_args!("{before}{first}"));
                if last > first {
                    put(out, format_args!(":{last}"));
                }
            }

            if !out.is_empty() {
                out.extend_from_slice(b"\r\n");
            }
            joined.len() > 0
        }));
    }

    /// Sends FETCH responses with flags from `view` and sequence numbers from `numbers`.
    pub(super) fn send_changed(
        &mut self,
        numbers: &Arc<MailboxView>,
        view: &Arc<MailboxView>,
        changed: Vec<Uid>,
        form: FetchForm,
    ) {
        let Some(selected) = self.selected() else { return };
        if changed.is_empty() {
            return;
        }

        let recent = selected.recent.clone();
        let uid_only = self.has_mode(Modes::UID_ONLY);
        let form = FetchForm { uid: form.uid && !uid_only, ..form };
        let numbers = Arc::clone(numbers);
        let view = Arc::clone(view);
        self.out.lines(changed, move |out, uid| {
            if let (Ok(rank), Some(message)) = (numbers.rank_of(uid), view.flags_of_known(uid)) {
                let line = begin_fetch(out, rank, uid, uid_only);
                form.write(out, line, &message, recent.contains(uid));
            }
        });
    }

    /// Sends FLAGS and PERMANENTFLAGS for the selected mailbox (RFC 3501 §7.2.6, §7.1).
    pub(super) fn send_flags(&mut self) {
        let Some(selected) = self.selected() else { return };
        let flags = selected.flags();
        let read_only = selected.read_only;
        let mailbox = selected.held.id;
        let rights = self.rights_in(mailbox);
        let may_set = |flag: &&Flag| !read_only && rights.contains(Right::to_change(flag));
        let permanent: Vec<Flag> = flags.iter().filter(may_set).cloned().collect();
        // Creating keywords requires the write right.
        let star = !read_only && rights.contains(Right::Write);
        self.encoder().flags(&flags);
        let code = Code::PermanentFlags { flags: permanent, star };
        let text = if read_only { "Read-only mailbox" } else { "Flags permitted" };
        self.untagged(Status::Ok, Some(&code), text);
    }

    /// Handles a new snapshot. An idling client is updated immediately, and any other when a command allows
    /// it.
    pub(super) fn changed(&mut self, snapshot: Arc<Snapshot>) {
        self.update_snapshot(snapshot);
        if self.is_idling() && !self.is_paused() && !self.close_if_mailbox_gone() {
            self.push_to_idle();
        }
    }

    /// Sends BYE and returns `true` if the selected mailbox was deleted (RFC 2180 §3.3) or its UIDVALIDITY
    /// changed. Otherwise follows any rename.
    pub(super) fn close_if_mailbox_gone(&mut self) -> bool {
        let Some(user) = &mut self.user else { return false };
        let Some(selected) = user.selected.as_deref_mut() else { return false };

        match selected.find(&user.snapshot) {
            Some((name, _)) => {
                if *name != selected.name {
                    selected.name = name.clone();
                }
                false
            }
            None => {
                let text = "The selected mailbox was deleted or renumbered";
                self.bye(Some(&Code::Unavailable), text, CloseReason::Kicked("selected mailbox is gone"));
                true
            }
        }
    }
}

impl Selected {
    /// The system flags and all keywords known to this session.
    pub(super) fn flags(&self) -> Vec<Flag> {
        let system = model::SystemFlag::ALL.into_iter().map(Flag::System);
        system.chain(self.keywords().cloned().map(Flag::Keyword)).collect()
    }
}

/// The items in a FETCH response that reports a change.
#[derive(Clone, Copy, Debug)]
pub(super) struct FetchForm {
    pub(super) flags: bool,
    pub(super) uid: bool,
    pub(super) modseq: bool,
}

impl FetchForm {
    pub(super) fn write(
        self,
        out: &mut BytesMut,
        mut line: FetchWriter,
        message: &MessageFlags,
        recent: bool,
    ) {
        if self.uid {
            line.uid(out, message.uid);
        }
        if self.flags {
            line.flags(out, flag_names(message), recent);
        }
        if self.modseq {
            line.modseq(out, message.modseq);
        }
        line.end(out);
    }
}

/// Starts a FETCH response, or a UIDFETCH response after `ENABLE UIDONLY`.
pub(super) fn begin_fetch(out: &mut BytesMut, rank: u32, uid: Uid, uid_only: bool) -> FetchWriter {
    if uid_only { FetchWriter::begin_by_uid(out, uid) } else { FetchWriter::begin(out, rank + 1) }
}

pub(super) fn flag_names(message: &MessageFlags) -> impl Iterator<Item = &str> {
    let keywords = message.keywords().iter().map(Keyword::as_str);
    message.flags.iter().map(|flag| -> &str { flag.as_str() }).chain(keywords)
}

pub(super) fn flags_of(message: &MessageFlags) -> Vec<Flag> {
    let keywords = message.keywords();
    message.flags.iter().map(Flag::System).chain(keywords.iter().cloned().map(Flag::Keyword)).collect()
}

/// Appends formatted text, for responses that the encoder cannot write incrementally.
pub(super) fn put(out: &mut BytesMut, text: std::fmt::Arguments<'_>) {
    // Writing to a `BytesMut` cannot fail, because it grows.
    let _ = out.write_fmt(text);
}

/// UIDs in `runs` (ascending, disjoint) up to `last` that have no message in `view`, as runs.
pub(super) fn absent(view: &MailboxView, runs: &[(u32, u32)], last: u32) -> Vec<(u32, u32)> {
    let mut absent = Vec::new();
    for (first, end) in runs {
        let mut next = (*first).max(1);
        let end = (*end).min(last);
        let Some(start) = Uid::new(next) else { continue };
        let rank = view.rank_of(start).unwrap_or_else(|rank| rank);

        for message in view.flags_from(rank).take_while(|message| message.uid.get() <= end) {
            if message.uid.get() > next {
                absent.push((next, message.uid.get() - 1));
            }
            next = message.uid.get().saturating_add(1);
        }
        if next <= end && end > 0 {
            absent.push((next, end));
        }
    }
    absent
}

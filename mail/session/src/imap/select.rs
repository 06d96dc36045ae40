//! SELECT, EXAMINE, UNSELECT, CLOSE, and what QRESYNC adds to them (RFC 7162 §3.2.5).

use std::sync::Arc;

use account::api::{Expunge, Reply};
use account::snapshot::MailboxKind;
use account::{Change, MailboxView, Request, Scan};
use codec::imap::command::{QresyncParameters, Select, SelectParameters};
use codec::imap::{Code, Status, Tag};
use model::rights::Right;
use model::uid_allocation::peer_uid_bound;
use model::{MailboxName, ModSeq, Uid};

use super::modseq::ClientModSeq;
use super::selected::Selected;
use super::updates::{FetchForm, UpdateMode, absent};
use super::{Imap, Modes, OnReply, StartResult, Step, bad, no, ok};

/// Maximum pairs of sequence match data to examine (RFC 7162 §3.2.5.2).
const MATCHES_MAX: usize = 10_000;

/// A SELECT or EXAMINE that is waiting for the account.
pub(super) struct PendingSelect {
    name: MailboxName,
    parameters: SelectParameters,
    read_only: bool,
    /// True if all mailboxes were scanned because the name was unknown.
    scanned_all: bool,
    /// The client's mod-sequence from another site, once its translation has been requested.
    pub(super) remote_modseq: Option<u64>,
}

impl Imap {
    pub(super) fn select(&mut self, select: Select, read_only: bool) -> StartResult {
        let Select { mailbox, parameters } = select;
        if parameters.qresync.is_some() && !self.user.as_ref().is_some_and(|user| user.qresync) {
            return Err(bad("QRESYNC is not enabled"));
        }
        // "[If] the SELECT command [fails], no mailbox is selected" (RFC 3501 §6.3.1).
        self.deselect();
        let name = self.name(&mailbox)?;
        let id = self.view_of(&name).map(|view| view.id);
        let scanned_all = id.is_none();
        let selecting = PendingSelect { name, parameters, read_only, scanned_all, remote_modseq: None };
        self.request_account(Scan::Messages { mailbox: id }, OnReply::Select(selecting))
    }

    pub(super) fn selected_answered(&mut self, tag: Tag, name: &'static str, selecting: PendingSelect) {
        let Some(view) = self.view_of(&selecting.name) else {
            if selecting.scanned_all {
                return self.finish(
                    &tag,
                    no(Code::Nonexistent, "Mailbox does not exist"),
                    UpdateMode::Nothing,
                );
            }

            // Another program has just renamed or recreated the mailbox.
            let again = PendingSelect { scanned_all: true, ..selecting };
            self.request(crate::BackendRequest::Account(Request::Scan(Scan::Messages { mailbox: None })));
            return self.suspend(tag, name, super::CommandState::Account(OnReply::Select(again)));
        };

        if view.kind == MailboxKind::Unloaded {
            return self.finish(&tag, super::mailbox::not_loaded(), UpdateMode::Nothing);
        }
        if let Some(told) = self.untranslated_in(&selecting, &view) {
            let request = Request::Translate { mailbox: view.id, reported: ModSeq(told), opens: true };
            self.request(crate::BackendRequest::Account(request));
            let again = PendingSelect { remote_modseq: Some(told), ..selecting };
            return self.suspend(tag, name, super::CommandState::Account(OnReply::Select(again)));
        }

        let PendingSelect { name: mailbox, parameters, read_only, .. } = selecting;
        let read_only = read_only || !self.may_change(view.id);
        let Some(user) = &mut self.user else { return };
        user.condstore |= parameters.condstore || parameters.qresync.is_some();
        user.selected = Some(Box::new(Selected::new(
            mailbox.clone(),
            Arc::clone(&view),
            read_only,
            !user.modes.has(Modes::REV2),
        )));

        if user.modes.has(Modes::REV2) {
            let entry = super::list::entry_of(&user.snapshot, &mailbox);
            self.encoder().list(&entry);
        }
        self.describe_selected(&view);
        if let Some(known) = parameters.qresync.filter(|known| known.uid_validity == view.uid_validity) {
            self.resynchronise(&view, &known);
        }

        let (code, text) = if read_only {
            (Code::ReadOnly, "Examine completed")
        } else {
            (Code::ReadWrite, "Select completed")
        };
        self.finish(&tag, ok(text).with(Some(code)), UpdateMode::Nothing);
    }

    fn untranslated_in(&self, selecting: &PendingSelect, view: &MailboxView) -> Option<u64> {
        let known = selecting.parameters.qresync.as_ref();
        let known = known.filter(|known| known.uid_validity == view.uid_validity)?;
        let is_from_elsewhere = matches!(self.client_modseq(known.modseq), ClientModSeq::Remote(_));
        (selecting.remote_modseq.is_none() && is_from_elsewhere).then_some(known.modseq)
    }

    fn describe_selected(&mut self, view: &MailboxView) {
        self.send_flags();
        let recent = self.selected().map_or(0, |selected| selected.recent.count(view));
        self.encoder().exists(view.len());
        if !self.has_mode(Modes::REV2) {
            self.encoder().recent(recent);
        }

        if !self.has_mode(Modes::REV2)
            && !self.has_mode(Modes::UID_ONLY)
            && let Some(first) = view.first_unseen().map(|rank| rank + 1)
        {
            self.untagged(Status::Ok, Some(&Code::Unseen(first)), "First unseen");
        }

        self.untagged(Status::Ok, Some(&Code::UidValidity(view.uid_validity)), "UIDs valid");
        self.untagged(Status::Ok, Some(&Code::UidNext(view.uid_next)), "Predicted next UID");
        self.untagged(Status::Ok, Some(&Code::HighestModSeq(view.highest_modseq)), "Highest");
        self.untagged(Status::Ok, Some(&Code::MailboxId(view.id)), "Mailbox id");
    }

    /// Sends the expunges and flag changes since the client's mod-sequence: "the server MUST send VANISHED
    /// (EARLIER) [...] prior to FETCH responses" (RFC 7162 §3.2.5.1).
    fn resynchronise(&mut self, view: &Arc<MailboxView>, known: &QresyncParameters) {
        let since = self.client_modseq(known.modseq);
        // Another site may have reported UIDs that this site does not know yet and may never show.
        let last = match since {
            ClientModSeq::Local(_) => view.uid_next.get() - 1,
            ClientModSeq::Remote(_) => peer_uid_bound(view.uid_next.get() - 1),
        };
        let runs = match &known.known_uids {
            Some(set) => set.resolve(last).into_iter().map(|range| (*range.start(), *range.end())).collect(),
            None => vec![(1, last)],
        };

        let vanished = match (since.vanished(view), since) {
            (Some(uids), _) => absent_among(view, uids, &runs),
            // Sequence match data from another site does not apply here.
            (None, ClientModSeq::Remote(_)) => absent(view, &runs, u32::MAX),
            (None, ClientModSeq::Local(_)) => {
                let from = last_matching_uid(view, known);
                let above = runs.iter().filter(|(_, end)| *end > from);
                let above: Vec<(u32, u32)> =
                    above.map(|(start, end)| ((*start).max(from + 1), *end)).collect();
                absent(view, &above, last)
            }
        };
        self.send_vanished(vanished, true);

        let in_runs = |uid: Uid| {
            let at = runs.partition_point(|(_, end)| *end < uid.get());
            runs.get(at).is_some_and(|(start, _)| *start <= uid.get())
        };
        let changed = view.changed_after(since.modseq()).filter(|uid| in_runs(*uid)).collect();
        self.send_changed(view, view, changed, FetchForm { flags: true, uid: true, modseq: true });
    }

    pub(super) fn unselect(&mut self) -> StartResult {
        if let Some(user) = &mut self.user {
            user.selected = None;
        }
        Ok(Step::Done(ok("Unselect completed")))
    }

    /// "Permanently removes all messages that have the \Deleted flag set [...] No untagged EXPUNGE responses are sent"
    /// (RFC 3501 §6.4.2).
    pub(super) fn close(&mut self) -> StartResult {
        let selected = self.selected().map(|selected| (selected.read_only, selected.held.id));
        let may_expunge = |mailbox| self.rights_in(mailbox).contains(Right::Expunge);
        // "If the user doesn't have the "e" right, [CLOSE] is an OK without an EXPUNGE" (RFC 4314 §4).
        match selected.map(|(read_only, mailbox)| (read_only || !may_expunge(mailbox), mailbox)) {
            Some((false, mailbox)) => {
                let mailbox = mailbox.into();
                self.request_account(Change::Expunge { mailbox, which: Expunge::Deleted }, OnReply::Close)
            }
            Some((true, _)) | None => {
                self.unselect()?;
                Ok(Step::Done(ok("Close completed")))
            }
        }
    }

    pub(super) fn closed(&mut self, tag: &Tag, reply: &Reply) {
        let some = matches!(reply, Reply::Expunged { uids } if !uids.is_empty());
        let code = if some { self.highest_modseq() } else { None };
        if let Some(user) = &mut self.user {
            user.selected = None;
        }
        self.finish(tag, ok("Close completed").with(code), UpdateMode::Nothing);
    }

    /// HIGHESTMODSEQ for the tagged OK of a command that expunged messages: "the server MUST send the updated
    /// per-mailbox mod-sequence" (RFC 7162 §3.2.7).
    pub(super) fn highest_modseq(&self) -> Option<Code> {
        if !self.user.as_ref()?.condstore {
            return None;
        }
        self.latest().map(|view| Code::HighestModSeq(view.highest_modseq))
    }
}

/// Returns the `uids` that are within `runs` and absent from `view`, as ascending ranges.
fn absent_among(view: &MailboxView, mut uids: Vec<Uid>, runs: &[(u32, u32)]) -> Vec<(u32, u32)> {
    uids.sort_unstable();
    uids.dedup();
    let wanted = |uid: &Uid| {
        let at = runs.partition_point(|(_, end)| *end < uid.get());
        runs.get(at).is_some_and(|(start, _)| *start <= uid.get()) && view.rank_of(*uid).is_err()
    };
    uids.into_iter().filter(wanted).map(|uid| (uid.get(), uid.get())).collect()
}

/// The highest UID whose sequence number the client still has right. The client has missed no expunge below
/// it.
fn last_matching_uid(view: &MailboxView, known: &QresyncParameters) -> u32 {
    let Some((numbers, uids)) = &known.matches else { return 0 };
    let pairs = numbers.in_written_order(MATCHES_MAX).zip(uids.in_written_order(MATCHES_MAX));
    let right = |(number, uid): &(u32, u32)| {
        number.checked_sub(1).and_then(|rank| view.get(rank)).is_some_and(|message| message.uid.get() == *uid)
    };
    // One matching pair covers all lower UIDs, because sequence numbers only decrease and UIDs are stable.
    pairs.filter(right).map(|(_, uid)| uid).max().unwrap_or(0)
}

pub(super) fn vanished_among(
    view: &MailboxView,
    since: ClientModSeq,
    runs: &[(u32, u32)],
) -> Vec<(u32, u32)> {
    let last = view.uid_next.get() - 1;
    match (since.vanished(view), since) {
        (Some(uids), _) => absent_among(view, uids, runs),
        (None, ClientModSeq::Local(_)) => absent(view, runs, last),
        (None, ClientModSeq::Remote(_)) => absent(view, runs, peer_uid_bound(last)),
    }
}

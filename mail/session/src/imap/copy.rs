//! COPY, MOVE (RFC 6851), EXPUNGE and UID EXPUNGE (RFC 4315).

use std::sync::Arc;

use account::Change;
use account::api::{Expunge, Reply};
use codec::imap::{Code, SequenceSet, Status, Tag, WireMailbox};
use model::Uid;

use super::selected::uids;
use super::updates::UpdateMode;
use super::{Imap, OnReply, StartResult, Step, no, ok};

/// The updates allowed when these commands complete. Unlike FETCH, they may report expunges (RFC 3501
/// §7.4.1).
pub(super) fn sync_mode(uid: bool) -> UpdateMode {
    if uid { UpdateMode::ByUid } else { UpdateMode::Any }
}

impl Imap {
    pub(super) fn copy(
        &mut self,
        uid: bool,
        set: &SequenceSet,
        mailbox: &WireMailbox,
        moves: bool,
    ) -> StartResult {
        let Some(selected) = self.selected() else { return Err(super::client_bug("Select a mailbox first")) };
        let held = Arc::clone(&selected.held);
        let read_only = selected.read_only;
        let from = (&*held).into();
        let chosen = selected.ranks(set, uid)?;
        let uids = uids(&chosen, &held);

        let to = self.name(mailbox)?;
        if moves && read_only {
            return Err(no(Code::ReadOnly, "Mailbox is read-only"));
        }

        // A message with an unreported expunge would be silently missing from the copy, so fail the command
        // (RFC 2180 §4.4).
        let latest = self.latest();
        let is_gone = |uid: &Uid| latest.as_ref().is_none_or(|view| view.flags_of_known(*uid).is_none());
        if !uid && uids.iter().any(is_gone) {
            return Err(no(Code::ExpungeIssued, "Some of the messages no longer exist"));
        }
        if uids.is_empty() {
            return Ok(Step::Done(ok(if moves { "No messages to move" } else { "No messages to copy" })));
        }

        if let Some(host) = self.host_for_copies(&to) {
            let messages = uids.iter().filter_map(|uid| held.by_uid(*uid)).collect();
            return self.transfer(host, mailbox, (from, messages), (uid, moves));
        }
        if moves {
            self.request_account(Change::Move { from, uids, to }, OnReply::Move { uid })
        } else {
            self.request_account(Change::Copy { from, uids, to }, OnReply::Copy { uid })
        }
    }

    pub(super) fn copied(&mut self, tag: &Tag, uid: bool, code: Option<Code>) {
        self.finish(tag, ok("Copy completed").with(code), sync_mode(uid));
    }

    /// COPYUID comes before the EXPUNGEs, so that the client knows where the messages went (RFC 6851 §4.3).
    pub(super) fn moved(&mut self, tag: &Tag, uid: bool, code: Option<Code>) {
        if code.is_some() {
            self.untagged(Status::Ok, code.as_ref(), "Moved");
        }
        self.sync(sync_mode(uid));
        let highest = if code.is_some() { self.highest_modseq() } else { None };
        self.finish(tag, ok("Move completed").with(highest), UpdateMode::Nothing);
    }

    /// Starts EXPUNGE, or UID EXPUNGE if `set` restricts it to certain UIDs.
    pub(super) fn expunge(&mut self, set: Option<&SequenceSet>) -> StartResult {
        let Some(selected) = self.selected() else { return Err(super::client_bug("Select a mailbox first")) };
        if selected.read_only {
            return Err(no(Code::ReadOnly, "Mailbox is read-only"));
        }
        let which = match set {
            None => Expunge::Deleted,
            Some(set) => {
                let chosen = selected.ranks(set, true)?;
                Expunge::DeletedAmong([uids(&chosen, &selected.held), selected.take_marked(set)].concat())
            }
        };
        let mailbox = (&*selected.held).into();
        self.request_account(Change::Expunge { mailbox, which }, OnReply::Expunge { uid: set.is_some() })
    }

    pub(super) fn expunged(&mut self, tag: &Tag, uid: bool, reply: &Reply) {
        let some = matches!(reply, Reply::Expunged { uids } if !uids.is_empty());
        self.sync(sync_mode(uid));
        let highest = if some { self.highest_modseq() } else { None };
        self.finish(tag, ok("Expunge completed").with(highest), UpdateMode::Nothing);
    }
}

pub(super) fn copy_uid(reply: &Reply) -> Option<Code> {
    let Reply::Copied { uid_validity, uids, .. } = reply else { return None };
    let (source, copies): (Vec<_>, Vec<_>) = uids.iter().copied().unzip();
    (!source.is_empty()).then_some(Code::CopyUid { uid_validity: *uid_validity, source, copies })
}

//! STORE and UID STORE (RFC 3501 §6.4.6, RFC 7162 §3.1.3).
//!
//! The new flags are reported immediately from the latest snapshot, even if unreported expunges prevent the
//! held view from advancing.

use std::collections::HashSet;
use std::sync::Arc;

use account::api::{EditFlags, FlagEdit, Reply};
use account::{Change, MessageFlags};
use codec::imap::command::{StoreAction, StoreCommand};
use codec::imap::{Code, Tag};
use model::{Flag, ModSeq, SystemFlag, Uid};

use super::selected::uids;
use super::updates::{FetchForm, UpdateMode, flags_of};
use super::{Imap, OnReply, StartResult, Step, no, ok};

/// A STORE that waits for the account.
pub(super) struct PendingStore {
    uid: bool,
    silent: bool,
    edit: FlagEdit,
    flags: Vec<Flag>,
    uids: Vec<Uid>,
}

impl PendingStore {
    pub(super) fn sync_mode(&self) -> UpdateMode {
        UpdateMode::of_message_command(self.uid)
    }

    /// Whether the client can derive the new flags by applying its edit to the flags it already knows.
    fn is_predictable(&self, before: &MessageFlags, after: &MessageFlags) -> bool {
        let mut expected = match self.edit {
            // The guest's rights may have restricted the edit.
            FlagEdit::ReplaceWithin(_) => return false,
            FlagEdit::Replace => self.flags.clone(),
            FlagEdit::Add => flags_of(before).into_iter().chain(self.flags.iter().cloned()).collect(),
            FlagEdit::Remove => {
                flags_of(before).into_iter().filter(|flag| !self.flags.contains(flag)).collect::<Vec<_>>()
            }
        };

        let mut flags = flags_of(after);
        expected.sort_unstable();
        expected.dedup();
        flags.sort_unstable();
        flags == expected
    }
}

impl Imap {
    pub(super) fn store(&mut self, store: StoreCommand) -> StartResult {
        let StoreCommand { uid, set, unchanged_since, action, silent, flags } = store;
        let Some(selected) = self.selected() else { return Err(super::client_bug("Select a mailbox first")) };
        let chosen = selected.ranks(&set, uid)?;
        if selected.read_only {
            return Err(no(Code::ReadOnly, "Mailbox is read-only"));
        }

        let mailbox = (&*selected.held).into();
        let uids = uids(&chosen, &selected.held);
        if action != StoreAction::Remove && flags.contains(&Flag::System(SystemFlag::Deleted)) {
            selected.note_marked(&uids);
        }

        // A value that equals a message's mod-sequence is local, whatever its site bits. Values adopted from
        // a legacy server do not encode a site.
        let has = |told: u64| {
            uids.iter().filter_map(|uid| selected.held.flags_of(*uid)).any(|marks| marks.modseq.0 == told)
        };
        let of_here = unchanged_since.filter(|told| has(*told)).map(ModSeq);

        if unchanged_since.is_some() {
            self.enable_condstore();
        }
        if uids.is_empty() {
            return Ok(Step::Done(ok("No messages to store")));
        }

        let edit = match action {
            StoreAction::Replace => FlagEdit::Replace,
            StoreAction::Add => FlagEdit::Add,
            StoreAction::Remove => FlagEdit::Remove,
        };
        let request = EditFlags {
            mailbox,
            uids: uids.clone(),
            edit,
            flags: flags.clone(),
            unchanged_since: of_here.or(unchanged_since.map(|since| self.client_modseq(since).modseq())),
        };
        self.request_account(
            Change::EditFlags(request),
            OnReply::Store(PendingStore { uid, silent, edit, flags, uids }),
        )
    }

    pub(super) fn stored(&mut self, tag: &Tag, store: PendingStore, reply: &Reply) {
        let modified: &[Uid] = if let Reply::FlagsEdited { modified } = reply { modified } else { &[] };
        let missing = self.send_stored(&store, modified);

        let Some(selected) = self.selected() else { return };
        let number = |uid: &Uid| {
            if store.uid { Some(uid.get()) } else { selected.held.rank_of(*uid).ok().map(|rank| rank + 1) }
        };
        let mut numbers: Vec<u32> = modified.iter().filter_map(number).collect();
        numbers.sort_unstable();
        let code = (!numbers.is_empty()).then_some(Code::Modified(numbers));

        // "If the client issues a STORE command for a mixture of expunged and non-expunged messages, [...] return
        // untagged FETCH responses for the non-expunged messages, and a tagged NO" (RFC 2180 §4.2.3). With .SILENT it is OK (§4.2.1).
        let ending = match (missing && !store.uid && !store.silent, code) {
            (true, code) => {
                let code = code.unwrap_or(Code::ExpungeIssued);
                no(code, "Some of the messages no longer exist")
            }
            (false, Some(code)) => ok("Conditional store left some messages alone").with(Some(code)),
            (false, None) => ok("Store completed"),
        };
        self.finish(tag, ending, store.sync_mode());
    }

    /// Sends the flags that result from the STORE. Returns whether any of its messages has an unreported
    /// expunge.
    fn send_stored(&mut self, store: &PendingStore, modified: &[Uid]) -> bool {
        let Some(latest) = self.latest() else { return true };
        let Some(user) = self.user.as_mut() else { return false };
        let condstore = user.condstore;
        let qresync = user.qresync;
        let Some(selected) = user.selected.as_deref_mut() else { return false };
        let held = Arc::clone(&selected.held);
        let modified: HashSet<Uid> = modified.iter().copied().collect();

        let mut missing = false;
        let mut new_keyword = false;
        let mut stored = Vec::new();
        for uid in &store.uids {
            let Some(after) = latest.flags_of_known(*uid) else {
                missing = true;
                continue;
            };
            if modified.contains(uid) {
                continue;
            }

            new_keyword |= selected.learn_keywords(after.keywords());
            stored.push(*uid);
            let foreseen = || held.flags_of(*uid).is_some_and(|before| store.is_predictable(&before, &after));
            if !store.silent || foreseen() {
                selected.mark_reported(*uid, after.modseq);
            } else {
                selected.mark_partly_reported(*uid, after.modseq);
            }
        }

        if new_keyword {
            self.send_flags();
        }
        let form = FetchForm { flags: !store.silent, uid: store.uid || qresync, modseq: condstore };
        // "An untagged FETCH response MUST be sent, even if the .SILENT suffix is specified, and the response MUST
        // include the MODSEQ message data item" (RFC 7162 §3.1.3).
        if form.flags || form.modseq {
            self.send_changed(&held, &latest, stored, form);
        }
        missing
    }
}

//! ENABLE, and the modes in which a session changes its responses.

use codec::imap::command::{
    FetchCommand, ReplaceCommand, SearchCommand, SortCommand, StoreCommand, ThreadCommand,
};
use codec::imap::{Body, Code, NameEncoding, SearchKey, Status};

use super::selected::Recent;
use super::{Imap, StartResult, Step, TaggedReply, bad, ok};

/// A set of enabled extensions. The bits are sent between nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Modes(pub u32);

impl Modes {
    pub(super) const REV2: Self = Self(1);
    const UTF8: Self = Self(2);
    pub(super) const UID_ONLY: Self = Self(4);
    /// Not an extension: the shared-mailbox session files a message for a Sieve script.
    pub const DELIVERY: Self = Self(8);
    /// Not an extension: the shared-mailbox session only answers STATUS, and may end between commands.
    pub(super) const POLLING: Self = Self(16);
    const NAMES: [(Self, &str); 3] =
        [(Self::REV2, "IMAP4rev2"), (Self::UTF8, "UTF8=ACCEPT"), (Self::UID_ONLY, "UIDONLY")];

    pub(super) fn has(self, mode: Self) -> bool {
        self.0 & mode.0 != 0
    }
}

impl Imap {
    /// ENABLE (RFC 5161). The response lists only requested extensions that were not already enabled.
    pub(super) fn enable(&mut self, names: &[String]) -> StartResult {
        if self.shared_selection().is_some() {
            // A shared-mailbox session receives the enabled extensions only when it opens. Clients must send
            // ENABLE before SELECT (RFC 5161 §3.1).
            return Err(super::client_bug("Enable extensions before you select a mailbox"));
        }

        let Some(user) = &mut self.user else { return Err(super::client_bug("Log in first")) };
        // A client may remember a capability from before it was hidden.
        let hidden = self.connection.hidden_capabilities;
        let wants = |name: &str| {
            !hidden.contains(name) && names.iter().any(|wanted| wanted.eq_ignore_ascii_case(name))
        };

        let mut enabled = Vec::new();
        let condstore = wants("CONDSTORE");
        let qresync = wants("QRESYNC");
        if condstore && !user.condstore {
            enabled.push("CONDSTORE");
        }
        if qresync && !user.qresync {
            enabled.push("QRESYNC");
            user.qresync = true;
        }

        let mut modes = user.modes;
        for (mode, name) in Modes::NAMES {
            if wants(name) && !modes.has(mode) {
                enabled.push(name);
                modes.0 |= mode.0;
            }
        }
        self.set_modes(modes);

        self.encoder().enabled(&enabled);
        if condstore || qresync {
            self.enable_condstore();
        }
        Ok(Step::Done(ok("Enabled")))
    }

    /// Enables CONDSTORE. The first call also reports HIGHESTMODSEQ of the selected mailbox (RFC 7162 §3.1,
    /// §3.1.2.2).
    pub(super) fn enable_condstore(&mut self) {
        let Some(user) = &mut self.user else { return };
        if std::mem::replace(&mut user.condstore, true) {
            return;
        }
        if let Some(selected) = &user.selected {
            let code = Code::HighestModSeq(selected.held.highest_modseq);
            self.untagged(Status::Ok, Some(&code), "Highest");
        }
    }

    pub(super) fn has_mode(&self, mode: Modes) -> bool {
        self.user.as_ref().is_some_and(|user| user.modes.has(mode))
    }

    pub(super) fn set_modes(&mut self, modes: Modes) {
        if let Some(user) = &mut self.user {
            user.modes = modes;
        }
        if modes.has(Modes::REV2) || modes.has(Modes::UTF8) {
            self.options.names.encoding = NameEncoding::Utf8;
        }
        if modes.has(Modes::REV2)
            && let Some(selected) = self.selected()
        {
            selected.recent = Recent::default();
        }
    }

    /// Refuses sequence numbers after `ENABLE UIDONLY` (RFC 9586 §3).
    pub(super) fn check_uid_only(&self, body: &Body) -> Result<(), TaggedReply> {
        if self.has_mode(Modes::UID_ONLY) && uses_sequence_numbers(body) {
            return Err(
                bad("Message numbers are not allowed after ENABLE UIDONLY").with(Some(Code::UidRequired))
            );
        }
        Ok(())
    }
}

fn uses_sequence_numbers(body: &Body) -> bool {
    if let Body::Select(select) | Body::Examine(select) = body {
        return select.parameters.qresync.as_ref().is_some_and(|known| known.matches.is_some());
    }
    let mut keys = body.search_key().into_iter().flat_map(SearchKey::leaves);
    keys.any(|key| matches!(key, SearchKey::Sequence(set) if !set.is_saved()))
        || matches!(
            body,
            Body::Fetch(FetchCommand { uid: false, .. })
                | Body::Store(StoreCommand { uid: false, .. })
                | Body::Search(SearchCommand { uid: false, .. })
                | Body::Sort(SortCommand { uid: false, .. })
                | Body::Thread(ThreadCommand { uid: false, .. })
                | Body::Replace(ReplaceCommand { uid: false, .. })
                | Body::Copy { uid: false, .. }
                | Body::Move { uid: false, .. }
        )
}

//! STATUS of other users' mailboxes. Clients poll many in a row, and opening a shared-mailbox session costs four
//! times as much as the command. The session is therefore kept for the next STATUS.

use std::time::{Duration, Instant};

use codec::imap::{Body, Tag};

use super::{ForwardKind, SharedAccount};
use crate::SharedRole;
use crate::imap::{CommandState, Imap, Modes};

/// How long one session is used. The user's groups are looked up only when it opens.
const LIFETIME: Duration = Duration::from_secs(30);

/// An open shared-mailbox session that runs no command and has no selection.
pub(in crate::imap) struct SpareSession {
    host: SharedAccount,
    modes: Modes,
    until: Instant,
}

/// A forwarded STATUS.
pub(in crate::imap) struct ForwardedStatus {
    session: SpareSession,
    /// The command, if it went to a spare session. That may have ended meanwhile.
    retry: Option<Body>,
}

impl Imap {
    /// Forwards a STATUS to an account in which no mailbox is selected.
    pub(super) fn forward_status(&mut self, tag: &Tag, host: SharedAccount, body: Body) -> CommandState {
        let now = self.now;
        let modes = self.user.as_ref().map(|user| user.modes).unwrap_or_default();
        let fits =
            |spare: &mut Box<SpareSession>| spare.host == host && spare.modes == modes && now < spare.until;

        let status = match self.user.as_mut().and_then(|user| user.spare.take_if(fits)) {
            Some(spare) => ForwardedStatus { session: *spare, retry: Some(body.clone()) },
            None => {
                self.open_polling(&host);
                ForwardedStatus {
                    session: SpareSession { host: host.clone(), modes, until: now + LIFETIME },
                    retry: None,
                }
            }
        };
        self.send_command(tag, host, body, ForwardKind::Status(Box::new(status)))
    }

    fn open_polling(&mut self, host: &SharedAccount) {
        self.end_spare();
        let Some(user) = &self.user else { return };
        let begin = user.begin_at(host, Modes::POLLING);
        self.out.request(SharedRole::Visit.request(begin));
    }

    pub(super) fn keep_spare(&mut self, status: ForwardedStatus) {
        if let Some(user) = &mut self.user {
            user.spare = Some(Box::new(status.session));
        }
    }

    /// After a failure in a spare session, runs the command in a new one. Returns whether it does.
    pub(super) fn retry_status(&mut self, tag: &Tag, kind: &mut ForwardKind) -> bool {
        let ForwardKind::Status(status) = kind else { return false };
        let Some(body) = status.retry.take() else { return false };

        let host = status.session.host.clone();
        self.release_shared(&host);
        let state = self.forward_status(tag, host, body);
        self.suspend(tag.clone(), "STATUS", state);
        true
    }

    pub(in crate::imap) fn spare_deadline(&self) -> Option<Instant> {
        Some(self.user.as_ref()?.spare.as_ref()?.until)
    }

    pub(in crate::imap) fn end_spare(&mut self) {
        if let Some(spare) = self.user.as_mut().and_then(|user| user.spare.take()) {
            self.release_shared(&spare.host);
        }
    }
}

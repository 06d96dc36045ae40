//! Shows an account's virtual mailboxes to its own user's IMAP session.
//!
//! The session gets snapshots that include them, and treats them like other mailboxes. Their views are added
//! at the moment a snapshot is passed to the session, so the session never gets an older view after a newer one.

use std::sync::Arc;

use account::api::AccountResponse;
use account::{Change, Refused, Request, Scan, Snapshot};
use model::MailboxId;

use super::Backend;
use crate::accounts::Account;

/// How one session uses virtual mailboxes.
#[derive(Clone, Copy, Default)]
pub(crate) struct VirtualUse {
    /// True once the session has opened one. From then on, it keeps the loaded ones up to date.
    pub(crate) is_following: bool,
    selected: Option<MailboxId>,
}

impl Backend {
    /// The account, if the session sees virtual mailboxes in it.
    pub(super) fn virtual_account(&self) -> Option<&Arc<Account>> {
        self.joined
            .as_ref()
            .map(|joined| &joined.account)
            .filter(|account| !account.virtuals.all.is_empty() && self.is_owner_on_imap())
    }

    pub(super) fn with_virtual(&self, mut snapshot: Arc<Snapshot>) -> Arc<Snapshot> {
        let Some(account) = self.virtual_account() else { return snapshot };
        // A change can overtake a reply. The session would then discard the reply's snapshot, and the views with it.
        if let Some(latest) = account.snapshot().filter(|latest| latest.lsn > snapshot.lsn) {
            snapshot = latest;
        }

        for mailbox in &account.virtuals.all {
            mailbox.add_to(Arc::make_mut(&mut snapshot));
        }
        snapshot
    }

    pub(crate) fn note_selection(&mut self, selected: impl FnOnce() -> Option<String>) {
        let Some(account) = self.virtual_account() else { return };
        let name = selected();
        self.virtual_use.selected = account
            .virtuals
            .all
            .iter()
            .find(|mailbox| Some(mailbox.definition.name.as_str()) == name.as_deref())
            .map(|mailbox| mailbox.id);
    }

    /// Follows a change of the account.
    pub(crate) async fn refresh_virtual(&mut self) {
        if self.virtual_use.is_following
            && let Some(account) = self.virtual_account().cloned()
        {
            refresh_loaded(&account).await;
        }
    }

    pub(super) fn virtual_use_for(&mut self, request: &Request) -> Option<VirtualUse> {
        let virtuals = &self.virtual_account()?.virtuals;
        self.virtual_use.is_following |= matches!(request, Request::Scan(Scan::Messages { mailbox }) if mailbox.is_none_or(|id| virtuals.find(id).is_some()));
        Some(self.virtual_use)
    }
}

/// After a failure, the previous view stays until the next refresh.
async fn refresh_loaded(account: &Arc<Account>) {
    let _ = account.refresh_virtual(|mailbox| mailbox.view().map(|_| false)).await;
}

impl VirtualUse {
    pub(super) async fn request<F>(
        self,
        account: &Arc<Account>,
        mut request: Request,
        send: impl Fn(Request) -> F,
    ) -> Result<AccountResponse, Refused>
    where
        F: Future<Output = Result<AccountResponse, Refused>>,
    {
        let virtuals = &account.virtuals;
        if let Request::Scan(Scan::Messages { mailbox: wanted }) = request
            && wanted.is_none_or(|id| virtuals.find(id).is_some())
        {
            let response = send(Request::Scan(Scan::Messages {
                mailbox: wanted.and_then(|_| account.virtual_rescan()),
            }))
            .await?;
            let refreshed = account
                .refresh_virtual(move |mailbox| {
                    wanted.is_none_or(|id| id == mailbox.id).then_some(self.selected != Some(mailbox.id))
                })
                .await;
            // A command about all mailboxes does not fail because of one.
            return if wanted.is_some() { refreshed.map(|()| response) } else { Ok(response) };
        }

        let snapshot = account.snapshot();
        for mailbox in &virtuals.all {
            if snapshot.as_ref().is_some_and(|snapshot| !mailbox.is_shadowed(snapshot)) {
                request = mailbox.guard(request)?;
            }
        }

        let Some(mailbox) = virtuals.all.iter().find(|mailbox| mailbox.is_subject_of(&request)) else {
            let response = send(request).await;
            if self.is_following {
                refresh_loaded(account).await;
            }
            return response;
        };

        // The request may overtake the notice of another session's change.
        refresh_loaded(account).await;
        let is_expunge = matches!(request, Request::Change(Change::Expunge { .. }));
        let response = mailbox.execute(request, send).await;

        // An expunge also drops the messages that no longer match, as in Dovecot.
        let dropping = is_expunge.then_some(mailbox.id);
        let _ = account
            .refresh_virtual(move |mailbox| mailbox.view().map(|_| dropping == Some(mailbox.id)))
            .await;
        response
    }
}

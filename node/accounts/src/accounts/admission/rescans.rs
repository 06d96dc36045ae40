//! Decides when an account's store is scanned for changes by other programs.
//!
//! Clients ask for a scan with most read-only commands, and selected mailboxes are also scanned on a timer. No other
//! program writes to a dbox store, so its account answers from the snapshot without waking the owner's thread.

use std::sync::atomic::Ordering;

use account::api::{AccountResponse, Reply};
use account::{Owner, Refused, Request, Scan};

use crate::accounts::Account;
use crate::time;

impl Account {
    /// The reply to a rescan that can find nothing. Returns `None` if the owner has to see the request.
    pub(in crate::accounts) fn skip_rescan(&self, request: &Request) -> Option<AccountResponse> {
        let needs_owner = self.opened.needs_rescans.load(Ordering::Acquire) || !self.residence.is_awake();
        if request.scan().is_none() || needs_owner || self.has_moved() {
            return None;
        }

        let snapshot = self.servable_snapshot()?;
        // The owner refuses a mailbox that is gone.
        if let Request::Scan(Scan::Messages { mailbox: Some(id) }) = request {
            snapshot.by_id(*id)?;
        }

        self.times.used_us.store(time::unix_us(), Ordering::Relaxed);
        Some(AccountResponse { reply: Reply::Done, snapshot })
    }

    /// Makes the snapshots show the mail of all folders, for a caller that reads them without a scan.
    pub async fn finish_adoption(&self) -> Result<(), Refused> {
        let is_finished = || self.snapshot().is_some_and(|snapshot| snapshot.unadopted.is_empty());
        if is_finished() {
            return Ok(());
        }

        match self.request(Scan::Messages { mailbox: None }.into()).await {
            Err(refused) if !is_finished() => Err(refused),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    pub(in crate::accounts) fn rescan_is_due(&self, now_us: u64) -> bool {
        let since_us = now_us.saturating_sub(self.times.last_scan_us.load(Ordering::Relaxed));
        self.shared.observe_us > 0
            && since_us >= self.shared.observe_us
            && self.opened.needs_rescans.load(Ordering::Acquire)
            && self.activity.is_any_selected()
    }

    /// Scans the selected mailboxes, if that is due.
    pub(in crate::accounts) fn rescan_selected(&self, owner: &mut Owner) {
        if !self.rescan_is_due(time::unix_us()) {
            return;
        }
        self.times.last_scan_us.store(time::unix_us(), Ordering::Relaxed);
        let snapshot = owner.snapshot();
        let selected = self.activity.selected();
        let selected = selected.iter().filter_map(|name| Some(snapshot.by_name(name)?.view.as_ref()?.id));
        let rescans = selected.map(|id| Request::Scan(Scan::Messages { mailbox: Some(id) })).collect();
        for refused in self.commit_announced(owner, rescans).into_iter().filter_map(Result::err) {
            tracing::warn!(user = %self.user, %refused, "cannot rescan a mailbox for external changes");
        }
    }
}

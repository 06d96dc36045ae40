//! Waits briefly for a mailbox's home site to assign UIDs to new messages. If that site is unreachable, UIDs
//! are assigned locally so that clients are not blocked (R-U2, R-U3).

use std::sync::atomic::Ordering;
use std::time::Duration;

use account::api::AccountResponse;
use account::{Change, Numbering, Owner, Refused, Request, Scan};

use crate::accounts::Account;

/// Maximum time that a client waits for UIDs. The home site normally replies in one round trip.
const WAIT: Duration = Duration::from_secs(1);

/// Whether the client expects new messages to be visible in the reply. Deliveries do not wait for UIDs.
pub(in crate::accounts) fn waits_for_uids(request: &Request) -> bool {
    let appends = request.added().is_some_and(|append| !append.create);
    appends
        || matches!(
            request,
            Request::Change(Change::Copy { .. } | Change::Move { .. }) | Request::Scan(Scan::Messages { .. })
        )
}

impl Account {
    /// Adds the UIDs of the request's messages to the response, with a snapshot that shows them, if they arrive in
    /// time. A rescan has no messages of its own, and waits for all.
    pub(in crate::accounts) async fn wait_for_uids(&self, mut response: AccountResponse) -> AccountResponse {
        if response.snapshot.pending_uids == 0 {
            return response;
        }

        let deadline = crate::time::now() + WAIT;
        let mut snapshots = self.watch();
        loop {
            let Some(snapshot) = snapshots.borrow_and_update().clone() else { return response };
            if response.learn_uids(&snapshot) || snapshot.pending_uids == 0 {
                return AccountResponse { snapshot, ..response };
            }
            if !matches!(tokio::time::timeout_at(deadline.into(), snapshots.changed()).await, Ok(Ok(()))) {
                return response;
            }
        }
    }

    /// Whether a session or a webhook is waiting for new messages.
    fn has_audience(&self) -> bool {
        self.activity.sessions() > 0 || !self.announcements.awaited.lock().is_empty()
    }

    /// Whether messages are awaited that are still without UIDs.
    pub(in crate::accounts) fn needs_uids(&self) -> bool {
        self.has_audience() && self.times.pending_uids.load(Ordering::Relaxed) > 0
    }

    /// Assigns UIDs locally if the home site does not respond and the messages are awaited.
    pub(in crate::accounts) fn assign_fallback_uids(&self, owner: &mut Owner) {
        if !self.has_audience() || !owner.is_healthy() || !owner.has_assignable_uids() {
            return;
        }
        for refused in self
            .commit_announced(owner, vec![Request::Numbering(Numbering::AssignUids)])
            .into_iter()
            .filter_map(Result::err)
        {
            log(&self.user, &refused);
        }
    }
}

fn log(user: &str, refused: &Refused) {
    tracing::warn!(user, %refused, "cannot assign UIDs to new messages");
}

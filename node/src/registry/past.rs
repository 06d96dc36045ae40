//! Before a node does or shows anything in an account for the first time it hears what other sites have seen of it: if this one was put
//! back to a backup, nobody else can tell, and numbers would be given again that clients know (`replication.md` §11).
//!
//! Invariants
//! - Nobody waits for a site that does not answer.

use std::sync::Arc;
use std::time::Duration;

use account::Request;
use tokio::sync::watch;

use super::Account;
use crate::sites::Sites;

/// Other sites say what they have seen within one round trip, and within this or later.
const WAIT: Duration = Duration::from_secs(1);
/// What was forgotten here is given back within this.
pub const RETURN_WAIT: Duration = Duration::from_secs(10);

/// What other sites have said of the account since this node serves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Past {
    Unheard,
    /// They know of changes that were made here and are forgotten, and give them back.
    Returning,
    /// Nothing is forgotten, or nobody waits for it any more.
    Settled,
}

/// Of an account that this node begins to serve: what is waited for, and what its owners know.
pub(super) fn of_new(sites: &Sites, user: &str) -> (watch::Sender<Past>, Arc<account::past::Past>) {
    if sites.gives(user) {
        (watch::Sender::new(Past::Unheard), Arc::default())
    } else {
        (watch::Sender::new(Past::Settled), Arc::new(account::past::Past::known()))
    }
}

impl Account {
    /// What another site has said.
    pub fn hear_of_past(&self, past: Past) {
        // Messages of other sites may wait for their numbers.
        if past == Past::Settled && self.known_past.becomes_known() {
            self.schedule(|queue| queue.tick = true);
        }
        self.past.send_replace(past);
    }

    /// Nobody waits any longer. Whatever is done now has names and UIDs of its own (`account::past`).
    pub fn go_on_without_past(&self) {
        self.past.send_replace(Past::Settled);
    }

    /// Waits until this account's past is known, if somebody can say so and it matters.
    pub(super) async fn settle_past(&self, request: &Request) {
        if *self.past.borrow() == Past::Settled || !shows_or_changes(request) {
            return;
        }
        let mut past = self.past.subscribe();
        let heard = tokio::time::timeout(WAIT, async {
            tokio::select! {
                heard = past.wait_for(|past| *past != Past::Unheard) => heard.is_ok_and(|past| *past == Past::Returning),
                () = self.shared.sites.silence() => false,
            }
        });
        if heard.await == Ok(true) {
            // Whether it is back or not, it is waited for no longer.
            let _ = tokio::time::timeout(RETURN_WAIT, past.wait_for(|past| *past == Past::Settled)).await;
        }
        self.go_on_without_past();
    }
}

/// Other sites' questions are how it becomes known.
fn shows_or_changes(request: &Request) -> bool {
    !matches!(request, Request::Exchange(_) | Request::Settle | Request::Explain(_))
}

//! Before a node does or shows anything in an account for the first time it hears what other sites have seen of it: if this one was put
//! back to a backup, nobody else can tell, and numbers would be given again that clients know (`replication.md` §11).
//!
//! Invariants
//! - Nobody waits for a site that does not answer. But the past is not known without it: it may be the only one that had everything.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use account::Request;
use model::SiteId;
use tokio::sync::watch;

use super::Account;
use crate::sites::Sites;

/// Other sites say what they have seen within one round trip, and within this or later.
const WAIT: Duration = Duration::from_secs(1);
/// What was forgotten here is given back within this.
pub const RETURN_WAIT: Duration = Duration::from_secs(10);

/// What other sites have said of the account since this node serves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Past {
    Unheard,
    /// They know of changes that were made here and are forgotten, and give them back.
    Returning,
    /// Nothing is forgotten, or nobody waits for it any more.
    Settled,
}

/// What a node knows of the past of an account that it serves.
pub(super) struct Heard {
    /// What is waited for.
    awaited: watch::Sender<Past>,
    /// Sites that know nothing of this one's that this one does not, a bit for each slot.
    told: AtomicU16,
    /// What its owners go by.
    pub(super) known: Arc<account::past::Past>,
}

impl Heard {
    /// Of an account that this node begins to serve.
    pub(super) fn of_new(sites: &Sites, user: &str) -> Self {
        let (awaited, known) = match sites.gives(user) {
            false => (Past::Settled, account::past::Past::known()),
            true if sites.has_strict_uids => (Past::Unheard, account::past::Past::strict()),
            true => (Past::Unheard, account::past::Past::default()),
        };
        Self { awaited: watch::Sender::new(awaited), told: AtomicU16::new(0), known: Arc::new(known) }
    }
}

impl Account {
    /// Another site knows of changes that were made here and are forgotten.
    pub fn hear_of_loss(&self) {
        self.past.awaited.send_replace(Past::Returning);
    }

    /// That site knows of none, or of none any more.
    pub fn hear_of_no_loss(&self, site: SiteId) {
        let bit = 1 << site.slot();
        let told = self.past.told.fetch_or(bit, Ordering::AcqRel) | bit;
        let answering: Vec<bool> = self.shared.sites.untold(&self.user, told).collect();
        // Messages may wait for their numbers.
        if answering.is_empty() && self.past.known.becomes_known() {
            self.schedule(|queue| queue.tick = true);
        }
        if !answering.contains(&true) {
            self.go_on_without_past();
        }
    }

    /// Nobody waits any longer. Until all sites have told, whatever is done has names and UIDs of its own (`account::past`).
    pub fn go_on_without_past(&self) {
        let was = self.past.awaited.send_replace(Past::Settled);
        if was != Past::Settled && self.past.known.withholds_uids() {
            tracing::warn!(
                user = self.user,
                "new mail is not shown until other sites have said what they have seen of this account, since replication.strict_uids is \
                 set. It is taken, and kept. If a site stays away, start the nodes here without that setting"
            );
        }
    }

    /// Waits until this account's past is known, if somebody can say so and it matters.
    pub(super) async fn settle_past(&self, request: &Request) {
        if *self.past.awaited.borrow() == Past::Settled || !shows_or_changes(request) {
            return;
        }
        let mut past = self.past.awaited.subscribe();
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

//! Before a node does or shows anything in an account for the first time it hears what other sites have seen of it: if this one was put
//! back to a backup, nobody else can tell, and numbers would be given again that clients know (`replication.md` §11).
//! Before a new account is used, the node also agrees with those sites on its mailboxes.
//!
//! Invariants
//! - Nobody waits for a site that does not answer. But the past is not known without it: it may be the only one that had everything.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use account::exchange::{Ask, Told};
use account::{Reply, Request};
use model::{MailboxName, SiteId, VersionVector};
use tokio::sync::watch;

use super::Account;
use crate::sites::Sites;
use crate::time;

/// Other sites say what they have seen within one round trip, and within this or later.
const WAIT: Duration = Duration::from_secs(1);
/// What was forgotten here is given back within this.
pub const RETURN_WAIT: Duration = Duration::from_secs(10);
/// The first use of an account waits at most this long for the peer sites to agree on its mailboxes.
const AGREEMENT_WAIT: Duration = Duration::from_secs(3);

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
    /// Held during the agreement on new mailboxes, so that concurrent first uses wait for the same one.
    agreeing: tokio::sync::Mutex<()>,
}

impl Heard {
    /// Of an account that this node begins to serve.
    pub(super) fn of_new(sites: &Sites, user: &str) -> Self {
        let (awaited, known) = match sites.gives(user) {
            false => (Past::Settled, account::past::Past::known()),
            true if sites.has_strict_uids => (Past::Unheard, account::past::Past::strict()),
            true => (Past::Unheard, account::past::Past::default()),
        };
        let (told, agreeing) = Default::default();
        Self { awaited: watch::Sender::new(awaited), told, known: Arc::new(known), agreeing }
    }
}

impl Account {
    /// Gives a replicated account its missing INBOX and configured mailboxes: those of a peer site if one has them, and otherwise
    /// new ones, which the peers acknowledge before a client sees them.
    pub async fn agree_on_mailboxes(self: &Arc<Self>) -> Result<(), String> {
        let (known, sites) = (&self.past.known, &self.shared.sites);
        let until = time::now() + AGREEMENT_WAIT;
        let _agreeing = self.past.agreeing.lock().await;
        if !known.needs_agreement() {
            return Ok(());
        }
        let has_heard_peers = sites.agree(self, &VersionVector::default(), until).await;
        let done = match self.ask(Request::Exchange(Ask::FirstUse { has_heard_peers })).await {
            Ok(done) => done,
            // Mail stays readable while nothing can be committed, and the next use tries again.
            Err(_) if self.snapshot().is_some_and(|shown| shown.by_name(&MailboxName::inbox()).is_some()) => {
                return Ok(());
            }
            Err(refused) => return Err(refused.to_string()),
        };
        if let Reply::Exchanged(Told::Joined { version, .. }) = done.reply {
            sites.agree(self, &version, until).await;
        }
        known.end_agreement();
        Ok(())
    }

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

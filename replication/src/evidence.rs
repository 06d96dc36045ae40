//! What a node can prove about the peer sites' copies of its accounts, for the site's verdict.
//!
//! Invariant: every account that has a witness is counted, whether or not the user database knows it.

use std::time::{Duration, Instant};

use config::ReplicationMode;
use model::ownership::OwnerNode;

use crate::exchange::CatalogAgreement;
use crate::host::{GenerationId, Host};
use crate::peer::stream_summary::StreamSummary;
use crate::replicator::{PeerSite, Replicator};
use crate::status::SiteStatus;
use crate::time;

/// A node with more accounts than this does not look at all of them for each verdict.
const SEARCHED_ACCOUNTS_MAX: usize = 1000;
const SEARCH_TTL: Duration = Duration::from_secs(300);

/// An account that cannot be sent until an operator acts.
#[derive(Clone, Debug)]
pub struct StrandedAccount {
    pub user: String,
    pub why: &'static str,
}

#[derive(Debug, Default)]
pub struct PeerEvidence {
    /// Of the accounts that are behind, it lists only those whose last attempt has failed.
    pub link: SiteStatus,
    /// False until an attempt to reach the peer has failed. A link is down before the first one too.
    pub has_failed: bool,
    pub catalog: CatalogAgreement,
    /// Accounts that the peer has not acknowledged since it could last have lost data, apart from those below.
    pub unconfirmed: usize,
    pub stranded: Vec<StrandedAccount>,
    /// Accounts that cannot be sent because their names are not known.
    pub nameless: usize,
    pub listing_error: Option<String>,
    /// True while the peer sends back changes that this site has lost.
    pub is_returning_changes: bool,
    /// Accounts whose state at the peer the removal guard has rejected.
    pub guarded: i64,
    pub is_full: bool,
    /// The distance between the two clocks, in either direction.
    pub skew_s: u64,
}

impl Replicator {
    pub fn evidence(&self) -> impl Iterator<Item = PeerEvidence> {
        self.peers.iter().map(|peer| {
            let now_ms = self.now_ms();
            let skew_ms =
                peer.clock.unix_ms(now_ms).map_or(0, |theirs| theirs.abs_diff(time::unix_us() / 1000));

            // The scan's progress is read first, so that the streams of the accounts that it counts have started.
            let looked = self.catch_up_status(peer);
            let StreamSummary { lag_seconds, failing, is_returning_changes } = peer.stream_summary(self.slot);

            PeerEvidence {
                link: SiteStatus { looked, lag_seconds, behind: failing, ..peer.link_status() },
                has_failed: peer.last_failure.lock().is_some(),
                catalog: self.catalog_agreement(peer),
                is_returning_changes,
                guarded: peer.peer_metrics.guarded.get(),
                is_full: !peer.has_free_space(now_ms),
                skew_s: skew_ms / 1000,
                ..self.unsent_accounts(peer)
            }
        })
    }

    fn unsent_accounts(&self, peer: &PeerSite) -> PeerEvidence {
        let mut evidence = PeerEvidence::default();
        let Some(host) = self.host.get() else { return evidence };
        if !peer.policy.sends_any() {
            return evidence;
        }

        let unsent = peer.unsettled(&**host);
        let progress = self.progress.lock();
        evidence.listing_error.clone_from(&progress.listing_error);
        for id in unsent {
            if let Some(stranded) = progress.stranded.get(&id) {
                evidence.stranded.push(stranded.clone());
            } else if progress.nameless.contains(&id.account) {
                evidence.nameless += 1;
            } else {
                evidence.unconfirmed += 1;
            }
        }
        evidence
    }

    /// Whether `semi-require` defers new mail, apart from that of users with a mode of their own.
    pub fn defers_mail(&self) -> bool {
        let can_confirm = |peer: &PeerSite| {
            let is_awaited = peer.mode.is_semi_sync() && peer.policy.sends_any();
            is_awaited && *peer.up.borrow() && peer.has_free_space(self.now_ms())
        };
        self.peers.iter().any(|peer| peer.mode == ReplicationMode::SemiRequire)
            && !self.peers.iter().any(|peer| can_confirm(peer))
    }
}

/// A search for the accounts that a peer has not acknowledged.
pub(crate) struct UnsettledAccounts {
    accounts: Vec<GenerationId>,
    /// The versions of what can unsettle an account: the peer's discarded positions, and ownership.
    versions: [u64; 2],
    until: Instant,
}

impl PeerSite {
    /// A large node looks at all its accounts once, and after that only at those that were unsettled. A new account
    /// shows by its stream.
    fn unsettled(&self, host: &dyn Host) -> Vec<GenerationId> {
        let versions = [self.acked.discards(), *host.ownership_version().borrow()];
        let mut last = self.unsettled.lock();
        let mut search = last
            .take()
            .filter(|last| last.versions == versions && time::now() < last.until)
            .unwrap_or_else(|| {
                let mut stored = host.stored_accounts();
                let until = time::now()
                    + if stored.len() > SEARCHED_ACCOUNTS_MAX { SEARCH_TTL } else { Duration::ZERO };
                stored.retain(|account| !matches!(host.owner(*account), OwnerNode::Node(_)));

                let current = |account| GenerationId::current(host.catalog(), account);
                UnsettledAccounts { accounts: stored.into_iter().map(current).collect(), versions, until }
            });

        search.accounts.retain(|id| !self.acked.is_settled(*id));
        search.accounts.shrink_to_fit();
        last.insert(search).accounts.clone()
    }
}

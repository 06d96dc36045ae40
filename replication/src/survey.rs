//! Finds the accounts that are equal at two sites, without opening them at either. This is how sites agree after a
//! restart or a long outage of the link.
//!
//! Invariants:
//! - The peer reports what it has now (R-JR5). A restored site reports an older version, or none.
//! - An account that either site cannot describe is left to a stream, as is every account if the survey fails.
//! - For a peer that is down, only the accounts that were closed with changes unsent are left to a stream.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use catalog::Entry;
use model::user_pattern::AccountNames;
use model::{AccountId, SiteId, VersionVector};
use parking_lot::Mutex;
use rpc::replication::{self, SurveyedAccount};

use crate::error::ReplicationError;
use crate::host::{ClosedVersion, GenerationId, Host};
use crate::replicator::{PeerSite, Replicator};
use crate::{time, wire};

const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const ATTEMPTS: u32 = 3;

/// The outcome of the surveys for accounts that have not been used since.
#[derive(Default)]
pub(crate) struct SurveyReports(Mutex<HashMap<GenerationId, SurveyReport>>);

#[derive(Clone, Copy, Default)]
struct SurveyReport {
    /// The end of the account's journal at the time.
    lsn: u64,
    /// The peers that had no change that was made and lost here, with one bit per site slot.
    sites: u16,
}

impl SurveyReports {
    fn add(&self, account: GenerationId, lsn: u64, site: SiteId) {
        let mut reports = self.0.lock();
        let report = reports.entry(account).or_default();
        if report.lsn != lsn {
            *report = SurveyReport { lsn, sites: 0 };
        }
        report.sites |= 1 << site.slot();
    }
}

impl Replicator {
    /// The peer sites that have ruled out a rollback of the account as it is now, with one bit per site slot. The
    /// caller's rollback check keeps the result from then on.
    pub fn take_surveyed_sites(&self, account: GenerationId) -> u16 {
        let Some(report) = self.surveys.0.lock().remove(&account) else { return 0 };
        let is_current = self.host.get().is_some_and(|host| host.last_record(account.account) == report.lsn);
        if is_current { report.sites } else { 0 }
    }

    /// Takes such a result back. It holds until the account changes.
    pub fn keep_surveyed_sites(&self, account: GenerationId, sites: u16) {
        if let Some(host) = self.host.get().filter(|_| sites != 0) {
            let report = SurveyReport { lsn: host.last_record(account.account), sites };
            self.surveys.0.lock().insert(account, report);
        }
    }

    /// Asks the peers about those of `accounts` that they are not known to have. Returns the ones that need no stream.
    pub(crate) async fn survey(&self, host: &dyn Host, accounts: &[AccountId]) -> HashSet<AccountId> {
        let entries: Vec<Entry> = accounts.iter().filter_map(|id| settled_entry(host, *id)).collect();
        let resets = || self.peers.iter().map(|peer| peer.acked.resets()).sum::<u64>();

        // A late heartbeat can look like a peer's restart, which voids the answers.
        for _ in 0..ATTEMPTS {
            let before = resets();
            let closed = self.ask_peers(host, &entries).await;
            let mut equal = self.settle_equal(host, &entries);
            if resets() == before {
                equal.extend(self.postpone_for_outage(host, &closed));
                return equal;
            }
        }
        HashSet::new()
    }

    /// Returns the accounts that a peer was not known to have, and whose versions this site knows.
    async fn ask_peers(&self, host: &dyn Host, entries: &[Entry]) -> Vec<(Entry, ClosedVersion)> {
        let is_lacking = |entry: &&Entry| self.lacking_peers(host, entry).next().is_some();
        let entries: Vec<Entry> = entries.iter().filter(is_lacking).cloned().collect();
        if entries.is_empty() {
            return Vec::new();
        }

        let versions = host.closed_versions(&entries).await.unwrap_or_default();
        let closed: Vec<(Entry, ClosedVersion)> = entries
            .into_iter()
            .zip(versions)
            .filter_map(|(entry, version)| Some((entry, version?)))
            .collect();
        for peer in &self.peers {
            if let Err(why) = self.survey_peer(host, peer, &closed).await {
                tracing::debug!(site = peer.name, %why, "the survey failed; the accounts will be opened");
            }
        }
        closed
    }

    /// The accounts that had nothing to send, and that only peers which are down could lack.
    fn postpone_for_outage(&self, host: &dyn Host, closed: &[(Entry, ClosedVersion)]) -> Vec<AccountId> {
        let mut postponed = Vec::new();
        for (entry, _) in closed.iter().filter(|(_, version)| !version.had_unsent) {
            let lacking: Vec<_> = self.lacking_peers(host, entry).collect();
            if !lacking.is_empty() && lacking.iter().all(|peer| peer.is_down()) {
                for peer in lacking {
                    peer.is_unscanned.store(true, Ordering::Relaxed);
                }
                postponed.push(entry.record.id());
            }
        }
        postponed
    }

    /// Whether a peer that gets the user's changes has not acknowledged the journal up to `lsn`.
    pub fn has_unsent(&self, account: GenerationId, names: &AccountNames, lsn: u64) -> bool {
        self.peers.iter().any(|peer| peer.policy.sends(names) && !peer.acked.covers(account, lsn))
    }

    /// The accounts that all peers are known to have, and that are not due for a comparison.
    fn settle_equal(&self, host: &dyn Host, entries: &[Entry]) -> HashSet<AccountId> {
        let is_equal = |entry: &&Entry| {
            host.last_record(entry.record.id()) > 0 && self.lacking_peers(host, entry).next().is_none()
        };

        let mut equal = HashSet::new();
        for entry in entries.iter().filter(is_equal) {
            for peer in &self.peers {
                peer.acked.settle(generation_id(entry));
            }
            equal.insert(entry.record.id());
        }

        let unix_ms = time::unix_us() / 1000;
        let is_due =
            |account| self.peers.iter().any(|peer| !peer.is_down() && peer.scrub.is_due(account, unix_ms));
        equal.retain(|account| !is_due(*account));
        equal
    }

    /// The peers that get the account's changes, and are not known to have them all.
    fn lacking_peers(&self, host: &dyn Host, entry: &Entry) -> impl Iterator<Item = &PeerSite> {
        let id = generation_id(entry);
        let lsn = host.last_record(id.account);
        let peers = self.peers.iter().map(|peer| &**peer);
        let names = host.catalog().read().names_of(entry);
        peers.filter(move |peer| peer.policy.sends(&names) && !peer.acked.covers(id, lsn))
    }

    async fn survey_peer(
        &self,
        host: &dyn Host,
        peer: &PeerSite,
        closed: &[(Entry, ClosedVersion)],
    ) -> Result<(), ReplicationError> {
        let sent: Vec<_> = closed
            .iter()
            .filter(|(entry, _)| peer.policy.sends(&host.catalog().read().names_of(entry)))
            .collect();
        if sent.is_empty() || !*peer.up.borrow() {
            return Ok(());
        }

        let ids: Vec<_> = sent.iter().map(|(entry, _)| generation_id(entry)).collect();
        let asked: Vec<_> = ids
            .iter()
            .map(|id| SurveyedAccount { account: *id.account.as_bytes(), deleted_us: id.generation })
            .collect();
        let channel = peer.any.borrow().clone();
        let answer = tokio::time::timeout(CALL_TIMEOUT, replication::survey(channel, &asked)).await;
        let versions =
            answer.map_err(|_| ReplicationError::Timeout)?.map_err(|why| ReplicationError::Peer(why.0))?;

        for ((id, (_, ours)), theirs) in ids.into_iter().zip(sent).zip(versions) {
            if wire::decode_version(&theirs)
                .is_ok_and(|theirs| needs_no_stream(self.slot, &ours.seen, &theirs))
            {
                peer.acked.record(id, ours.lsn);
                self.surveys.add(id, ours.lsn, peer.slot);
            }
        }
        Ok(())
    }
}

impl PeerSite {
    /// Answers this peer's survey.
    pub(crate) async fn report_versions(
        &self,
        host: &dyn Host,
        accounts: &[SurveyedAccount],
    ) -> Result<Vec<Bytes>, ReplicationError> {
        let accepted = |asked: &SurveyedAccount| {
            let entry = settled_entry(host, AccountId::from_bytes(asked.account))?;
            let is_asked = entry.record.generation() == asked.deleted_us;
            let names = host.catalog().read().names_of(&entry);
            (is_asked && self.policy.accepts(&names)).then_some(entry)
        };
        let entries: Vec<Entry> = accounts.iter().filter_map(accepted).collect();

        let versions = host.closed_versions(&entries).await?;
        let mut encoded = HashMap::new();
        for (entry, version) in entries.iter().zip(versions) {
            if let Some(bytes) = version.and_then(|version| wire::encode_version(&version.seen).ok()) {
                encoded.insert(*entry.record.id().as_bytes(), Bytes::from(bytes));
            }
        }
        Ok(accounts.iter().map(|asked| encoded.remove(&asked.account).unwrap_or_default()).collect())
    }
}

/// Whether the peer has all of this site's operations, and none that were made and lost here.
fn needs_no_stream(site: SiteId, ours: &VersionVector, theirs: &VersionVector) -> bool {
    theirs.covers_all(ours) && ours.of(site).eq(theirs.of(site))
}

/// The catalog's entry, if this site has files of the account and no deletion or rename to carry out.
fn settled_entry(host: &dyn Host, account: AccountId) -> Option<Entry> {
    let entry = host.catalog().read().get(account)?;
    let is_settled = !entry.is_deletion_pending() && !entry.is_rename_pending();
    (is_settled && entry.stored().is_some()).then_some(entry)
}

fn generation_id(entry: &Entry) -> GenerationId {
    GenerationId { account: entry.record.id(), generation: entry.record.generation() }
}

#[cfg(test)]
mod tests {
    use model::ReplicaId;

    use super::*;

    /// A version with one operation for each site slot and content digest.
    fn version(operations: &[(u8, u64)]) -> VersionVector {
        let mut version = VersionVector::default();
        for (slot, digest) in operations {
            let dot = version.next_dot(ReplicaId::new(SiteId::new(*slot).unwrap(), 1)).unwrap();
            assert!(version.advance(dot, *digest));
        }
        version
    }

    #[test]
    fn only_a_peer_with_everything_and_no_lost_change_needs_no_stream() {
        let ours = version(&[(0, 1), (1, 2)]);
        let skips = |theirs| needs_no_stream(SiteId::new(0).unwrap(), &ours, &version(theirs));

        assert!(skips(&[(0, 1), (1, 2)]));
        assert!(skips(&[(0, 1), (1, 2), (1, 3)]), "the peer sends its own change");
        assert!(!skips(&[(0, 1)]), "the peer has lost its own change");
        assert!(!skips(&[(1, 2)]), "the peer lacks a change");
        assert!(!skips(&[(0, 1), (1, 2), (0, 3)]), "this site has lost a change");
        assert!(!skips(&[(0, 9), (1, 2)]), "the history has forked");
    }
}

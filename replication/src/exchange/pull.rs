//! Fetches the shards of a peer's catalog that this node lacks, and answers such calls.
//!
//! Invariants:
//! - A shard is fetched only if its digest differs from this node's and from the one last fetched. Sites that
//!   share only some accounts therefore fall silent too.
//! - The records of a round become visible together, because a name can depend on several of them.

use std::time::Duration;

use catalog::{AccountRecord, SHARDS, coding};
use rpc::peer::Channel;
use rpc::replication::{self, CatalogPage};

use super::combine;
use super::permission::is_news;
use crate::error::ReplicationError;
use crate::host::Host;
use crate::replicator::PeerSite;
use crate::time;

/// A page ends with the shard in which it has examined this many records.
const PAGE_RECORDS: usize = 4096;
/// One new account makes a whole shard differ. This pause bounds the traffic while many are created.
const REST_PER_RECORD: Duration = Duration::from_micros(200);
/// A volume that hangs here must not keep the peer's gate closed.
const REFRESH_WAIT: Duration = Duration::from_secs(1);

/// Looks at each reply to a heartbeat, and pulls if necessary.
pub(crate) async fn run(host: &dyn Host, peer: &PeerSite) {
    let exchange = &peer.exchange;
    let mut replies = exchange.replies.subscribe();
    let mut rested = time::now();
    while replies.changed().await.is_ok() {
        let closing = exchange.gate.closing();
        if !peer.policy.accepts_any() || (closing.is_none() && time::now() < rested) {
            continue;
        }

        let is_current = {
            let state = exchange.state.lock();
            state.reported.is_some_and(|theirs| state.pulled.as_ref().map(combine) == Some(theirs.own))
        };
        let began = time::now();
        let channel = peer.any.borrow().clone();
        let fetched = if is_current && closing.is_none() { Ok(0) } else { peer.pull(host, channel).await };

        let outcome = match fetched {
            Ok(records) => {
                rested = time::now() + REST_PER_RECORD.saturating_mul(records as u32);
                if let Some(closing) = closing {
                    exchange.gate.open_after(closing);
                }
                peer.retry_refused(host).await
            }
            Err(error) => {
                if let Some(closing) = closing {
                    exchange.gate.note_failure(closing, began, time::now());
                }
                Err(error)
            }
        };
        peer.record_round(&mut exchange.state.lock().pull_error, outcome);
    }
}

impl PeerSite {
    /// Runs one round, and returns the number of records that it fetched.
    async fn pull(&self, host: &dyn Host, channel: Channel) -> Result<usize, ReplicationError> {
        let run = self.exchange.state.lock().run;
        let mut theirs = digests_of(&self.fetch(&channel, &[]).await?)?;
        if !self.wanted_shards(host, &theirs).is_empty() {
            // Another node of this site may have pulled them.
            refresh_briefly(host).await;
        }

        let mut wanted = self.wanted_shards(host, &theirs);
        let mut news = Vec::new();
        let mut fetched = 0;
        while !wanted.is_empty() {
            let page = self.fetch(&channel, &wanted).await?;
            let digests = digests_of(&page)?;
            if !(1..=wanted.len()).contains(&page.shards) {
                return Err(ReplicationError::InvalidCatalog);
            }
            for shard in wanted.drain(..page.shards).map(usize::from) {
                theirs[shard] = digests[shard];
            }

            let mut records: Vec<AccountRecord> = coding::decode(&page.records)?;
            fetched += records.len();
            let table = host.catalog().read();
            records.retain(|record| is_news(&table, record) && self.policy.accepts_record(&table, record));
            news.append(&mut records);
        }

        self.merge_permitted(host, news).await?;

        let mut state = self.exchange.state.lock();
        if state.run == run {
            state.pulled = Some(theirs);
        }
        Ok(fetched)
    }

    async fn fetch(&self, channel: &Channel, shards: &[u8]) -> Result<CatalogPage, ReplicationError> {
        self.while_up(async { Ok(replication::pull(channel.clone(), shards).await?) }).await
    }

    fn wanted_shards(&self, host: &dyn Host, theirs: &[u64; SHARDS]) -> Vec<u8> {
        let own = *host.catalog().read().digests();
        let pulled = self.exchange.state.lock().pulled.unwrap_or([0; SHARDS]);
        let differs = |shard: usize| theirs[shard] != own[shard] && theirs[shard] != pulled[shard];
        (0..=u8::MAX).filter(|shard| differs(usize::from(*shard))).collect()
    }

    /// Fails while a record remains that the peer may not send.
    async fn retry_refused(&self, host: &dyn Host) -> Result<(), ReplicationError> {
        let refused: Vec<_> = self.exchange.state.lock().refused.values().cloned().collect();
        self.merge_permitted(host, refused.clone()).await?;

        {
            let table = host.catalog().read();
            self.exchange.state.lock().refused.retain(|_, record| is_news(&table, record));
        }
        for record in &refused {
            self.policy.check_record(host, record).await.map_err(|why| why.for_user(record.name()))?;
        }
        Ok(())
    }

    /// Merges what the peer may send, and keeps the other records for later.
    async fn merge_permitted(
        &self,
        host: &dyn Host,
        records: Vec<AccountRecord>,
    ) -> Result<(), ReplicationError> {
        let mut permitted = Vec::new();
        for record in records {
            if self.policy.check_record(host, &record).await.is_ok() {
                permitted.push(record);
            } else {
                self.exchange.state.lock().refused.insert(record.id(), record);
            }
        }

        if !permitted.is_empty() {
            host.commit(permitted).await?;
        }
        Ok(())
    }

    /// Answers the peer's call for these shards.
    pub(crate) async fn catalog_page(
        &self,
        host: &dyn Host,
        wanted: &[u8],
    ) -> Result<CatalogPage, ReplicationError> {
        if wanted.is_empty() {
            // A round begins, and must see what the other nodes have recorded.
            refresh_briefly(host).await;
        }

        let table = host.catalog().read();
        let mut entries = Vec::new();
        let mut shards = 0;
        while shards < wanted.len() && entries.len() < PAGE_RECORDS {
            entries.extend(table.shard(wanted[shards]));
            shards += 1;
        }

        let shared = entries.iter().filter(|entry| self.policy.sends_record(&table, entry));
        let records = coding::encode(&shared.map(|entry| &entry.record).collect::<Vec<_>>())?;
        Ok(CatalogPage { digests: table.digests().to_vec(), shards, records: records.into() })
    }
}

fn digests_of(page: &CatalogPage) -> Result<[u64; SHARDS], ReplicationError> {
    page.digests.as_slice().try_into().map_err(|_| ReplicationError::InvalidCatalog)
}

/// After a failure, the catalog in memory is used. The next poll changes its digest, which starts another round.
async fn refresh_briefly(host: &dyn Host) {
    let _ = tokio::time::timeout(REFRESH_WAIT, host.refresh_catalog()).await;
}

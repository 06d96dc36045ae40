//! The catch-up scan, which finds unreplicated changes that have no running stream.
//!
//! Such changes remain when a node dies before sending them, or when a peer is added to a site that already
//! has accounts.
//!
//! Invariants:
//! - All accounts are rescanned soon after a peer returns, unless it has run all along. It may have lost everything.
//! - Newly acquired buckets go first, even during a round. Within them, the most recently changed accounts go
//!   first, because those are the most likely to have unsent changes.
//! - A bucket that left and returned has a new epoch and is treated as newly acquired, however briefly it was
//!   away.
//! - An account's change time and journal position come from its witness, without opening it. An account that
//!   the peers are known to have in full is skipped, as is one that a [survey](crate::survey) finds equal.
//! - If the survey has passed over accounts because a peer was down, the scan starts again when that peer returns.
//! - Accounts are opened no faster than their streams get a place in the [window](super::window).
//! - A node reports a complete scan only if it has checked each of its accounts since acquiring it.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use auth::UserRecord;
use catalog::Generation;
use model::AccountId;
use model::ownership::OwnerNode;
use model::user::account_id;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, watch};

use super::candidates::{Candidate, Candidates, Listing, stored_entry};
use super::catch_up_queue::CatchUpQueue;
use super::coverage::{BucketEpochs, BucketUsers, Coverage, UserCount};
use crate::error::ReplicationError;
use crate::evidence::StrandedAccount;
use crate::host::{GenerationId, Host};
use crate::replicator::{PEER_POLL, PeerSite, Replicator};
use crate::{Lane, time};

/// Pause after a check that has opened its account or has failed, to limit the effect on users.
const PAUSE: Duration = Duration::from_millis(20);
/// Accounts checked concurrently, so that one slow open does not block the others.
const CONCURRENCY: usize = 4;
/// Delay before ownership is read again, because it changes in bursts.
const DEBOUNCE: Duration = Duration::from_secs(1);
/// Interval between rounds if nothing changes.
const ROUND_INTERVAL: Duration = Duration::from_secs(3600);
/// The least time between two rounds, for each bucket that has users.
const REST_PER_BUCKET: Duration = Duration::from_millis(50);
/// The longest interval between rounds if a peer has returned and may have lost data.
const ROUND_AFTER_OUTAGE: Duration = Duration::from_secs(300);
/// How long the user list is cached. Also the first retry delay for accounts that could not be checked.
const USER_LIST_TTL: Duration = Duration::from_secs(10);

/// The progress of a node's catch-up scan. The replication state of unchecked accounts is unknown.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CatchUpStatus {
    /// True if the node has checked every account that it owns.
    pub all: bool,
    pub at: usize,
    pub of: usize,
    /// The last error that prevented a check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
}

/// The scan state from which the status is computed.
#[derive(Default)]
pub(crate) struct CatchUpProgress {
    coverage: Coverage,
    /// Number of accounts checked since a bucket was last acquired.
    at: usize,
    error: Option<String>,
    /// Why the last listing of users failed or is useless.
    pub(crate) listing_error: Option<String>,
    /// Accounts that have a witness, but that neither the catalog nor the listing has.
    pub(crate) nameless: HashSet<AccountId>,
    /// Accounts that the scan cannot send.
    pub(crate) stranded: HashMap<GenerationId, StrandedAccount>,
    /// Accounts to check before the next round.
    requested: Vec<AccountId>,
    /// Users whose check failed and must be retried.
    left: Vec<Candidate>,
    /// Users whose check failed and whose account has not been opened since.
    unopened: BTreeSet<String>,
}

impl Replicator {
    /// Reports that an account was opened. If its check had failed, the scan retries now instead of waiting
    /// out its backoff.
    pub fn on_account_opened(&self, user: &str) {
        if self.progress.lock().unopened.remove(user) {
            self.wake_catch_up.notify_one();
        }
    }

    /// Has the scan look at an account whose stream has ended early.
    pub(crate) fn check_again(&self, account: AccountId) {
        if self.host.get().is_some_and(|host| host.owner(account) == OwnerNode::Local) {
            self.progress.lock().requested.push(account);
            self.wake_catch_up.notify_one();
        }
    }

    pub(crate) fn catch_up_status(&self, peer: &PeerSite) -> CatchUpStatus {
        let mut progress = self.progress.lock();
        let error = progress.listing_error.clone().or_else(|| progress.error.clone());
        let count = |host: &Arc<dyn Host>| {
            progress.coverage.count(host.ownership_version(), |account| host.owner(account))
        };
        let Some(UserCount { owned, checked, is_any_unowned }) = self.host.get().and_then(count) else {
            return CatchUpStatus { trouble: error, ..CatchUpStatus::default() };
        };

        let is_unscanned = peer.is_unscanned.load(Ordering::Relaxed);
        CatchUpStatus {
            all: checked == owned && !is_any_unowned && progress.listing_error.is_none() && !is_unscanned,
            at: if is_unscanned { 0 } else { checked.max(progress.at.min(owned)) },
            of: owned,
            trouble: error,
        }
    }
}

pub(crate) async fn run(replicator: Arc<Replicator>, host: Arc<dyn Host>) {
    CatchUpScan { replicator, host, concurrency: Arc::new(Semaphore::new(CONCURRENCY)) }.scan_loop().await;
}

struct CatchUpScan {
    replicator: Arc<Replicator>,
    host: Arc<dyn Host>,
    concurrency: Arc<Semaphore>,
}

/// The accounts and users of each bucket.
type UsersByBucket = BTreeMap<u16, Vec<(AccountId, Candidate)>>;

impl CatchUpScan {
    async fn scan_loop(&self) {
        let mut version = self.host.ownership_version();
        let mut users = UsersByBucket::new();
        let mut listed = None::<Instant>;
        let mut queue = CatchUpQueue::default();
        let mut round = time::now();
        let mut again = USER_LIST_TTL;
        let mut began = None::<Instant>;
        let mut list = Listing::default();
        // True if buckets were acquired since the users were listed. They may have users that the list lacks.
        let mut is_unsure = false;

        loop {
            version.borrow_and_update();
            let looked = time::now();
            // A small site can afford to look again at once.
            let rest = REST_PER_BUCKET.saturating_mul(users.len() as u32).max(DEBOUNCE);
            if self.replicator.has_come.swap(false, Ordering::Relaxed) {
                round = round.min(began.map_or(looked, |began| began + rest.min(ROUND_AFTER_OUTAGE)));
            }
            if self.has_unscanned_peer_returned() {
                round = looked;
            }

            if looked >= round || listed.is_none_or(|listed| looked.duration_since(listed) >= USER_LIST_TTL) {
                let all = self.users(&mut list).await;
                if looked < round {
                    self.queue_new_users(&users, &all, &mut queue);
                }
                users = all;
                listed = Some(looked);
                is_unsure = false;
            }
            if looked >= round {
                self.begin_round(&mut queue);
                began = Some(looked);
                round = looked + ROUND_INTERVAL;
            }

            let taken = self.queue_acquired(&users, &mut queue);
            if !taken.is_empty() {
                again = USER_LIST_TTL;
            }
            is_unsure |= listed != Some(looked) && !taken.is_empty();

            self.queue_requested(&mut queue);
            while !queue.is_empty() {
                self.check_next(&mut queue).await;
                if version.has_changed().unwrap_or(false) && looked.elapsed() > DEBOUNCE {
                    break;
                }
            }
            if !queue.is_empty() {
                continue;
            }
            queue.is_round_new = false;

            let Some(has_looked) = self.finish_checks(&mut queue, &mut version).await else {
                // An ownership change must not increase the backoff, because rebalancing can last for
                // minutes.
                tokio::time::sleep(DEBOUNCE).await;
                continue;
            };

            if self.has_unscanned_peer_returned() {
                continue;
            }

            let mut until = if has_looked && !is_unsure {
                self.replicator.progress.lock().coverage.set_checked(queue.held.clone());
                round
            } else {
                let next = time::now() + again;
                // Only a failure backs off. A recently acquired bucket just waits for the next user list.
                again = if has_looked { USER_LIST_TTL } else { (again * 2).min(ROUND_INTERVAL) };
                next.min(round)
            };
            if self.replicator.progress.lock().listing_error.is_some() {
                until = until.min(time::now() + rest.clamp(USER_LIST_TTL, ROUND_AFTER_OUTAGE));
            }
            if !self.wait(&mut version, until, &users, &mut queue).await {
                return;
            }
        }
    }

    fn has_unscanned_peer_returned(&self) -> bool {
        let peers = &self.replicator.peers;
        peers.iter().any(|peer| peer.is_unscanned.load(Ordering::Relaxed) && *peer.up.borrow())
    }

    fn begin_round(&self, queue: &mut CatchUpQueue) {
        queue.begin_round();
        let mut progress = self.replicator.progress.lock();
        for peer in self.replicator.peers.iter().filter(|peer| *peer.up.borrow()) {
            if peer.is_unscanned.swap(false, Ordering::Relaxed) {
                progress.coverage.set_checked(BucketEpochs::new());
            }
        }
    }

    /// Surveys the front of the queue and drops its equal accounts, or else checks the next user.
    async fn check_next(&self, queue: &mut CatchUpQueue) {
        let peers = &self.replicator.peers;
        let is_unready = |peer: &Arc<PeerSite>| {
            if *peer.up.borrow() { peer.window.is_backlog_full() } else { !peer.is_down() }
        };
        if peers.iter().any(is_unready) {
            return tokio::time::sleep(PEER_POLL).await;
        }
        if std::mem::take(&mut queue.is_round_new) {
            // This round covers the peers that have come so far, as at the node's start.
            self.replicator.has_come.store(false, Ordering::Relaxed);
        }

        if let Some(accounts) = queue.begin_survey() {
            let equal = self.replicator.survey(&*self.host, &accounts).await;
            queue.remove_surveyed(&equal);

            let mut progress = self.replicator.progress.lock();
            progress.at += equal.len();
            progress.stranded.retain(|id, _| !equal.contains(&id.account));
        } else if let Some(user) = queue.next() {
            self.spawn_check(user).await;
        }
    }

    /// Waits for the running checks and requeues those that failed. Returns whether all succeeded, or `None`
    /// if ownership changes first.
    async fn finish_checks(
        &self,
        queue: &mut CatchUpQueue,
        version: &mut watch::Receiver<u64>,
    ) -> Option<bool> {
        tokio::select! {
            biased;
            // The semaphore is never closed.
            _all = self.concurrency.acquire_many(CONCURRENCY as u32) => {}
            Ok(()) = version.changed() => return None,
        }

        let mut progress = self.replicator.progress.lock();
        let left = std::mem::take(&mut progress.left);
        let is_done = left.is_empty();
        if is_done {
            progress.error = None;
        }
        for user in left {
            queue.add(user, 0);
        }
        Some(is_done)
    }

    /// Waits until this node's buckets change, `until` passes or the scan is woken. Returns `false` on
    /// shutdown.
    async fn wait(
        &self,
        version: &mut watch::Receiver<u64>,
        until: Instant,
        users: &UsersByBucket,
        queue: &mut CatchUpQueue,
    ) -> bool {
        loop {
            tokio::select! {
                changed = version.changed() => {
                    tokio::time::sleep(DEBOUNCE).await;
                    if changed.is_err() {
                        return false;
                    }

                    let held = self.owned_buckets(users);
                    if !queue.has_only(&held) {
                        return true;
                    }
                    self.replicator.progress.lock().coverage.follow(&held);
                    queue.held = held;
                }
                () = tokio::time::sleep_until(until.into()) => return true,
                () = self.replicator.wake_catch_up.notified() => return true,
                () = self.await_names() => return true,
            }
        }
    }

    /// Waits until the catalog, which is filled in the background after an upgrade, has some of the nameless
    /// accounts. Requests their check.
    async fn await_names(&self) {
        let mut changes = self.host.catalog().changes();
        loop {
            {
                let progress = &mut *self.replicator.progress.lock();
                let named =
                    progress.nameless.extract_if(|account| stored_entry(&*self.host, *account).is_some());
                progress.requested.extend(named);
                if !progress.requested.is_empty() {
                    return;
                }
            }
            // The catalog outlives the scan.
            let _ = changes.changed().await;
            tokio::time::sleep(DEBOUNCE).await;
        }
    }

    fn queue_requested(&self, queue: &mut CatchUpQueue) {
        let requested = std::mem::take(&mut self.replicator.progress.lock().requested);
        for account in requested {
            queue.add(Candidate::Stored(account), self.host.last_change(account));
        }
    }

    /// Lists the users by bucket, and publishes what the listing lacks.
    async fn users(&self, list: &mut Listing) -> UsersByBucket {
        let error = list.refresh(&*self.host).await.err().map(|why| why.to_string());
        if let Some(why) = &error {
            tracing::warn!(why, "cannot list users; homes that were never opened are not replicated");
        }

        let Candidates { by_id, nameless } = list.candidates(&*self.host);
        let mut users = UsersByBucket::new();
        for (account, user) in by_id {
            users.entry(account.bucket()).or_default().push((account, user));
        }

        let counted =
            users.values().filter_map(|of| Some(BucketUsers { account: of.first()?.0, users: of.len() }));
        let mut progress = self.replicator.progress.lock();
        progress.coverage.set_buckets(counted.collect());
        progress.listing_error = error;
        progress.nameless = nameless;
        users
    }

    /// This node's buckets that have users.
    fn owned_buckets(&self, users: &UsersByBucket) -> BucketEpochs {
        let is_here = |of: &[(AccountId, Candidate)]| {
            of.first().is_some_and(|(account, _)| self.host.owner(*account) == OwnerNode::Local)
        };
        let here = users.iter().filter(|(_, of)| is_here(of));
        here.map(|(bucket, _)| (*bucket, self.host.epoch(*bucket))).collect()
    }

    /// Queues the users that a new listing has added to this node's buckets.
    fn queue_new_users(&self, before: &UsersByBucket, now: &UsersByBucket, queue: &mut CatchUpQueue) {
        for (bucket, users) in now {
            if !queue.held.contains_key(bucket) {
                continue;
            }
            let known = before.get(bucket).map_or(&[][..], Vec::as_slice);
            for (account, user) in users.iter().filter(|one| !known.contains(one)) {
                queue.add(user.clone(), self.host.last_change(*account));
            }
        }
    }

    /// Queues the accounts of newly acquired buckets and returns those buckets.
    fn queue_acquired(&self, users: &UsersByBucket, queue: &mut CatchUpQueue) -> Vec<u16> {
        let held = self.owned_buckets(users);
        self.replicator.progress.lock().coverage.follow(&held);
        let taken = queue.set_owned(held);
        if !taken.is_empty() {
            self.replicator.progress.lock().at = 0;
        }
        for (account, user) in taken.iter().filter_map(|bucket| users.get(bucket)).flatten() {
            queue.add(user.clone(), self.host.last_change(*account));
        }
        taken
    }

    async fn spawn_check(&self, user: Candidate) {
        // The semaphore is never closed.
        let Ok(permit) = Arc::clone(&self.concurrency).acquire_owned().await else { return };
        let replicator = Arc::clone(&self.replicator);
        let host = Arc::clone(&self.host);

        tokio::spawn(async move {
            let looked = check_account(&replicator, &*host, &user).await;
            let was_cheap = matches!(looked, Ok(Checked::Unopened));
            match looked {
                Ok(_) => replicator.progress.lock().at += 1,
                Err(why) => {
                    let mut progress = replicator.progress.lock();
                    let name = user.name(&*host);
                    tracing::debug!(
                        user = name,
                        why = why.to_string(),
                        "catch-up check failed; it will be retried"
                    );
                    progress.error = Some(format!("{name}: {why}"));
                    progress.unopened.insert(name);
                    progress.left.push(user);
                }
            }

            if !was_cheap {
                tokio::time::sleep(PAUSE).await;
            }
            drop(permit);
        });
    }
}

enum Checked {
    Opened,
    Unopened,
}

/// Starts the account's streams if this node still owns it and a peer may be behind. After an error the check
/// must be repeated.
async fn check_account(
    replicator: &Arc<Replicator>,
    host: &dyn Host,
    candidate: &Candidate,
) -> Result<Checked, ReplicationError> {
    let Some(OwnedUser { record, generation }) = &owned_user(host, candidate).await? else {
        return Ok(Checked::Unopened);
    };
    let account = account_id(&record.account);
    let id = GenerationId::current(host.catalog(), account);
    let name = record.user.as_str();
    let names = {
        let table = host.catalog().read();
        table.names_in(&table.entry(&record.account).record, *generation, name)
    };
    for peer in replicator.peers.iter().filter(|peer| !peer.policy.sends(&names)) {
        peer.acked.settle(id);
    }

    let last = host.last_record(account);
    let unix_ms = time::unix_us() / 1000;
    let has_it = |peer: &Arc<PeerSite>| {
        !peer.policy.sends(&names) || (peer.acked.covers(id, last) && !peer.scrub.is_due(account, unix_ms))
    };
    if last > 0 && replicator.peers.iter().all(has_it) {
        return Ok(Checked::Unopened);
    }
    if last == 0 {
        if stored_entry(host, account).is_some() {
            // The witness may be gone because the previous owner has just deleted the account.
            host.refresh_catalog().await?;
        }
        // A store that is adopted before its deletion is known would count as new mail.
        replicator.await_catalogs().await.map_err(|pending| ReplicationError::Peer(pending.to_string()))?;
        host.settle(&record.account).await?;
    }
    // A user without a home directory has nothing to replicate.
    if !host.has_home(record).await? {
        if last > 0 {
            let stranded = StrandedAccount { user: name.to_owned(), why: "its home is gone" };
            replicator.progress.lock().stranded.insert(id, stranded);
        }
        return Ok(Checked::Unopened);
    }

    replicator.progress.lock().stranded.remove(&id);
    let Some(account) = host.open(record, *generation).await? else {
        // The account was deleted meanwhile. The name's next user may have a store already.
        return Box::pin(check_account(replicator, host, candidate)).await;
    };
    // Start the streams before the check completes, so that the account shows as behind until the peer
    // answers.
    replicator.notify_changed(&account, Lane::Backlog);
    Ok(Checked::Opened)
}

/// The user for whom an account is opened.
struct OwnedUser {
    record: UserRecord,
    /// The generation of the account's files when the user was found.
    generation: Generation,
}

/// `None` if the user is gone, or if this node does not own the account.
async fn owned_user(host: &dyn Host, candidate: &Candidate) -> Result<Option<OwnedUser>, ReplicationError> {
    let is_owned = |account| host.owner(account) == OwnerNode::Local;
    match candidate {
        Candidate::Listed(user) => {
            let record = host.auth().lookup(user.as_str()).await?;
            Ok(record.filter(|record| is_owned(account_id(&record.account))).map(|record| {
                let generation = host.catalog().read().entry(&record.account).applied;
                OwnedUser { record, generation }
            }))
        }
        Candidate::Stored(account) if is_owned(*account) => {
            // Opening a deleted account would create its next generation.
            if let Some(entry) = stored_entry(host, *account) {
                host.settle(&entry.record.key).await?;
            }
            let Some(entry) = stored_entry(host, *account) else { return Ok(None) };
            Ok(Some(OwnedUser { record: host.user_of(&entry).await?, generation: entry.applied }))
        }
        Candidate::Stored(_) => Ok(None),
    }
}

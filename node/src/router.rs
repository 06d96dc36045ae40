//! Finds the node that owns an account and routes sessions to it (L-CN1).
//!
//! A client or an MTA may connect to any node, which is then its edge. The account's owner does the work. A
//! locally owned account takes the same code path as on a single node.
//!
//! Invariants:
//! - A session or delivery starts only at a node that confirms that it owns the account.
//! - A refused request was not started, so it can be retried elsewhere. Retries are limited to
//!   [`NOT_OWNER_MAX`] refusals, and to [`OWNER_WAIT`] while the account has no reachable owner.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use locking::{NodeId, Standing, Surplus};
use model::AccountId;
use rpc::peer::{Channel, Channels};
use rpc::relay::{self, CarryError, Declined, Open, Pipe};
use tokio::sync::watch;

use crate::handover::any_account;
use crate::live::Live;
use crate::metrics::{ByKind, Metrics};
use crate::time;

/// How long logins and deliveries wait for an owner before they fail temporarily. A dead node is replaced
/// within 15 s.
pub const OWNER_WAIT: Duration = Duration::from_secs(20);
/// Maximum retries after a NOT_OWNER reply. Each reply carries a newer ownership version.
pub const NOT_OWNER_MAX: u32 = 3;
/// Time limit for an owner to accept a session, which may include opening the account.
pub const ADMIT_WAIT: Duration = Duration::from_secs(10);
/// Delay before an unreachable owner is retried, unless ownership changes first.
pub const LOOK_AGAIN: Duration = Duration::from_millis(250);
/// Minimum interval between scans for sessions whose account has moved.
const BURST: Duration = Duration::from_millis(100);
/// Maximum wait to catch up with another node's ownership version.
const LEARN_WAIT: Duration = Duration::from_secs(2);

/// The owner of an account, as far as this node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    Here,
    Node(u8),
    /// The owner has died or there never was one, and no node has been granted the bucket yet.
    Nobody,
}

/// The source of account ownership.
pub trait Owners: Send + Sync + 'static {
    /// The account's current owner. Does not block.
    fn owner(&self, account: AccountId) -> Owner;

    /// This node's position in the ownership history that all nodes share. The receiver is notified whenever
    /// a result of [`owner`](Self::owner) may have changed.
    fn version(&self) -> watch::Receiver<u64>;

    /// Hints that this node needs an unowned account. This may influence which node gets it, but guarantees
    /// nothing.
    fn wanted(&self, account: AccountId);

    /// The local buckets that are to be handed over, each with its target node.
    fn to_hand_over(&self) -> Vec<(u16, u8)> {
        Vec::new()
    }

    /// Completes a pending handover. The bucket's accounts must be paused, with no work in progress.
    fn hand_over(&self, _bucket: u16) -> Handing {
        Box::pin(std::future::ready(Err(NOTHING_TO_GIVE.to_owned())))
    }

    /// Cancels a pending handover.
    fn keep(&self, _bucket: u16) -> Handing {
        Box::pin(std::future::ready(Err(NOTHING_TO_GIVE.to_owned())))
    }

    /// Requests the handover of a local bucket to another node.
    fn send_away(&self, _bucket: u16, _to: u8) -> Handing {
        Box::pin(std::future::ready(Err(NOTHING_TO_GIVE.to_owned())))
    }

    /// The other nodes that can accept buckets, with their weights.
    fn others(&self) -> Vec<(u8, u16)> {
        Vec::new()
    }

    /// The buckets that this node may transfer in bulk.
    fn to_give_away(&self) -> Option<Surplus> {
        None
    }

    /// Transfers idle buckets to another node in bulk. Returns those that moved.
    fn give_away(
        &self,
        _buckets: Vec<u16>,
        _to: NodeId,
    ) -> BoxFuture<'static, Result<BTreeSet<u16>, String>> {
        Box::pin(std::future::ready(Err(NOTHING_TO_GIVE.to_owned())))
    }

    /// The lease state, which decides what this node may serve. Does not block.
    fn standing(&self) -> Standing {
        Standing::Held
    }

    /// Subscribes to changes of [`standing`](Self::standing). `None` if it never changes.
    fn standings(&self) -> Option<watch::Receiver<Standing>> {
        None
    }
}

/// The result of a handover operation. The error is meant for the log.
pub type Handing = BoxFuture<'static, Result<(), String>>;

const NOTHING_TO_GIVE: &str = "this node does not support handovers";

/// Ownership in a single-node site, where every account is local.
pub struct AllHere {
    version: watch::Sender<u64>,
}

impl Default for AllHere {
    fn default() -> Self {
        Self { version: watch::Sender::new(0) }
    }
}

impl Owners for AllHere {
    fn owner(&self, _account: AccountId) -> Owner {
        Owner::Here
    }

    fn version(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }

    fn wanted(&self, _account: AccountId) {}
}

/// The node that serves an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    Here,
    Node(u8),
}

/// The result of opening a session at the account's owner.
pub enum Carried {
    /// The account has moved to this node in the meantime.
    Here,
    To(u8, Pipe),
}

/// Why no node accepted a session. The session was not started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotCarried {
    #[error("the user has too many sessions")]
    TooManySessions,
    #[error("{0}")]
    Unavailable(String),
}

/// Looks up owners and connects to them. Cheap to clone.
#[derive(Clone)]
pub struct Router {
    owners: Arc<dyn Owners>,
    /// `None` if the node has no peers.
    channels: Option<Channels>,
    metrics: Arc<Metrics>,
    /// True once no more ownership updates will arrive.
    closed: watch::Sender<bool>,
}

impl Router {
    pub fn new(owners: Arc<dyn Owners>, channels: Option<Channels>, metrics: Arc<Metrics>) -> Self {
        Self { owners, channels, metrics, closed: watch::Sender::new(false) }
    }

    /// Ends all waits for an owner. Called when the node stops without a quorum, because no more updates will
    /// arrive.
    pub fn close(&self) {
        self.closed.send_replace(true);
    }

    pub fn owner(&self, account: AccountId) -> Owner {
        self.owners.owner(account)
    }

    /// Hints that this node needs an unowned account.
    pub fn want(&self, account: AccountId) {
        self.owners.wanted(account);
    }

    pub fn version(&self) -> watch::Receiver<u64> {
        self.owners.version()
    }

    /// Updates a node's address. An empty address is ignored.
    pub fn learn_address(&self, node: u8, address: &str) {
        if let Some(channels) = self.channels.as_ref().filter(|_| !address.is_empty()) {
            channels.set_address(node, address.to_owned());
        }
    }

    /// The ownership version that this node has applied.
    pub fn known(&self) -> u64 {
        *self.owners.version().borrow()
    }

    pub fn to_hand_over(&self) -> Vec<(u16, u8)> {
        self.owners.to_hand_over()
    }

    pub async fn hand_over(&self, bucket: u16) -> Result<(), String> {
        self.owners.hand_over(bucket).await
    }

    /// Cancels a handover and waits until the local map shows the cancellation.
    pub async fn keep(&self, bucket: u16, until: Instant) {
        if let Err(why) = self.owners.keep(bucket).await {
            tracing::debug!(bucket, %why, "cannot cancel a bucket handover");
        }
        let mut version = self.owners.version();
        while self.owners.to_hand_over().iter().any(|(wanted, _)| *wanted == bucket) {
            if !self.wait(&mut version, until).await {
                return;
            }
        }
    }

    pub async fn send_away(&self, bucket: u16, to: u8) -> Result<(), String> {
        self.owners.send_away(bucket, to).await
    }

    pub fn others(&self) -> Vec<(u8, u16)> {
        self.owners.others()
    }

    pub fn to_give_away(&self) -> Option<Surplus> {
        self.owners.to_give_away()
    }

    pub async fn give_away(&self, buckets: Vec<u16>, to: NodeId) -> Result<BTreeSet<u16>, String> {
        self.owners.give_away(buckets, to).await
    }

    pub fn standing(&self) -> Standing {
        self.owners.standing()
    }

    pub fn standings(&self) -> Option<watch::Receiver<Standing>> {
        self.owners.standings()
    }

    /// Whether the account's owner differs from `was`. Having no owner is not a move while the lease state is
    /// undecided or the site has no quorum, so sessions stay.
    pub fn has_moved(&self, account: AccountId, was: Owner) -> bool {
        let owner = self.owners.owner(account);
        // Read the lease state after the owner, because the owner becomes `Nobody` as soon as the lease ends.
        owner != was && (owner != Owner::Nobody || !self.standing().keeps_sessions())
    }

    /// Waits until the local map shows that another node owns the bucket.
    pub async fn left(&self, bucket: u16, until: Instant) {
        let account = any_account(bucket);
        let mut version = self.owners.version();
        while !matches!(self.owners.owner(account), Owner::Node(_)) {
            version.borrow_and_update();
            if matches!(self.owners.owner(account), Owner::Node(_)) || !self.wait(&mut version, until).await {
                return;
            }
        }
    }

    pub fn channel(&self, node: u8) -> Option<Channel> {
        self.channels.as_ref()?.to(node)
    }

    /// Waits for the account to have an owner.
    pub async fn place(&self, account: AccountId, until: Instant) -> Result<Place, NotCarried> {
        let mut version = self.owners.version();
        loop {
            version.borrow_and_update();
            match self.owners.owner(account) {
                Owner::Here => return Ok(Place::Here),
                Owner::Node(node) => return Ok(Place::Node(node)),
                Owner::Nobody => self.owners.wanted(account),
            }
            if !self.wait(&mut version, until).await {
                return Err(NotCarried::Unavailable("no node owns the account now".into()));
            }
        }
    }

    /// Opens a session at the account's owner, retrying if ownership changes.
    pub async fn carry(&self, account: AccountId, open: &Open) -> Result<Carried, NotCarried> {
        let until = time::now() + OWNER_WAIT;
        let (mut not_owners, mut last) = (0, None);
        loop {
            let Place::Node(node) = self.place(account, until).await? else { return Ok(Carried::Here) };
            let tried = match self.channel(node) {
                Some(channel) => {
                    let open = Open { known: self.known(), ..open.clone() };
                    relay::carry(channel, &open, ADMIT_WAIT).await
                }
                None => Err(CarryError::Unreachable(unknown_node(node))),
            };
            match tried {
                Ok(pipe) => return Ok(Carried::To(node, pipe)),
                Err(CarryError::Declined(Declined::NotOwner(version))) => {
                    // A refusal from a different node means that the account moved again, so restart the
                    // count.
                    not_owners = if last.replace(node) == Some(node) { not_owners + 1 } else { 1 };
                    self.count_retry("not_owner");
                    if not_owners > NOT_OWNER_MAX || time::now() >= until {
                        let why =
                            format!("node {node} does not own the account, though it seems so from here");
                        return Err(NotCarried::Unavailable(why));
                    }
                    self.learn(version).await;
                    // The local map still names the same node, so an immediate retry would fail again.
                    if self.owners.owner(account) == Owner::Node(node) {
                        self.look_again(until).await;
                    }
                }
                Err(CarryError::Declined(Declined::TooManySessions)) => {
                    return Err(NotCarried::TooManySessions);
                }
                Err(CarryError::Declined(Declined::Unavailable(why))) => {
                    return Err(NotCarried::Unavailable(format!("node {node}: {why}")));
                }
                Err(CarryError::Refused(why)) => {
                    tracing::error!(node, "the owning node refused a proxied session: {why}");
                    return Err(NotCarried::Unavailable(why));
                }
                Err(CarryError::Unreachable(why)) => {
                    tracing::warn!(node, "a session's owner cannot be reached; will retry: {why}");
                    self.count_retry("unreachable");
                    if !self.look_again(until).await {
                        return Err(NotCarried::Unavailable(format!("node {node} cannot be reached: {why}")));
                    }
                }
            }
        }
    }

    /// Waits, with a timeout, until this node has applied the ownership `version` that another node reported.
    pub async fn learn(&self, version: u64) {
        let mut known = self.owners.version();
        let learnt = known.wait_for(|known| *known >= version);
        // The caller looks up the owner again even after a timeout.
        let _ = tokio::time::timeout(LEARN_WAIT, learnt).await;
    }

    /// Waits for the retry delay or an ownership change. Returns false once `until` has passed or the router
    /// is closed.
    pub async fn look_again(&self, until: Instant) -> bool {
        let mut version = self.owners.version();
        version.borrow_and_update();
        let heard = self.wait(&mut version, until.min(time::now() + LOOK_AGAIN)).await;
        heard || (!*self.closed.borrow() && time::now() < until)
    }

    /// Waits for an ownership change. Returns false on timeout or if no more updates will arrive.
    async fn wait(&self, version: &mut watch::Receiver<u64>, until: Instant) -> bool {
        let mut closed = self.closed.subscribe();
        tokio::select! {
            news = tokio::time::timeout_at(until.into(), version.changed()) => matches!(news, Ok(Ok(()))),
            _ = closed.wait_for(|closed| *closed) => false,
        }
    }

    pub fn count_retry(&self, kind: &'static str) {
        self.metrics.router_retries.get_or_create(&ByKind { kind }).inc();
    }
}

/// Signals the sessions whose account changes owner, for the life of the node.
pub async fn end_moved(router: Router, live: Arc<Live>) {
    let (mut version, mut standings) = (router.version(), router.standings());
    loop {
        // Scan before the first wait too, or changes from before the subscription would be missed.
        version.borrow_and_update();
        let may_follow = router.standing() == Standing::Held;
        let moved = live.end_moved(may_follow, |account, was| router.has_moved(account, was));
        if moved > 0 {
            tracing::info!(
                sessions = moved,
                "accounts have changed owner; their sessions will resume there or end"
            );
        }
        // Ownership changes in bursts, so let one scan cover many changes.
        tokio::time::sleep(BURST).await;
        tokio::select! {
            known = version.changed() => if known.is_err() { return },
            () = changed(standings.as_mut()) => {}
        }
    }
}

/// Waits for the lease state to change. Never completes if the channel is absent or closed.
pub async fn changed(standings: Option<&mut watch::Receiver<Standing>>) {
    let Some(standings) = standings else { return std::future::pending().await };
    if standings.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}

pub fn unknown_node(node: u8) -> String {
    format!("no [[cluster.member]] says where node {node} is")
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use std::collections::BTreeMap;

    use super::*;

    /// Ownership set by the test. Unlisted accounts are local.
    struct Told {
        owners: Mutex<BTreeMap<AccountId, Owner>>,
        version: watch::Sender<u64>,
        wanted: Mutex<Vec<AccountId>>,
    }

    impl Default for Told {
        fn default() -> Self {
            Self { owners: Mutex::default(), version: watch::Sender::new(1), wanted: Mutex::default() }
        }
    }

    impl Told {
        fn set(&self, account: AccountId, owner: Owner) {
            self.owners.lock().unwrap().insert(account, owner);
            self.version.send_modify(|version| *version += 1);
        }
    }

    impl Owners for Told {
        fn owner(&self, account: AccountId) -> Owner {
            self.owners.lock().unwrap().get(&account).copied().unwrap_or(Owner::Here)
        }

        fn version(&self) -> watch::Receiver<u64> {
            self.version.subscribe()
        }

        fn wanted(&self, account: AccountId) {
            self.wanted.lock().unwrap().push(account);
        }
    }

    fn account(user: &str) -> AccountId {
        AccountId::derive("test", user, 0)
    }

    #[tokio::test]
    async fn nobody_waits_for_an_owner_at_a_node_that_hears_of_none_any_more() {
        let told = Arc::new(Told::default());
        let router = Router::new(told.clone(), None, Metrics::new());
        let ada = account("ada");
        told.set(ada, Owner::Nobody);
        let later = time::now() + Duration::from_secs(600);
        let (place, ()) = tokio::join!(router.place(ada, later), async {
            tokio::task::yield_now().await;
            router.close();
        });
        assert!(matches!(place, Err(NotCarried::Unavailable(_))));
        assert!(!router.look_again(later).await);
        told.set(ada, Owner::Node(2));
        assert_eq!(router.place(ada, later).await, Ok(Place::Node(2)), "what is known is known");
        assert!(time::now() < later - Duration::from_secs(500));
    }

    #[tokio::test]
    async fn an_account_without_an_owner_is_waited_for_and_not_for_ever() {
        let told = Arc::new(Told::default());
        let router = Router::new(told.clone(), None, Metrics::new());
        let ada = account("ada");
        told.set(ada, Owner::Nobody);
        let soon = time::now() + Duration::from_millis(50);
        assert!(router.place(ada, soon).await.is_err());
        assert_eq!(*told.wanted.lock().unwrap(), [ada]);
        let later = time::now() + Duration::from_secs(10);
        let (place, ()) = tokio::join!(router.place(ada, later), async {
            tokio::time::sleep(Duration::from_millis(20)).await;
            told.set(ada, Owner::Node(3));
        });
        assert_eq!(place, Ok(Place::Node(3)));
        assert_eq!(router.place(account("grace"), soon).await, Ok(Place::Here));
    }

    #[tokio::test]
    async fn sessions_whose_account_moved_before_anybody_watched_are_told_too() {
        let told = Arc::new(Told::default());
        let router = Router::new(told.clone(), None, Metrics::new());
        let live = Arc::new(Live::default());
        let mut place = live.enter(1, "imap", [127, 0, 0, 1].into(), false);
        place.bind(account("ada"), Owner::Node(2));
        told.set(account("ada"), Owner::Nobody);
        let watching = tokio::spawn(end_moved(router, Arc::clone(&live)));
        tokio::time::timeout(Duration::from_secs(10), place.end.changed()).await.unwrap().unwrap();
        assert!(matches!(place.ending(), crate::live::End::Moved));
        watching.abort();
    }
}

//! Accounts that are open here: each has one owner, on one worker at a time, and a snapshot for everybody else.
//!
//! Invariants
//! - An account has one [`Account`] at a time in this process, and that has at most one owner (L-FN1).
//! - An owner that can no longer tell what counts is dropped whole and opened again from disk; nothing that it had not
//!   published was ever seen.
//! - Requests are answered exactly once, in the order in which they were queued.
//! - An account that is held begins nothing. It goes on, or it leaves: then what waited hears that it is another node's.
//! - While the volume is suspended nothing is begun: what is asked for is refused, and what was begun gets its answer when the
//!   volume does.

mod descriptors;
mod heals;
mod leaving;
mod location;
pub mod losses;
pub mod maildrop;
mod met;
mod numbered;
pub mod past;
mod prospect;
mod spooled;
mod suspended;
mod times;
mod turn;
mod wishes;

use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use account::configured::Configured;
use account::reader::Reader;
use account::tenure::{Tenure, Volume, Witness};
use account::verify::Check;
use account::{Limits, Now, Owner, Setup};
use account::{Refused, Request, Snapshot, door::Done};
use futures::StreamExt as _;
use locking::Prospect;
use model::{AccountId, Epoch, SiteId};
use nfs_compat::Fs;
use store::dovecot::Kind;
use store::format;
use tokio::sync::{oneshot, watch};

use crate::accounts::directory::Directory;
use crate::caches;
use crate::descriptors::AccountSlots;
use crate::filter::Turns;
use crate::metrics::Metrics;
use crate::patience::{Closed, Opening};
use crate::pool::{Job, Pool};
use crate::quota::OwnQuota;
use crate::sites::Sites;
use crate::sites::standby::Standby;
use crate::takeovers::{TakeOver, TakeOvers};
use crate::time;
use crate::users::Place;
use crate::volume_threads::VolumeThreads;
use crate::volume_watch::{SUSPENDED, VolumeWatch};
use crate::watched::Watched;
use suspended::is_look;
use times::Times;
use wishes::is_wish;

/// Requests that one commit takes together: one sync for all of them.
const BATCH_MAX: usize = 256;

/// Accounts that a stopping node closes at the same time.
const CLOSING_MAX: usize = 64;

type Answer = oneshot::Sender<Result<Done, Refused>>;

/// What all accounts of this node share.
pub struct Shared {
    pub fs: Arc<dyn Fs>,
    pub site: SiteId,
    pub sites: Arc<Sites>,
    pub standby: Arc<Standby>,
    pub node: u8,
    pub volume: Volume,
    pub witness: Arc<dyn Witness>,
    pub tenures: Arc<dyn Tenures>,
    pub limits: Limits,
    pub configured: Vec<Configured>,
    /// How accounts keep their messages that have none yet.
    pub format: Kind,
    pub location: Option<config::MailLocation>,
    /// Directory that says whose the stores are that it names outside of homes.
    pub claims: PathBuf,
    /// Directory of the field caches, in the node's own `state_dir`.
    pub caches: PathBuf,
    /// Between looks at what other programs did in mailboxes that sessions have selected; 0: only when a client asks.
    pub observe_us: u64,
    pub metrics: Arc<Metrics>,
    pub takeovers: TakeOvers,
    pub watch: Arc<VolumeWatch>,
    pub threads: Arc<VolumeThreads>,
    pub directory: Arc<Directory>,
    pub slots: AccountSlots,
}

/// Hands out the epoch under which an account may be owned here. Blocking.
pub trait Tenures: Send + Sync {
    fn epoch(&self, account: AccountId) -> Result<Epoch, String>;

    /// Gives the epoch back, so that what was proposed under it and not answered can never be accepted after somebody
    /// read what counts (L-CM3). Blocking.
    fn give_back(&self, account: AccountId);

    /// Removes the witness of an account that is deleted. Blocking.
    fn forget(&self, account: AccountId, epoch: Epoch) -> Result<(), String>;

    /// Whether a change of this account can be expected to count if it is begun now. Not blocking.
    fn prospect(&self, account: AccountId) -> Prospect;

    /// Whether that epoch is still ours. Not blocking.
    fn holds(&self, account: AccountId, epoch: Epoch) -> bool;
}

/// All open accounts.
pub struct Registry {
    shared: Arc<Shared>,
    pool: Arc<Pool>,
    open: Mutex<Accounts>,
    /// Held by whoever opens an account under another name.
    renaming: tokio::sync::Mutex<()>,
    /// Held while an account is deleted or renamed.
    pub changing: tokio::sync::Mutex<()>,
    stopping: AtomicBool,
}

#[derive(Default)]
struct Accounts {
    open: HashMap<AccountId, Arc<Account>>,
    /// Buckets that are about to be another node's: nothing is opened in them.
    leaving: BTreeSet<u16>,
}

/// One account, open or about to be.
pub struct Account {
    pub id: AccountId,
    pub user: String,
    place: Place,
    /// Its permission to keep files open between turns.
    slot: Mutex<Option<tokio::sync::OwnedSemaphorePermit>>,
    shared: Arc<Shared>,
    pool: Weak<Pool>,
    this: Weak<Account>,
    queue: Mutex<Queue>,
    owner: Mutex<Option<Box<Owner>>>,
    /// Epoch of the owner, 0 without one.
    epoch: AtomicU64,
    snapshot: watch::Sender<Option<Arc<Snapshot>>>,
    reader: Mutex<Option<Reader>>,
    /// Whether its store links new messages.
    links: AtomicBool,
    /// POP3's exclusive lock (RFC 1939 §3).
    pub maildrop: Arc<maildrop::Maildrop>,
    /// Held by whoever brings mail from another server.
    pub importing: tokio::sync::Mutex<()>,
    /// Messages whose Sieve scripts ask what came before them take turns.
    pub filtering: Turns,
    pub watched: Arc<Watched>,
    pub quota: OwnQuota,
    /// How many it has, also while it is being opened.
    pub messages: Arc<AtomicU64>,
    times: Times,
    opening: Opening,
    /// What other sites say of it.
    past: past::Heard,
}

#[derive(Default)]
struct Queue {
    waiting: Vec<(Request, Answer)>,
    /// Wants to know when the account is open.
    opening: Vec<oneshot::Sender<Result<Arc<Snapshot>, String>>>,
    verifying: Vec<oneshot::Sender<Check>>,
    losing: Vec<losses::Wish>,
    tick: bool,
    /// To be opened although nobody asks now.
    reopen: bool,
    close: Option<oneshot::Sender<()>>,
    /// Wants to know when nothing is under way any more, and that nothing be begun then.
    hold: Option<oneshot::Sender<()>>,
    /// Nothing is begun.
    held: bool,
    /// In the pool's queue, or running.
    scheduled: bool,
    closed: bool,
    /// Closed because it is another node's.
    left: bool,
}

impl Registry {
    pub fn new(shared: Shared, pool: Arc<Pool>) -> Arc<Self> {
        let shared = Arc::new(shared);
        let (open, renaming, changing, stopping) = Default::default();
        Arc::new(Self { shared, pool, open, renaming, changing, stopping })
    }

    pub fn limits(&self) -> &Limits {
        &self.shared.limits
    }

    /// The account of this user, open or not.
    pub fn get(&self, id: AccountId, user: &str, place: Place) -> Result<Arc<Account>, String> {
        if self.stopping.load(Ordering::Acquire) {
            return Err("this node is stopping".into());
        }
        let mut accounts = lock(&self.open);
        if accounts.leaving.contains(&id.bucket()) {
            return Err("the account is about to move to another node".into());
        }
        let entry = accounts.open.entry(id);
        Ok(Arc::clone(entry.or_insert_with(|| Account::closed(self, id, user, place))))
    }

    /// When this account was taken over here.
    pub fn takeovers(&self, account: AccountId) -> Vec<TakeOver> {
        self.shared.takeovers.of(account)
    }

    /// Buckets with an account that is open.
    pub fn buckets(&self) -> BTreeSet<u16> {
        let accounts = lock(&self.open);
        let open = accounts.open.values().filter(|account| account.snapshot.borrow().is_some());
        open.map(|account| account.id.bucket()).collect()
    }

    /// Accounts that are open now.
    pub fn accounts(&self) -> Vec<Arc<Account>> {
        lock(&self.open).open.values().cloned().collect()
    }

    /// How many have an owner.
    pub fn open_count(&self) -> usize {
        lock(&self.open).open.values().filter(|account| account.snapshot.borrow().is_some()).count()
    }

    /// Gives every open account its share of lazy work, and lets go of those that nobody uses.
    pub fn tick(&self) {
        if self.shared.watch.is_suspended() {
            return;
        }
        let now_us = time::unix_us();
        for account in self.accounts() {
            if account.is_due(now_us) {
                account.schedule(|queue| queue.tick = true);
            }
        }
    }

    /// Closes all accounts: everything durable, and written back for neighbours. New ones are refused. False: the volume
    /// hangs, and what was begun on it is not waited for.
    pub async fn stop(&self) -> bool {
        self.stopping.store(true, Ordering::Release);
        // Several at once, so that their syncs overlap.
        let close = futures::stream::iter(self.accounts()).for_each_concurrent(CLOSING_MAX, |account| async move {
            let (sender, closed) = oneshot::channel();
            account.schedule(|queue| (queue.close, queue.held) = (Some(sender), false));
            if closed.await.is_err() {
                tracing::warn!(user = %account.user, "account was not closed cleanly; its journal is complete");
            }
        });
        tokio::select! {
            () = close => true,
            () = self.shared.watch.suspension() => false,
        }
    }
}

impl Accounts {
    fn of(&self, bucket: u16) -> Vec<Arc<Account>> {
        self.open.values().filter(|account| account.id.bucket() == bucket).cloned().collect()
    }
}

impl Account {
    /// One that is not open yet.
    fn closed(registry: &Registry, id: AccountId, user: &str, place: Place) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            id,
            user: user.to_owned(),
            place,
            slot: Mutex::default(),
            shared: Arc::clone(&registry.shared),
            pool: Arc::downgrade(&registry.pool),
            this: this.clone(),
            queue: Mutex::default(),
            owner: Mutex::default(),
            epoch: AtomicU64::new(0),
            snapshot: watch::Sender::new(None),
            reader: Mutex::default(),
            links: AtomicBool::new(true),
            messages: Arc::default(),
            maildrop: Arc::default(),
            importing: tokio::sync::Mutex::default(),
            filtering: Turns::default(),
            watched: Arc::default(),
            quota: OwnQuota::default(),
            times: Times::default(),
            opening: Opening::default(),
            past: past::Heard::of_new(&registry.shared.sites, user),
        })
    }

    /// Whether it went to another node. Should it come back, then as another `Account`.
    pub fn has_left(&self) -> bool {
        lock(&self.queue).left
    }

    /// It is another node's. Its last snapshot stays for the sessions that go there, too.
    fn leave(&self) {
        let (waiting, opening) = {
            let mut queue = lock(&self.queue);
            (queue.closed, queue.left, queue.held) = (true, true, true);
            (std::mem::take(&mut queue.waiting), std::mem::take(&mut queue.opening))
        };
        for (_, sender) in waiting {
            // Whoever asked may be gone.
            let _ = sender.send(Err(Refused::Deposed));
        }
        for sender in opening {
            let _ = sender.send(Err("the account has moved to another node".into()));
        }
        // What is left to be written back is the next owner's to write; and what is missing, to miss.
        self.opening.end(&self.shared.metrics);
        *lock(&self.owner) = None;
        *lock(&self.slot) = None;
        *lock(&self.reader) = None;
    }

    /// The newest snapshot, if it is open.
    pub fn snapshot(&self) -> Option<Arc<Snapshot>> {
        self.snapshot.borrow().clone()
    }

    /// Hears of every new snapshot.
    pub fn watch(&self) -> watch::Receiver<Option<Arc<Snapshot>>> {
        self.snapshot.subscribe()
    }

    pub fn reader(&self) -> Option<Reader> {
        lock(&self.reader).clone()
    }

    /// Asks the owner. The answer comes when it is durable.
    pub async fn ask(&self, request: Request) -> Result<Done, Refused> {
        let watch = &self.shared.watch;
        let looks = is_look(&request);
        if is_wish(&request)
            && let Some(why) = self.shared.standby.reason()
        {
            return Err(Refused::Unavailable(why.into()));
        }
        if watch.is_suspended() {
            return self.without_volume(looks);
        }
        if let Some(answer) = self.without_prospect(&request).await {
            return answer;
        }
        self.settle_past(&request).await;
        self.make_stable(&request).await;
        // That may have taken until then.
        if watch.is_suspended() {
            return self.without_volume(looks);
        }
        let adds = request.added().is_some() || matches!(request, Request::Copy { .. });
        if adds && let Some(why) = self.shared.sites.refusal(&self.user) {
            return Err(Refused::Unavailable(why));
        }
        let waits = numbered::is_waited_for(&request);
        let (sender, answer) = oneshot::channel();
        if !self.schedule(|queue| queue.waiting.push((request, sender))) {
            let left = lock(&self.queue).left;
            return Err(if left {
                Refused::Deposed
            } else {
                Refused::Unavailable("this node is stopping".into())
            });
        }
        tokio::select! {
            biased;
            // The answer is lost only if the owner died with the question: what it did is not known.
            answer = answer => match answer.unwrap_or(Err(Refused::Unknown)) {
                Ok(done) if adds && !self.is_elsewhere(&done).await => Err(Refused::Unknown),
                Ok(done) if waits => Ok(self.numbered(done).await),
                answer => {
                    if matches!(answer, Err(Refused::NotStored(_) | Refused::NoSpace(_))) {
                        watch.doubt();
                    }
                    answer
                }
            },
            () = watch.suspension(), if looks => self.without_volume(looks),
            () = watch.abandonment() => Err(Refused::Unknown),
        }
    }

    /// Whether another site has what was added, if one has to.
    async fn is_elsewhere(&self, done: &Done) -> bool {
        self.shared.sites.confirmed(self.id, &self.user, done).await
    }

    /// Compares what there is with journal and index. The messages are still to be read: nobody waits for that.
    pub async fn verify(&self) -> Result<Check, String> {
        if self.shared.watch.is_suspended() {
            return Err(SUSPENDED.into());
        }
        let (sender, verified) = oneshot::channel();
        if !self.schedule(|queue| queue.verifying.push(sender)) {
            return Err("this node is stopping".into());
        }
        verified.await.map_err(|_| "the account cannot be opened; the node's log says why".into())
    }

    /// Opens the account. The error is for the operator's log and says what to do.
    pub async fn opened(&self) -> Result<Arc<Snapshot>, String> {
        // What an owner that is deposed had shown is not for somebody who comes now.
        if let Some(snapshot) = self.snapshot().filter(|_| self.may_be_shown()) {
            return Ok(snapshot);
        }
        let watch = &self.shared.watch;
        if watch.is_suspended() {
            return Err(SUSPENDED.into());
        }
        let (sender, opened) = oneshot::channel();
        self.schedule(|queue| queue.opening.push(sender));
        tokio::select! {
            biased;
            opened = opened => opened.unwrap_or_else(|_| Err("the account was closed".into())),
            () = watch.suspension() => Err(SUSPENDED.into()),
        }
    }

    /// False once the account was closed for good.
    fn schedule(&self, change: impl FnOnce(&mut Queue)) -> bool {
        let mut queue = lock(&self.queue);
        if queue.closed {
            return false;
        }
        change(&mut queue);
        if !queue.scheduled
            && !queue.held
            && let (Some(pool), Some(this)) = (self.pool.upgrade(), self.this.upgrade())
        {
            queue.scheduled = true;
            pool.queue(this);
        }
        true
    }

    fn open_owner(&self) -> Result<Option<Box<Owner>>, Closed> {
        let began = time::now();
        let open =
            |setup: &Setup| self.opening.open(setup, &self.shared.metrics, |wait| self.look_again(wait));
        let mut setup = self.setup()?;
        let mut owner = open(&setup)?;
        if self.has_missed_its_store(&setup.home, &mut owner) {
            drop(owner);
            self.begin_again(&setup)?;
            setup = self.setup()?;
            owner = open(&setup)?;
        }
        Ok(Some(self.begin(owner, setup.tenure.epoch, began)))
    }

    /// What an owner needs, under the epoch that the account's bucket is ours with.
    fn setup(&self) -> Result<Setup, Closed> {
        let shared = &self.shared;
        let fs = Arc::clone(&shared.fs);
        let told = |error: &dyn std::fmt::Display| error.to_string();
        let epoch = shared.tenures.epoch(self.id)?;
        let home = self.find_home()?;
        let witness = Arc::clone(&shared.witness);
        #[cfg(feature = "seeded-bugs")]
        let witness = crate::seeded::volume::witness(&witness, &fs, &home)?;
        let tenure = Tenure { epoch, volume: shared.volume, watched: shared.watch.clone(), witness };
        let format = format::of_account(&fs, &home, shared.format, epoch).map_err(|error| told(&error))?;
        self.links.store(format.links(), Ordering::Relaxed);
        let (cache, spilling) = caches::of_account(&fs, &shared.caches, self.id);
        Ok(Setup {
            account: self.id,
            user: self.user.clone(),
            site: shared.site,
            sites: shared.sites.of_user(&self.user),
            past: Arc::clone(&self.past.known),
            node: shared.node,
            home,
            fs,
            format,
            tenure,
            limits: shared.limits.clone(),
            quota: Arc::clone(&self.quota.allowance),
            messages: Arc::clone(&self.messages),
            configured: shared.configured.clone(),
            cache: Some(cache),
            spilling: Some(spilling),
        })
    }

    /// Readers may see what this owner has.
    fn begin(&self, owner: Owner, epoch: Epoch, began: Instant) -> Box<Owner> {
        let shared = &self.shared;
        let now_us = time::unix_us();
        self.times.opened(now_us, began.elapsed());
        self.epoch.store(epoch.get(), Ordering::Relaxed);
        *lock(&self.reader) = Some(owner.reader());
        self.publish(&owner);
        shared.sites.opened(&self.user);
        let takeover = TakeOver { account: self.id, epoch, unix_s: time::unix_s(), took: began.elapsed() };
        if shared.takeovers.opened(takeover) {
            shared.metrics.takeovers.inc();
            shared.metrics.takeover_seconds.observe(takeover.took.as_secs_f64());
        }
        Box::new(owner)
    }

    /// Has the account opened after this time, whether somebody asks or not.
    fn look_again(&self, wait: Duration) {
        if let Some(pool) = self.pool.upgrade() {
            pool.queue_after(wait, Arc::new(Reopen(self.this.clone())));
        }
    }

    fn publish(&self, owner: &Owner) {
        let is_new = self.snapshot.send_if_modified(|held| {
            let new = owner.snapshot();
            let changed = held.as_ref().is_none_or(|held| !Arc::ptr_eq(held, &new));
            *held = Some(new);
            changed
        });
        if let Some(this) = self.this.upgrade().filter(|_| is_new) {
            self.shared.sites.news(&this);
        }
    }

    fn commit(&self, owner: &mut Owner, waiting: Vec<(Request, Answer)>) {
        self.times.used_us.store(time::unix_us(), Ordering::Relaxed);
        let (requests, senders): (Vec<_>, Vec<_>) = waiting.into_iter().unzip();
        let answers = owner.commit(now(), requests);
        self.number(owner);
        self.publish(owner);
        for (answer, sender) in answers.into_iter().zip(senders) {
            // A session that is gone does not want its answer.
            let _ = sender.send(answer);
        }
    }

    /// Lazy work, and a look at what other programs did where clients wait for it. Elsewhere they ask for one.
    fn tick(&self, owner: &mut Owner) {
        if self.look_is_due(time::unix_us()) {
            self.times.looked_us.store(time::unix_us(), Ordering::Relaxed);
            let snapshot = owner.snapshot();
            let selected = self.watched.selected();
            let selected = selected.iter().filter_map(|name| Some(snapshot.by_name(name)?.view.as_ref()?.id));
            let looks = selected.map(|id| Request::Observe { mailbox: Some(id) }).collect();
            let looked = owner.commit(now(), looks);
            for refused in looked.into_iter().filter_map(Result::err) {
                tracing::warn!(user = %self.user, %refused, "could not look at what other programs did");
            }
        }
        self.number(owner);
        owner.tick(now());
    }
}

/// Looks at an account again that could not be opened.
struct Reopen(Weak<Account>);

impl Job for Reopen {
    fn run(self: Arc<Self>) {
        if let Some(account) = self.0.upgrade() {
            account.schedule(|queue| queue.reopen = true);
        }
    }
}

fn now() -> Now {
    time::wall()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

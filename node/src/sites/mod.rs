//! Other sites that have the same accounts: who answers, and which news are on their way (`replication.md`).
//!
//! Each account's owner sends what the account lacks elsewhere ([`ship`]), and takes in what others send ([`take`]). Nothing
//! waits for another site, unless that is configured for new messages ([`Sites::confirmed`]), or the account was not used since the
//! node started ([`crate::registry::past`]).
//!
//! Invariants
//! - Whatever counts here is offered to every other site until that has acknowledged it, and nothing is sent to a site that
//!   has it.
//! - An account of which a site has everything costs nothing.
//! - No account's trouble holds up another's.

mod agreement;
mod changes;
mod checks;
mod clocks;
mod compare;
mod confirm;
mod ended;
mod flow;
mod greet;
mod guards;
pub mod hollow;
pub mod level;
mod line;
mod modes;
pub mod numbers;
mod of_user;
mod policy;
mod reached;
mod relaying;
mod running;
mod ship;
pub mod standby;
pub mod status;
mod sweep;
pub mod take;
mod under_way;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use account::Reply;
use account::door::Done;
use anyhow::{Context, Result};
use config::{Config, ReplicationMode, ReplicationSite};
use futures::future::select_all;
use locking::Locking;
use model::{AccountId, SiteId};
use nfs_compat::{Fs, publish};
use replication::{Ahead, Begun};
use rpc::peer::{self, Channel, Channels};
use rpc::replication::Greeting;
use rpc::tls::NodeTls;
use store::spool::Incoming;
use tokio::sync::{Notify, mpsc, watch};

use crate::asking::Services;
use crate::cli::logging::AUDIT;
use crate::metrics::Metrics;
use crate::registry::Account;
use crate::router::Owner;
use crate::time;
use checks::Checks;
use clocks::TheirClock;
use confirm::Confirmed;
use flow::Flow;
use guards::Guards;
use line::Line;
use modes::{Modes, is_awaited};
use numbers::Numbers;
use policy::Policy;
use reached::Reached;
use running::Running;
use status::by_level;
use sweep::Progress;

/// A site that was not heard for so long no longer numbers messages for us (R-U3).
const SILENCE: Duration = Duration::from_secs(5);
/// Between two looks at whether any site answers.
const SILENCE_LOOK: Duration = Duration::from_millis(20);
/// A new message is acknowledged without a site that was preferred to have it after this.
const PREFERRED_WAIT: Duration = Duration::from_secs(2);
/// And never without one that is required to; whether it has it is not known then.
const REQUIRED_WAIT: Duration = Duration::from_secs(20);
/// An operator hears of a site that has lacked something for so long, and that it has caught up when it lacks nothing that is older
/// than that.
const LATE_MS: u64 = 60_000;
const DAY_MS: u64 = 86_400_000;
const CAUGHT_UP_MS: u64 = 5_000;
/// A site that had no room is tried again after.
const FULL_FOR_MS: u64 = 60_000;
const PAUSED: &str = "it was paused by `roost replication pause`";
/// While a file of this name and the site's is on the mail volume, its nodes begin with the site paused.
const PAUSED_FILE: &str = "paused-";
const PAUSED_WORD: &[u8] =
    b"`roost replication pause` made this file: nothing goes to that site or is taken from it.\n";

/// All other sites.
pub struct Sites {
    own: Greeting,
    slot: SiteId,
    others: Vec<Arc<Other>>,
    modes: Modes,
    /// `replication.strict_uids`.
    pub has_strict_uids: bool,
    /// `None`: there are no other sites, and nobody listens.
    news: Option<mpsc::UnboundedSender<Arc<Account>>>,
    coming: Mutex<Option<mpsc::UnboundedReceiver<Arc<Account>>>>,
    services: OnceLock<Arc<Services>>,
    metrics: Arc<Metrics>,
    fs: Arc<dyn Fs>,
    /// Where all nodes of this site see what one of them was told.
    directory: PathBuf,
    began: Instant,
    progress: Mutex<Progress>,
    /// What came of messages whose rest is waited for.
    begun: Mutex<Begun<Box<Incoming>>>,
    /// Messages are acknowledged that no other site has, though one should.
    is_unconfirmed: AtomicBool,
    /// A site is back that was away.
    has_come: AtomicBool,
    /// That, or an account that could not be looked at, is a reason to look.
    comes: Notify,
}

/// One other site.
pub struct Other {
    pub name: String,
    pub slot: SiteId,
    /// To any of its nodes. Lines on the one before break off.
    any: watch::Sender<Channel>,
    dial: Box<dyn Fn() -> Channel + Send + Sync>,
    /// To those that own accounts.
    nodes: Channels,
    /// When it was heard last, in milliseconds since the start; 0: never.
    heard_ms: AtomicU64,
    /// Whom it hears itself, a bit for each slot.
    hears: AtomicU16,
    /// It has called: there is no need to wait for the next greeting.
    called: Notify,
    /// A deletion was noted that it has not confirmed.
    owed: Notify,
    clock: TheirClock,
    /// When it said last that it has no room for messages, likewise; 0: it has.
    full_ms: AtomicU64,
    up: watch::Sender<bool>,
    /// Whether it has answered yet, or has not in time.
    was_called: AtomicBool,
    /// The operator wants nothing sent there or taken from there.
    paused: AtomicBool,
    mode: ReplicationMode,
    policy: Policy,
    flow: Flow,
    confirmed: Confirmed,
    /// Why it is not.
    trouble: Mutex<String>,
    /// It was said that it lacks something for long.
    late: AtomicBool,
    /// And for how many days.
    late_days: AtomicU64,
    lines: Mutex<HashMap<AccountId, Arc<Line>>>,
    numbers: Numbers,
    guards: Guards,
    checks: Checks,
    reached: Reached,
    running: Mutex<Running>,
    ahead: Mutex<Ahead>,
    /// It was said that its clock is.
    is_ahead: AtomicBool,
}

impl Sites {
    /// Reads who they are. Nobody is called before [`Self::begin`].
    pub fn new(config: &Config, fs: &Arc<dyn Fs>, tls: &NodeTls, metrics: Arc<Metrics>) -> Result<Arc<Self>> {
        let own = Greeting {
            site: config.cluster.site.clone(),
            slot: config.replication.slot,
            unix_ms: None,
            hears: 0,
            run: rand::random::<u64>().max(1),
            up_ms: 0,
        };
        let mut others = Vec::new();
        let superblock = store::paths::superblock(&config.mail.root);
        let directory = superblock.parent().map_or_else(|| config.mail.root.clone(), PathBuf::from);
        for site in &config.replication.site.0 {
            let paused = fs.exists(&directory.join(format!("{PAUSED_FILE}{}", site.name)))?;
            let (to, name, peers) = (tls.clone(), site.name.clone(), site.peers.clone());
            let dial = move || peer::any_of(to.clone(), &name, peers.clone());
            let numbers = metrics.sites.of(&site.name);
            let slot = SiteId::new(site.slot).context("replication.site.slot is above 15")?;
            others.push(Arc::new(Other {
                name: site.name.clone(),
                slot,
                any: watch::Sender::new(dial()),
                dial: Box::new(dial),
                nodes: Channels::new(tls.clone(), &site.name, []),
                heard_ms: AtomicU64::new(0),
                hears: AtomicU16::new(0),
                called: Notify::new(),
                owed: Notify::new(),
                clock: TheirClock::default(),
                full_ms: AtomicU64::new(0),
                up: watch::Sender::new(false),
                was_called: AtomicBool::new(false),
                paused: AtomicBool::new(paused),
                mode: site.mode,
                policy: Policy::new(slot, site),
                flow: Flow::new(),
                confirmed: Confirmed::default(),
                trouble: Mutex::new("it has not answered yet".to_owned()),
                late: AtomicBool::new(false),
                late_days: AtomicU64::new(0),
                lines: Mutex::default(),
                guards: Guards::new(numbers.guarded.clone()),
                numbers,
                checks: Checks::default(),
                reached: Reached::default(),
                running: Mutex::default(),
                ahead: Mutex::default(),
                is_ahead: AtomicBool::new(false),
            }));
        }
        let (news, coming) = mpsc::unbounded_channel();
        let (news, coming) = if others.is_empty() { (None, None) } else { (Some(news), Some(coming)) };
        let sites = Arc::new(Self {
            own,
            slot: SiteId::new(config.replication.slot).context("replication.slot is above 15")?,
            others,
            has_strict_uids: config.replication.strict_uids,
            modes: Modes::new(&config.replication.accounts.0),
            news,
            coming: Mutex::new(coming),
            services: OnceLock::new(),
            metrics,
            fs: Arc::clone(fs),
            directory,
            began: time::now(),
            progress: Mutex::default(),
            begun: Mutex::default(),
            is_unconfirmed: AtomicBool::new(false),
            has_come: AtomicBool::new(false),
            comes: Notify::new(),
        });
        sites.limit(&config.replication.site.0);
        Ok(sites)
    }

    /// From now on so much goes to each site in a second.
    pub fn limit(&self, configured: &[ReplicationSite]) {
        for site in configured {
            if let Some(other) = self.others.iter().find(|other| other.name == site.name) {
                other.flow.limit(site.bandwidth.0, site.compare_bandwidth.0);
            }
        }
    }

    /// Something of this account counts now that other sites may lack. Not blocking.
    pub fn news(&self, account: &Arc<Account>) {
        if let Some(news) = &self.news {
            // Nobody listens any more when the node stops.
            let _ = news.send(Arc::clone(account));
        }
    }

    /// Another site says that bytes have come there, or were lost: it is asked whether it lacks any, though it may lack nothing else.
    fn may_lack_bytes(&self, other: &Other, account: &Arc<Account>) {
        if let Some(line) = lock(&other.lines).get(&account.id) {
            line.may_lack_bytes();
        }
        self.news(account);
    }

    /// What an acknowledgement of this user's waits for there.
    fn mode(&self, other: &Other, user: &str) -> ReplicationMode {
        if other.policy.gives(user) { self.modes.of(user, other.mode) } else { ReplicationMode::Async }
    }

    /// Sites of which one has to have a new message of this user before that is acknowledged, as far as they answer.
    fn awaited(&self, user: &str) -> impl Iterator<Item = &Arc<Other>> {
        self.others.iter().filter(move |other| is_awaited(self.mode(other, user)) && *other.up.borrow())
    }

    /// Whether a message of this user is refused where no other site can have it.
    fn requires(&self, user: &str) -> bool {
        self.others.iter().any(|other| self.mode(other, user) == ReplicationMode::SemiRequire)
    }

    /// What the site had when it was heard last it need not have any more, unless it has gone on all the time.
    fn note_back(&self, other: &Other, has_gone_on: bool) {
        if !has_gone_on {
            other.reached.forget();
        }
        self.has_come.store(true, Ordering::Relaxed);
        self.comes.notify_one();
    }

    /// Why no message may be added now, if none may: it could not be acknowledged.
    pub fn refusal(&self, user: &str) -> Option<String> {
        let now_ms = self.now_ms();
        let refuses = self.requires(user) && !self.awaited(user).any(|other| other.has_room(now_ms));
        refuses.then(|| {
            "no other site answers that has room, and the account's replication mode is semi-require"
                .to_owned()
        })
    }

    /// The name of a site, or its slot if it is configured no more.
    pub fn called(&self, site: SiteId) -> String {
        if site.slot() == self.own.slot {
            return self.own.site.clone();
        }
        let other = self.others.iter().find(|other| other.slot == site);
        other.map_or_else(|| format!("in slot {site}"), |other| other.name.clone())
    }

    /// Waits until another site has what was added, where that is configured. False: it is required, and not known.
    pub async fn confirmed(&self, account: AccountId, user: &str, done: &Done) -> bool {
        let waits = self.others.iter().any(|other| is_awaited(self.mode(other, user)));
        let Some(until) = done.snapshot.last_own.filter(|_| waits) else { return true };
        let entries = if let Reply::Appended { entries, .. } | Reply::Copied { entries, .. } = &done.reply {
            entries.as_slice()
        } else {
            &[]
        };
        let requires = self.requires(user);
        let there = |other: &Arc<Other>| {
            let (other, entries) = (Arc::clone(other), entries.to_vec());
            Box::pin(async move { other.confirmed.until(account, until, entries).await })
        };
        // One that has trouble with the account is only waited for where nothing else will do.
        let waited_for = self.awaited(user).filter(|other| requires || other.keeps_up(account));
        let one: Vec<_> = waited_for.map(there).collect();
        let wait = if requires { REQUIRED_WAIT } else { PREFERRED_WAIT };
        let confirmed = !one.is_empty() && tokio::time::timeout(wait, select_all(one)).await.is_ok();
        if !confirmed {
            self.metrics.replication_unconfirmed.inc();
        }
        self.tell_of_unconfirmed(user, !confirmed);
        confirmed || !requires
    }

    /// Said when it begins, and when it is over.
    fn tell_of_unconfirmed(&self, user: &str, is_unconfirmed: bool) {
        if self.is_unconfirmed.swap(is_unconfirmed, Ordering::Relaxed) == is_unconfirmed {
            return;
        }
        if is_unconfirmed {
            tracing::warn!(
                user,
                "no other site is known to have a message that one should have before it is acknowledged: semi-prefer goes on without, and \
                 semi-require refuses. `roost replication status` says why"
            );
        } else {
            tracing::info!("another site has each message again before it is acknowledged");
        }
    }

    /// Whether another site is told what is done here to this user's account.
    pub fn gives(&self, user: &str) -> bool {
        self.others.iter().any(|other| other.policy.gives(user))
    }

    /// Sites that are told of a user's account, and are not among those in `told`, a bit for each slot; with whether each answers. One that does not
    /// is left out if one of those hears it, and so has what it has.
    pub fn untold(&self, user: &str, told: u16) -> impl Iterator<Item = bool> {
        let is_among = |sites: u16, other: &Other| sites & 1 << other.slot.slot() != 0;
        let relays = self.others.iter().filter(|other| is_among(told, other) && *other.up.borrow());
        let heard = relays.fold(0, |heard, other| heard | other.hears.load(Ordering::Relaxed));
        let others =
            self.others.iter().filter(move |other| other.policy.gives(user) && !is_among(told, other));
        others.filter_map(move |other| {
            let answers = *other.up.borrow();
            (answers || !is_among(heard, other)).then_some(answers)
        })
    }

    /// Returns when there is no other site that answers, or may yet.
    pub async fn silence(&self) {
        let may_answer = |other: &Arc<Other>| !other.was_called.load(Ordering::Relaxed) || *other.up.borrow();
        while self.others.iter().any(may_answer) {
            tokio::time::sleep(SILENCE_LOOK).await;
        }
    }

    /// Another site, by its name.
    pub fn slot_of(&self, name: &str) -> Option<SiteId> {
        self.others.iter().find(|other| other.name == name).map(|other| other.slot)
    }

    /// Offers an account again that was refused: it does not wait any longer. Where it is the same, that is made sure of.
    pub fn retry(&self, account: &Arc<Account>) {
        for other in &self.others {
            other.checks.want(account.id);
            lock(&other.lines)
                .values()
                .filter(|line| line.user == account.user)
                .for_each(|line| line.retry());
        }
        self.news(account);
    }

    /// Nothing goes to a site or is taken from it any more, until it is to go on, also if nodes are started meanwhile. False: there
    /// is no such site. Blocking.
    pub fn pause(&self, site: &str, pause: bool) -> nfs_compat::Result<bool> {
        let Some(other) = self.others.iter().find(|other| other.name == site) else { return Ok(false) };
        let name = format!("{PAUSED_FILE}{site}");
        if pause {
            publish::publish(&*self.fs, &self.directory, &name, PAUSED_WORD)?;
        } else {
            match self.fs.unlink(&self.directory.join(name)) {
                Err(error) if !error.is_not_found() => return Err(error),
                Ok(()) | Err(_) => self.fs.sync_dir(&self.directory)?,
            }
        }
        other.paused.store(pause, Ordering::Relaxed);
        let done = if pause { "paused" } else { "resumed" };
        tracing::info!(target: AUDIT, site, "replication with another site is {done}");
        if pause {
            *lock(&other.trouble) = PAUSED.to_owned();
            other.up.send_replace(false);
        }
        Ok(true)
    }

    /// From now on sites are called, until `ended`.
    pub fn begin(self: &Arc<Self>, services: Arc<Services>, locking: Locking, ended: &watch::Receiver<bool>) {
        let Some(mut coming) = lock(&self.coming).take() else { return };
        // It is begun once.
        let _ = self.services.set(Arc::clone(&services));
        tokio::spawn(hollow::watch(Arc::clone(&services), ended.clone()));
        for other in &self.others {
            let (sites, other, mut ended) = (Arc::clone(self), Arc::clone(other), ended.clone());
            let services = Arc::clone(&services);
            tokio::spawn(async move {
                tokio::select! {
                    () = greet::keep_greeting(&sites, &other) => {}
                    () = changes::keep_sending(&services, &other) => {}
                    _ = ended.wait_for(|ended| *ended) => {}
                }
            });
        }
        let (sites, mut over) = (Arc::clone(self), ended.clone());
        tokio::spawn(async move {
            loop {
                let account = tokio::select! {
                    account = coming.recv() => account,
                    _ = over.wait_for(|ended| *ended) => return,
                };
                let Some(account) = account else { return };
                sites.others.iter().for_each(|other| ship::hear(&sites, other, &account));
            }
        });
        tokio::spawn(sweep::run(Arc::clone(self), locking, ended.clone()));
    }

    /// Who we are, and what time it is here.
    fn greeting(&self) -> Greeting {
        let (unix_ms, up_ms) = (Some(time::unix_us() / 1000), self.now_ms());
        Greeting { unix_ms, hears: self.heard(), up_ms, ..self.own.clone() }
    }

    /// Gives up what came of messages and nobody goes on with, and forgets what is another node's to know.
    fn tidy(&self) {
        let Some(services) = self.services.get() else { return };
        lock(&self.begun).tidy(self.now_ms(), services.registry.is_full());
        let is_here = |account| services.router.owner(account) == Owner::Here;
        self.others.iter().for_each(|other| other.guards.keep(is_here));
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(time::now().duration_since(self.began).as_millis()).unwrap_or(u64::MAX)
    }
}

impl Other {
    /// Whether the site at the other end is the one that was configured.
    fn recognise(&self, found: &Greeting) -> Result<(), String> {
        if (found.site.as_str(), found.slot) == (self.name.as_str(), self.slot.slot()) {
            return Ok(());
        }
        Err(format!(
            "it says that it is site {} in slot {}, and [[replication.site]] here says {} in slot {}: write the same at both. Each site needs a replication.slot of its own",
            found.site, found.slot, self.name, self.slot
        ))
    }

    fn note_room(&self, is_full: bool, now_ms: u64) {
        self.full_ms.store(if is_full { now_ms.max(1) } else { 0 }, Ordering::Relaxed);
    }

    /// Nobody may have asked since it had none.
    fn has_room(&self, now_ms: u64) -> bool {
        let full_ms = self.full_ms.load(Ordering::Relaxed);
        full_ms == 0 || now_ms.saturating_sub(full_ms) > FULL_FOR_MS
    }

    fn is_paused(&self) -> bool {
        self.paused.load(Ordering::Relaxed)
    }

    /// Takes note of how far it is behind.
    fn measure(&self) {
        let behind: Vec<_> = {
            let now_ms = time::unix_us() / 1000;
            lock(&self.lines).values().filter_map(|line| line.behind(now_ms)).collect()
        };
        let lag_ms = behind.iter().map(|behind| behind.lag_ms).max().unwrap_or(0);
        let parked = behind.iter().filter(|behind| behind.is_parked).count();
        let changes = behind.iter().filter_map(|behind| behind.changes).sum::<u64>();
        let wide = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        Metrics::set_float(&self.numbers.lag, lag_ms as f64 / 1000.0);
        self.numbers.accounts_behind.set(wide(behind.len() as u64));
        self.numbers.changes_behind.set(wide(changes));
        self.numbers.parked.set(wide(parked as u64));
        self.numbers.set_levels(&by_level(&behind));
        self.tell_of(lag_ms, behind.len(), parked);
    }

    /// Says when it begins to be late, and when it has caught up.
    fn tell_of(&self, lag_ms: u64, accounts: usize, parked: usize) {
        self.tell_of_days(lag_ms / DAY_MS, accounts);
        let was_late = self.late.load(Ordering::Relaxed);
        let is_late = lag_ms > if was_late { CAUGHT_UP_MS } else { LATE_MS };
        self.late.store(is_late, Ordering::Relaxed);
        if was_late == is_late {
            return;
        }
        let (site, lag_s) = (&self.name, lag_ms / 1000);
        if is_late {
            tracing::warn!(
                site,
                lag_s,
                accounts,
                parked,
                "another site has lacked changes for more than a minute: `roost replication status` says whose, and why"
            );
        } else {
            tracing::info!(site, lag_s, "another site has caught up");
        }
    }

    /// Says it again for each day: what was removed since then is remembered until it has heard of it (R-GC1).
    fn tell_of_days(&self, days: u64, accounts: usize) {
        if self.late_days.swap(days, Ordering::Relaxed) < days {
            tracing::warn!(
                site = self.name,
                days,
                accounts,
                "another site has lacked changes for days, and everything that it needs to catch up is kept. If it is gone for good, take it \
                 out of [[replication.site]]"
            );
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

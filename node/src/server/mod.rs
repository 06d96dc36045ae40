//! The life cycle of a node: startup, readiness, draining and shutdown.
//!
//! Invariants:
//! - Sockets are bound and root is dropped before anything is read from the network.
//! - The node logs "ready" and notifies systemd once all listeners accept connections and changes can be
//!   acknowledged.
//! - On SIGTERM, the node stops accepting sessions, hands open accounts to other nodes and lets running
//!   commands finish. It makes everything durable, completes the write-back and exits with status 0.

pub mod admin;
pub(crate) mod admission;
pub(crate) mod applicants;
mod background;
mod cluster_log;
mod control;
mod copy_check;
pub mod databases;
mod deliver_socket;
pub mod edge_service;
pub(crate) mod enrolment;
pub mod follow_roster;
pub mod http;
pub(crate) mod join_site;
mod keep_claim;
pub(crate) mod mark_restored;
pub mod options;
pub mod peer_addresses;
pub mod peer_listener;
pub(crate) mod preflight;
pub mod privileges;
pub(crate) mod programs;
mod quota_policy;
pub mod rebuild_cluster;
pub(crate) mod reconfigure;
pub mod rehearsal;
pub mod same_tree;
pub mod share_volume;
pub(crate) mod shutdown;
pub mod sockets;
pub mod startup;
pub(crate) mod stop_signals;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::RwLock;

use config::Config;
use locking::Locking;
use model::SiteId;

use nfs_compat::mount_table::MountTable;
use nfs_compat::{DiskFs, Fs};
use replication::receive::ChangeReceiver;
use replication::replicator::Replicator;
use replication::standby::Standby;
use rpc::tls::NodeTls;
use site_claim::SiteClaim;
use store::dovecot::StoreKind;
use store::spool::Spool;
use tokio::signal::unix::Signal;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::accounts::homes::Homes;
use crate::accounts::homes::caches;
use crate::accounts::homes::directory::AccountDirectory;
use crate::accounts::homes::storage::SiteStorage;
use crate::accounts::quota::reports::UsageReports;
use crate::accounts::registry::takeovers::TakeOvers;
use crate::accounts::witness::RaftWitness;
use crate::accounts::{Registry, RegistryContext};
use crate::budgets::descriptors::FileLimit;
use crate::cluster::ownership::BucketOwners;
use crate::cluster::router::{OwnershipMap, Router, SingleNodeOwnership};
use crate::cluster::sessions::SessionTable;
pub use crate::context::NodeContext;
use crate::context::fitness::short_runs::{self, RunHistory};
use crate::context::report::Monitoring;
use crate::delivery::Filter;
use crate::frontend::clients::Frontend;
use crate::frontend::jmap::JmapService;
use crate::frontend::key_files::KeyFiles;
use crate::frontend::listener::{self, ListenerContext};
use crate::frontend::proxy_server::ProxyServer;
use crate::frontend::{protocols, sasl_service, tls};
use crate::integrations::dicts::Dicts;
use crate::integrations::hooks::Hooks;
use crate::integrations::post_login::LoginPrograms;
use crate::integrations::programs::Programs;
use crate::pool::Pool;
use crate::roster::messages::RestartStep;
use crate::roster::store::RosterStore;
use crate::server::peer_listener::PeerHandlers;
use crate::server::reconfigure::{follow_settings, reload};
use crate::server::sockets::{Sockets, StdListener};
use crate::services::lifecycle::Lifecycle;
use crate::services::login_fields::LoginFields;
use crate::services::private_index::PrivateIndexes;
use crate::services::{LastLogin, LocalSharedQueue, Services};
use crate::settings::node_file::NodeFile;
use crate::settings::running::RunningSettings;
use crate::telemetry::metrics::Metrics;
use crate::time;
use crate::volume::guarded_fs::GuardedFs;
use crate::volume::io_pool::IoPool;
use crate::volume::marks::MarkWriter;
use crate::volume::metered_fs::MeteredFs;
use crate::volume::nosync_fs::NoSyncFs;
use crate::volume::prober::VolumeProber;
use crate::volume::site_volumes::SiteVolumes;
use crate::volume::{self, claim::HeldClaim};
use admin::CommandRunner;
use join_site::JoiningNode;
use same_tree::TreeCheck;
use stop_signals::StopSignals;

/// Interval between attempts to read the user database at the start.
const USER_DATABASE_POLL: Duration = Duration::from_secs(1);
/// Time limit for a quota warning's program.
const WARNING_TIMEOUT: Duration = Duration::from_secs(120);

/// The configuration names a user or a file that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Misconfigured(String);

/// Why a node has stopped without a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    Terminated,
    Interrupted,
    /// Its supervisor is to start it again.
    ForRestart,
}

impl Stop {
    fn cause(self) -> &'static str {
        match self {
            Self::Terminated => "SIGTERM",
            Self::Interrupted => "SIGINT",
            Self::ForRestart => "a restart",
        }
    }
}

impl Misconfigured {
    pub(crate) fn of_all(errors: Vec<String>) -> Self {
        Self(errors.join("\n"))
    }

    pub(crate) fn of(error: anyhow::Error) -> Self {
        Self(format!("{error:#}"))
    }
}

pub(crate) async fn serve(
    config: Config,
    config_file: PathBuf,
    sockets: Sockets,
    hangup: Signal,
    runner: &'static dyn CommandRunner,
) -> Result<Stop> {
    let node =
        Node::start_on(Arc::new(disk(&config)?), config, config_file, sockets, Ownership::OfMembers, runner)
            .await?;
    node.claim.clone().keep(&node.running.config)?;
    Arc::clone(&node.marks).keep()?;

    // Install the signal handlers first, because a supervisor may stop the node as soon as it is ready.
    let ended = {
        let mut end = std::pin::pin!(wait_for_shutdown(&node.running, hangup));
        tokio::select! {
            ended = &mut end => ended,
            () = announce_ready(&node.running, &node.addresses) => end.await,
        }
    };
    tracing::info!(
        why = ended.as_ref().map_or("the coordination service stopped", |stop| stop.cause()),
        "stopping: no new sessions"
    );
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Stopping]);
    if ended.is_ok() {
        node.running.announce_restart(RestartStep::Stopping).await;
    }
    node.stop().await?;
    tracing::info!("stopped");
    // Exit with an error if the stop was not requested, so that the supervisor notices.
    ended.map_err(|why| anyhow::anyhow!("the coordination service stopped: {why}"))
}

/// Selects the source of account ownership.
pub enum Ownership {
    /// The coordination service of the configured members. A single node owns everything.
    OfMembers,
    /// A caller-supplied source, which overrides this node's own coordination service.
    Supplied(Arc<dyn OwnershipMap>),
}

impl Ownership {
    fn site(&self, tls: &NodeTls, config: &Config, handlers: &PeerHandlers) -> Option<locking::SitePeers> {
        match self {
            Self::OfMembers => {
                peer_listener::site(tls, config, Arc::clone(&handlers.coordination), handlers.control.clone())
            }
            Self::Supplied(_) => None,
        }
    }

    fn owners(self, config: &Config, locking: &Locking, jobs: &jobs::Runner) -> Arc<dyn OwnershipMap> {
        #[cfg(feature = "seeded-bugs")]
        if crate::seeded_bugs::has(crate::seeded_bugs::Bug::TrustOExcl) {
            return crate::seeded_bugs::claims::ClaimFileOwnership::new(config);
        }
        match self {
            Self::Supplied(owners) => owners,
            Self::OfMembers if config.is_cluster() => BucketOwners::start(locking.clone(), jobs),
            Self::OfMembers => Arc::new(SingleNodeOwnership::default()),
        }
    }
}

/// Signals for the successive phases of shutdown.
struct ShutdownPhases {
    stopping: watch::Receiver<bool>,
    closing: watch::Receiver<bool>,
}

/// A running node and the handles that stop it.
pub struct Node {
    pub running: Arc<NodeContext>,
    /// The listening address of each protocol.
    pub addresses: Vec<(String, SocketAddr)>,
    stop: watch::Sender<bool>,
    /// Ends the sessions that other nodes proxy to this one.
    close: watch::Sender<bool>,
    end: watch::Sender<bool>,
    /// The peer listener's task.
    peers: Option<JoinHandle<()>>,
    /// The admin socket's task.
    commands: JoinHandle<()>,
    pool: Arc<Pool>,
    claim: HeldClaim,
    marks: Arc<MarkWriter>,
}

impl Node {
    /// Starts a node on the given filesystem. It is serving clients when this returns.
    pub async fn start_on(
        disk: Arc<dyn Fs>,
        config: Config,
        config_file: PathBuf,
        sockets: Sockets,
        ownership: Ownership,
        runner: &'static dyn CommandRunner,
    ) -> Result<Self> {
        let metrics = Metrics::new();
        let measured = |volume| MeteredFs::new(Arc::clone(&disk), volume, Arc::clone(&metrics));
        let own: Arc<dyn Fs> = Arc::new(measured("state")?);
        let measured: Arc<dyn Fs> = Arc::new(measured("mail")?);
        let fs: Arc<dyn Fs> = match config.mail.durability {
            config::Durability::Fsync => measured,
            config::Durability::Relaxed => Arc::new(NoSyncFs::new(measured)),
        };
        let (stop, stopping) = watch::channel(false);
        let (close, closing) = watch::channel(false);
        let (end, ended) = watch::channel(false);
        let Sockets { protocols, http, peer: peers, admin, deliver, mount_stats, keys, file } = sockets;
        let keys = Arc::new(keys);
        let roster = follow_roster::open(config, Arc::clone(&disk), &keys)?;
        follow_roster::check_membership(&roster, &*disk)?;
        let config = roster.config();
        let settings = follow_settings::at_start(file, &roster, &disk)?;
        preflight::before_first_vote(&config, &keys)?;
        let site_claim = SiteClaim::new(Arc::clone(&disk), &config.mail.root);
        let node_tls = peer_listener::tls(&config, &*disk, &keys)?.isolated_while(site_claim.copy_flag());
        roster.current().unwrap_or_default().trust_peers(&config, &node_tls)?;
        let certificates = options::tls(&config, &options::node_name(&config));
        let (acceptor, certificates) =
            tls::acceptor(&certificates, Arc::clone(&fs), Arc::clone(&keys)).map_err(Misconfigured::of)?;
        certificates.watch_directory();
        let tokens = Arc::new(http::access::load_tokens(&config, &keys).map_err(Misconfigured::of)?);
        let startup::EarlyListeners { started, missing_voters, http_addresses, commands } = startup::listen(
            &config,
            admin.context("an edge cannot start as a full node")?,
            deliver,
            runner,
            (http, &acceptor, &tokens),
            &ended,
        )?;
        // The peer listener must be up before the coordination service starts, because that needs an
        // election.
        let control = control::start(config.cluster.lease)?;
        let replicator = Replicator::new(&config, &disk, &node_tls, &metrics.sites, control.clone())?;
        let handlers = PeerHandlers::new(runner, TreeCheck::new(&disk, &config.mail.root), control.clone());
        let channels = peer_listener::channels(node_tls.clone(), &config);
        let peers =
            peers.map(|socket| handlers.serve(socket, &config, (&node_tls, &channels), &metrics, &ended));
        let (peer_address, peers) = peers.transpose()?.unzip();

        let own_address = admission::listed_address(&roster);
        let balances = matches!(ownership, Ownership::OfMembers) && config.is_cluster();
        let history =
            if balances { RunHistory::read(&*own, &config.node.state_dir) } else { RunHistory::Steady };
        let joining = JoiningNode {
            config: &config,
            fs: &own,
            tls: &node_tls,
            tree: &handlers.tree,
            own_address,
            history,
            missing_voters,
            control,
        };
        let (locking, claim) = joining.join(ownership.site(&node_tls, &config, &handlers)).await?;
        let copies = copy_check::run(&joining, &site_claim, peer_address).await?;
        let marks = MarkWriter::new(Arc::clone(&disk), &config, locking.clone(), copies);
        marks.write();
        replicator.load_refill_state()?;

        let monitoring = Monitoring::new(tokens, certificates);
        if balances {
            short_runs::count_start(&*own, &config.node.state_dir)?;
        }
        if history == RunHistory::CrashLoop {
            monitoring.stand_aside_after_crashes();
        }

        let jobs = jobs::Runner::new(ended);
        let router =
            Router::new(ownership.owners(&config, &locking, &jobs), Some(channels), Arc::clone(&metrics));
        time::trusted::resume(&*fs, &config.node.state_dir);
        let pool = Arc::new(Pool::start("account", workers(&config))?);
        let configured = Configured { config, config_file, roster, settings, keys, mount_stats };
        let site = JoinedSite { locking, node_tls, claim: site_claim, replicator, router, balances };
        let running = Arc::new(assemble(configured, site, metrics, fs, monitoring, jobs, &pool)?);
        crate::server::share_volume::prepare(&running).await?;
        let phases = ShutdownPhases { stopping, closing };
        let mut addresses = listen(&running, Listeners { protocols, acceptor }, &handlers, &phases)?;
        started.send_replace(Some(Arc::clone(&running)));
        addresses.extend(http_addresses.into_iter().map(|address| ("admin_http".to_owned(), address)));
        addresses.extend(peer_address.map(|address| ("peer".to_owned(), address)));
        Ok(Self { running, addresses, stop, close, end, peers, commands, pool, claim, marks })
    }
}

/// Whether deliveries only append to files. If each delivery creates a file, the filesystem batches syncs
/// better by itself.
fn wants_group_commit(config: &Config) -> bool {
    options::format(config) == StoreKind::Mdbox
}

fn disk(config: &Config) -> Result<DiskFs> {
    let grouped = wants_group_commit(config).then(|| DiskFs::with_group_commit(&config.mail.root));
    Ok(grouped.transpose()?.flatten().unwrap_or_default())
}

/// The thread limit for owners, and that for the reads of sessions.
fn workers(config: &Config) -> usize {
    FileLimit::current().threads(config.limits.account_threads)
}

fn start_spool(config: &Config, fs: &Arc<dyn Fs>, storage: &SiteStorage, run: u64) -> Result<Spool> {
    let mut spool = Spool::open(Arc::clone(fs), &config.mail.root, config.node.id, run)
        .with_encoding(storage.encoding.clone());
    let remover = spool.remover();
    std::thread::Builder::new().name("spool".to_owned()).spawn(move || remover.run())?;
    Ok(spool)
}

fn delivery_filter(
    config: &Config,
    keys: &KeyFiles,
    volume: (Arc<dyn Fs>, Arc<Spool>, Arc<IoPool>),
    dicts: &Dicts,
    programs: Programs,
    hooks: Option<Arc<Hooks>>,
) -> Result<Filter> {
    let name = options::node_name(config);
    let names = protocols::names(config);
    let sharing = protocols::sharing(&config.acl).unwrap_or_default();

    let mut filter = Filter::new(config, &name, names, sharing, volume, dicts.clone(), programs)
        .map_err(Misconfigured::of)?;
    filter.hooks = hooks;
    filter.relay = options::sending::relay_of_sieve(config, keys).map_err(Misconfigured::of)?;
    Ok(filter)
}

/// What is built before the [`Services`].
struct ServiceParts {
    shared: RegistryContext,
    spool: Arc<Spool>,
    dicts: Dicts,
    filter: Filter,
    router: Router,
    claim: Arc<SiteClaim>,
}

impl ServiceParts {
    fn into_services(
        self,
        config: &Config,
        config_file: &Path,
        keys: &Arc<KeyFiles>,
        pool: &Arc<Pool>,
    ) -> Result<Services> {
        let Self { shared, spool, dicts, filter, router, claim } = self;
        let registry = Registry::new(shared, Arc::clone(pool));
        let shared = registry.context();
        let homes = Homes::new(config.mail.root.clone(), config.mail.account_dir.clone());
        let sessions = Arc::<SessionTable>::default();
        let backups = options::backup::backups(config, keys, spool.encoding(), claim)?;
        let relay = options::sending::relay_of_clients(config, keys).map_err(Misconfigured::of)?;
        let quotas = Arc::new(RwLock::new(options::quotas(config).map_err(Misconfigured::of)?));

        let programs = LoginPrograms::new(&config.auth.post_login, config_file);
        let login_fields = Arc::new(LoginFields::new(programs, homes.clone(), Arc::clone(&sessions)));
        let lifecycle = Lifecycle::new(
            Arc::clone(&registry),
            homes.clone(),
            Arc::clone(&spool),
            Arc::clone(&sessions),
            router.clone(),
            Arc::clone(&login_fields),
            Arc::clone(&quotas),
        );

        Ok(Services {
            auth: Arc::clone(&shared.auth),
            backups,
            standby: Arc::clone(&shared.standby),
            sharing: shared.sharing.clone(),
            relay,
            spool,
            threads: Arc::clone(&shared.threads),
            homes,
            directory: Arc::clone(&shared.directory),
            lifecycle,
            sessions,
            shares: crate::budgets::shares::Shares::new(&config.limits, shared.metrics.budget_waits.clone()),
            login_fields,
            sessions_per_user_max: config.limits.connections_per_user as usize,
            recipient_delimiter: config.mail.recipient_delimiter.clone(),
            quotas,
            last_login: LastLogin::new(&config.auth, &dicts),
            dicts,
            filter,
            events: Arc::clone(&shared.events),
            metrics: Arc::clone(&shared.metrics),
            router,
            local_shared: LocalSharedQueue::default(),
            private_indexes: PrivateIndexes::new(&config.acl),
            names: protocols::names(config),
            registry,
        })
    }
}

/// What the node has read from its files.
struct Configured {
    config: Config,
    config_file: PathBuf,
    roster: Arc<RosterStore>,
    settings: RunningSettings,
    keys: Arc<KeyFiles>,
    mount_stats: Option<nfs_compat::traffic::MountStats>,
}

/// The node's ties to its site and to the peer sites.
struct JoinedSite {
    locking: Locking,
    node_tls: NodeTls,
    claim: Arc<SiteClaim>,
    replicator: Arc<Replicator>,
    router: Router,
    balances: bool,
}

fn assemble(
    configured: Configured,
    site: JoinedSite,
    metrics: Arc<Metrics>,
    fs: Arc<dyn Fs>,
    monitoring: Monitoring,
    jobs: jobs::Runner,
    pool: &Arc<Pool>,
) -> Result<NodeContext> {
    let Configured { config, config_file, roster, settings, keys, mount_stats } = configured;
    let JoinedSite { locking, node_tls, claim, replicator, router, balances } = site;

    // A rehearsal's mounts are overlays, which say nothing about the volumes.
    let mounts = if rehearsal::has_begun() { MountTable::default() } else { MountTable::open() };
    let volumes =
        SiteVolumes::open(&config, Arc::clone(&fs), mounts, options::limits(&config), Arc::clone(&claim))?;
    let fs: Arc<dyn Fs> = Arc::new(GuardedFs { fs, volumes: Arc::clone(&volumes) });
    let directory = Arc::new(AccountDirectory::open(&config, Arc::clone(&fs), Arc::clone(&volumes))?);
    directory.usage.resume(&*fs, &config.node.state_dir, volume::kind(&config)?)?;
    let (auth, mut dicts, hooks) = databases::open(&config, &fs, &keys, &directory, &jobs)?;
    let witness = Arc::new(RaftWitness::new(locking.clone(), tokio::runtime::Handle::current()));
    let storage = options::storage::site_storage(&config, &keys, Arc::clone(&claim))?;
    let spool = Arc::new(start_spool(&config, &fs, &storage, time::unix_us())?);
    let threads = Arc::new(IoPool::start(Arc::clone(&volumes.root), workers(&config))?);
    let prober = VolumeProber::new(Arc::clone(&volumes), &config.node, Arc::clone(&spool), mount_stats)?;
    let programs = |timeout| Programs::new(&config_file, timeout, config.limits.message_size.0);
    let events = options::search::events(&config, &keys, &metrics, &storage, hooks.clone(), &jobs);
    let shared = RegistryContext {
        fs: Arc::clone(&fs),
        site: SiteId::new(config.replication.slot).context("replication.slot is above 15")?,
        replicator: Arc::clone(&replicator),
        standby: Arc::new(Standby::new(&config, &fs)),
        node: config.node.id,
        volume: volume::kind(&config)?,
        restored: volume::restored::RestoredTree::find(&*fs, &config.mail.root)?,
        witness: witness.clone(),
        epochs: witness,
        limits: options::limits(&config),
        configured: options::mailboxes(&config),
        format: options::format(&config),
        location: config.mail.location.clone(),
        create_at_location: config.mail.create_at_location,
        personal_scripts: config.sieve.personal.clone(),
        usage_reports: UsageReports::new(&config.quota, &mut dicts, &fs, programs(WARNING_TIMEOUT), &jobs),
        caches: caches::directory(&*fs, &config.node.state_dir)?,
        observe_us: u64::try_from(config.mail.observe.as_micros()).unwrap_or(u64::MAX),
        metrics: Arc::clone(&metrics),
        takeovers: TakeOvers::default(),
        revocations: Arc::default(),
        pushes: config.jmap.push.key.is_some().then(Arc::default),
        volumes: Arc::clone(&volumes),
        threads: Arc::clone(&threads),
        directory,
        auth,
        slots: FileLimit::current().account_slots(),
        memory_bytes_max: config.limits.account_memory.0,
        virtuals: options::search::virtual_mailboxes(&config),
        indexer: options::search::indexer(&config, &keys, &storage).map_err(Misconfigured::of)?,
        extractors: options::search::extractors(&config, &config_file, &keys).map_err(Misconfigured::of)?,
        events: events.map_err(Misconfigured::of)?,
        storage,
        sharing: protocols::sharing(&config.acl).unwrap_or_default(),
    };

    let volume = (fs.clone(), spool.clone(), threads.clone());
    let filter =
        delivery_filter(&config, &keys, volume, &dicts, programs(config.sieve.program_timeout), hooks)?;
    let parts = ServiceParts { shared, spool, dicts, filter, router, claim: Arc::clone(&claim) };
    let services = parts.into_services(&config, &config_file, &keys, pool)?;

    Ok(NodeContext {
        name: options::node_name(&config),
        config,
        roster,
        config_file,
        settings,
        restart: Default::default(),
        admitting: Default::default(),
        jobs,
        metrics,
        services: services.into_shared(),
        locking,
        node_tls,
        keys,
        fs,
        claim,
        volumes,
        prober,
        replicator,
        balances,
        started_unix_s: time::unix_s(),
        monitoring,
    })
}

/// The listeners that start only once the node is ready.
struct Listeners {
    protocols: Vec<(&'static str, StdListener, bool)>,

    acceptor: tokio_rustls::TlsAcceptor,
}

fn new_sasl_service(running: &NodeContext) -> Arc<sasl_service::SaslService> {
    Arc::new(sasl_service::SaslService {
        services: Arc::clone(&running.services),
        networks: running.config.auth.sasl_networks.clone(),
        mta_decides_plaintext: running.config.auth.mta_decides_plaintext,
    })
}

fn listen(
    running: &Arc<NodeContext>,
    sockets: Listeners,
    handlers: &PeerHandlers,
    phases: &ShutdownPhases,
) -> Result<Vec<(String, SocketAddr)>> {
    let config = &running.config;
    let ShutdownPhases { stopping, closing } = phases;
    let listeners = ListenerContext::new(
        config,
        &running.name,
        Arc::clone(&running.services.auth),
        sockets.acceptor,
        Arc::clone(&running.metrics),
        stopping.clone(),
    );
    let push = options::sending::push(config, &running.keys).map_err(Misconfigured::of)?;
    let front = Arc::new(Frontend {
        services: Arc::clone(&running.services),
        admit: Arc::new(protocols::admit(config, &running.services.standby)),
        listeners: ListenerContext { sessions: Arc::clone(&running.services.sessions), ..listeners },
        jmap: JmapService::start(
            config,
            &running.services,
            push,
            http::self_service::routes(running),
            closing.clone(),
            &running.jobs,
        )?,
    });
    admin::connect_app_passwords(running);

    let mut addresses = Vec::new();
    for (name, bound, has_proxy_header) in sockets.protocols {
        let bound = bound.into_async()?;
        addresses.extend(bound.address().map(|address| (name.to_owned(), address)));
        let node = Arc::clone(running);
        match name {
            "sasl" => tokio::spawn(sasl_service::serve(bound, new_sasl_service(running), stopping.clone())),
            "quota_policy" => {
                tokio::spawn(listener::serve_mtas(bound, stopping.clone(), move |stream, _| {
                    quota_policy::serve_connection(stream, Arc::clone(&node))
                }))
            }
            _ => {
                let protocol = protocols::protocol(name, config, &running.services.standby);
                Arc::clone(&front).listen(bound, protocol, has_proxy_header)
            }
        };
    }

    let receiving = Arc::new(new_proxy_server(config, &front, closing));
    let shared_sessions = Arc::clone(&receiving).serve_local_shared(running.services.local_shared.open());
    running.jobs.keep("serve shared mailboxes".into(), shared_sessions);
    handlers.relay.open(receiving);
    handlers.edges.get_or_init(|| edge_service::EdgeService { node: Arc::clone(running), front });
    handlers.admin.open(Arc::clone(running));
    let tree = Arc::clone(&handlers.tree);
    handlers.enrolment.get_or_init(|| enrolment::EnrolmentService { node: Arc::clone(running), tree });
    handlers
        .replication
        .open(ChangeReceiver { replicator: Arc::downgrade(&running.replicator), host: running.clone() });

    background::start(running, stopping);
    Ok(addresses)
}

/// Builds the server for sessions and deliveries proxied from other nodes.
fn new_proxy_server(config: &Config, front: &Arc<Frontend>, closing: &watch::Receiver<bool>) -> ProxyServer {
    ProxyServer {
        front: Arc::clone(front),
        closing: closing.clone(),
        message_bytes_max: config.limits.message_size.0,
        site: config.cluster.site.clone(),
        node: config.node.id,
    }
}

/// Logs "ready" and notifies systemd as soon as the user databases are readable.
async fn announce_ready(running: &NodeContext, addresses: &[(String, SocketAddr)]) {
    for (protocol, address) in addresses {
        tracing::info!(%protocol, %address, "listening");
    }
    for warning in running.config.unserved_sources() {
        tracing::warn!("{warning}");
    }

    if let Err(why) = running.replicator.await_catalogs().await {
        tracing::warn!("logins and deliveries are deferred: {why}");
    }

    let mut is_told = false;
    while let Err(why) = running.services.auth.check_readable().await {
        if !std::mem::replace(&mut is_told, true) {
            tracing::error!("logins and deliveries are deferred until the user database can be read: {why}");
        }
        tokio::time::sleep(USER_DATABASE_POLL).await;
    }

    running.announce_restart(RestartStep::Ready).await;
    tracing::info!(
        node = %running.name,
        site = %running.config.cluster.site,
        root = %running.config.mail.root.display(),
        incarnation = running.locking.incarnation(),
        "ready"
    );
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
}

/// Completes on SIGTERM, SIGINT, a restart or a permanent failure of the coordination service, and reloads on SIGHUP.
/// The handlers are installed by this call, before the first poll.
fn wait_for_shutdown(
    running: &Arc<NodeContext>,
    mut hangup: Signal,
) -> impl Future<Output = Result<Stop, String>> {
    let signals = StopSignals::listen();
    async move {
        let Ok(mut signals) = signals else {
            tracing::error!("cannot listen to signals");
            return Ok(Stop::Terminated);
        };

        loop {
            tokio::select! {
                stop = signals.next() => return Ok(stop),
                () = running.restart.notified() => return Ok(Stop::ForRestart),
                _ = hangup.recv() => reload::reload(running),
                why = running.locking.stopped() => {
                    tracing::error!(why, "the coordination service stopped: nothing can be acknowledged any more");
                    return Err(why);
                }
            }
        }
    }
}

/// Loads a node's configuration, with the site's settings that it has taken. Fails with one message per error.
pub fn load_config(file: &Path) -> Result<Config, Vec<String>> {
    NodeFile::read(file)?.load()
}

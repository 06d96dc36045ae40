//! The node's metrics, in Prometheus text format.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use replication::metrics::{MetricSink, ReplicationMetrics};

use crate::telemetry::backup_metrics::BackupMetrics;
use crate::telemetry::cluster_metrics::ClusterMetrics;
use crate::telemetry::deferrals::Deferrals;

/// A sync or a test write that takes this long is slow.
pub const SLOW_WRITE: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ByProtocol {
    pub protocol: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ByResult {
    pub protocol: &'static str,
    pub result: &'static str,
}

/// Labels for proxied sessions.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ByDirection {
    pub protocol: &'static str,
    /// `to` if the client is connected here and the account is remote; `from` for the reverse.
    pub direction: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ByName {
    pub protocol: &'static str,
    pub name: &'static str,
    pub result: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ByOperation {
    /// `mail`, or `state` for the node's own disk.
    pub volume: &'static str,
    pub operation: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ByOutcome {
    pub result: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ByKind {
    pub kind: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ByRow {
    /// The row of the conflict table.
    pub row: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ByQueue {
    pub queue: &'static str,
}

/// All metrics of one node. They are not global, because a test process can run several nodes.
pub struct Metrics {
    registry: Registry,
    pub connections: Family<ByProtocol, Gauge>,
    pub connections_total: Family<ByProtocol, Counter>,
    pub connections_refused: Family<ByProtocol, Counter>,
    pub commands: Family<ByName, Counter>,
    pub command_seconds: Family<ByProtocol, Histogram>,
    pub logins: Family<ByResult, Counter>,
    pub deliveries: Family<ByResult, Counter>,
    pub deferrals: Deferrals,
    has_slow_sync: AtomicBool,
    pub received_bytes: Family<ByProtocol, Counter>,
    pub sent_bytes: Family<ByProtocol, Counter>,
    pub accounts_owned: Gauge,
    pub accounts_resting: Gauge,
    pub accounts_memory_bytes: Gauge,
    pub accounts_opened: Counter,
    pub fs_operations: Family<ByOperation, Counter>,
    pub fs_seconds: Family<ByOperation, Histogram>,
    pub heals: Family<ByKind, Counter>,
    pub raft_term: Gauge,
    pub raft_leader: Gauge,
    pub raft_commit_seconds: Gauge<f64, AtomicU64>,
    pub lease_remaining_seconds: Gauge<f64, AtomicU64>,
    pub site: ClusterMetrics,
    pub balancer_buckets: Family<ByKind, Counter>,
    pub balancer_pending: Gauge,
    pub takeovers: Counter,
    pub budget_waits: Counter,
    pub queue_waiting: Family<ByQueue, Gauge>,
    pub queue_running: Family<ByQueue, Gauge>,
    pub queue_wait_seconds: Family<ByQueue, Gauge<f64, AtomicU64>>,
    pub threads_stuck: Gauge,
    pub volume_available: Family<[(&'static str, String); 1], Gauge>,
    pub volume_size: Family<[(&'static str, String); 1], Gauge>,
    pub volume_available_inodes: Family<[(&'static str, String); 1], Gauge>,
    pub volume_inodes: Family<[(&'static str, String); 1], Gauge>,
    pub volume_up: Family<[(&'static str, String); 1], Gauge>,
    pub health: Family<[(&'static str, &'static str); 1], Gauge>,
    pub catalog_bytes: Gauge,
    pub site_up: Family<[(&'static str, String); 1], Gauge>,
    certificate_expiry: Family<[(&'static str, String); 1], Gauge>,
    certificate_renewal: Family<[(&'static str, String); 1], Gauge>,
    pub indexed_searches: Counter,
    pub indexed_messages: Counter,
    pub index_errors: Counter,
    pub extractions: Family<ByOutcome, Counter>,
    pub pushes: Family<ByOutcome, Counter>,
    pub webhook_events: Family<[(&'static str, String); 2], Counter>,
    pub webhook_queue: Family<[(&'static str, String); 1], Gauge>,
    pub takeover_seconds: Histogram,
    pub stale_views: Counter,
    pub durability_offline: Gauge,
    pub volume_suspended: Gauge,
    pub penalised_addresses: Gauge,
    pub forwarded_sessions: Family<ByDirection, Gauge>,
    pub forwarded_sessions_total: Family<ByDirection, Counter>,
    pub router_retries: Family<ByKind, Counter>,
    pub peers_refused: Counter,
    pub backup: BackupMetrics,
    pub sites: ReplicationMetrics,
    pub replication_conflicts: Family<ByRow, Counter>,
    pub replication_renumbered: Counter,
    pub replication_uid_fallback: Counter,
    pub replication_pending_bodies: Gauge,
    pub replication_pending_bodies_seconds: Gauge<f64, AtomicU64>,
    pub replication_roaming: Family<ByKind, Counter>,
}

fn latency() -> Histogram {
    Histogram::new(exponential_buckets(0.000_05, 4.0, 10))
}

impl Default for Metrics {
    fn default() -> Self {
        Self {
            registry: Registry::default(),
            connections: Family::default(),
            connections_total: Family::default(),
            connections_refused: Family::default(),
            commands: Family::default(),
            command_seconds: Family::new_with_constructor(latency),
            logins: Family::default(),
            deliveries: Family::default(),
            deferrals: Deferrals::default(),
            has_slow_sync: AtomicBool::default(),
            received_bytes: Family::default(),
            sent_bytes: Family::default(),
            accounts_owned: Gauge::default(),
            accounts_resting: Gauge::default(),
            accounts_memory_bytes: Gauge::default(),
            accounts_opened: Counter::default(),
            fs_operations: Family::default(),
            fs_seconds: Family::new_with_constructor(latency),
            heals: Family::default(),
            raft_term: Gauge::default(),
            raft_leader: Gauge::default(),
            raft_commit_seconds: Gauge::default(),
            lease_remaining_seconds: Gauge::default(),
            site: ClusterMetrics::default(),
            balancer_buckets: Family::default(),
            balancer_pending: Gauge::default(),
            takeovers: Counter::default(),
            budget_waits: Counter::default(),
            queue_waiting: Family::default(),
            queue_running: Family::default(),
            queue_wait_seconds: Family::default(),
            threads_stuck: Gauge::default(),
            volume_available: Family::default(),
            volume_size: Family::default(),
            volume_available_inodes: Family::default(),
            volume_inodes: Family::default(),
            volume_up: Family::default(),
            health: Family::default(),
            catalog_bytes: Gauge::default(),
            site_up: Family::default(),
            certificate_expiry: Family::default(),
            certificate_renewal: Family::default(),
            indexed_searches: Counter::default(),
            indexed_messages: Counter::default(),
            index_errors: Counter::default(),
            extractions: Family::default(),
            pushes: Family::default(),
            webhook_events: Family::default(),
            webhook_queue: Family::default(),
            takeover_seconds: Histogram::new(exponential_buckets(0.001, 2.0, 14)),
            stale_views: Counter::default(),
            durability_offline: Gauge::default(),
            volume_suspended: Gauge::default(),
            penalised_addresses: Gauge::default(),
            forwarded_sessions: Family::default(),
            forwarded_sessions_total: Family::default(),
            router_retries: Family::default(),
            peers_refused: Counter::default(),
            backup: BackupMetrics::default(),
            sites: ReplicationMetrics::default(),
            replication_conflicts: Family::default(),
            replication_renumbered: Counter::default(),
            replication_uid_fallback: Counter::default(),
            replication_pending_bodies: Gauge::default(),
            replication_pending_bodies_seconds: Gauge::default(),
            replication_roaming: Family::default(),
        }
    }
}

impl Metrics {
    pub fn new() -> Arc<Self> {
        Self::with(Self::register)
    }

    pub fn for_edge() -> Arc<Self> {
        Self::with(Self::register_listeners)
    }

    pub fn set_certificates(&self, certificates: Vec<(String, rpc::validity::Validity)>) {
        for (name, validity) in certificates {
            let label = [("certificate", name)];
            self.certificate_expiry.get_or_create(&label).set(validity.expiry);
            self.certificate_renewal.get_or_create(&label).set(validity.renewal_deadline());
        }
    }

    fn with(register: fn(&Self, &mut Registry)) -> Arc<Self> {
        let mut metrics = Self::default();
        let mut registry = Registry::with_prefix("roost");
        register(&metrics, &mut registry);
        metrics.registry = registry;
        Arc::new(metrics)
    }

    fn register_search_and_events(&self, registry: &mut impl MetricSink) {
        registry.register(
            "search_narrowed",
            "Searches of a mailbox that used the text index",
            self.indexed_searches.clone(),
        );
        registry.register(
            "search_indexed_messages",
            "Messages added to the text index",
            self.indexed_messages.clone(),
        );
        registry.register(
            "search_index_errors",
            "Failed uses and updates of the text index",
            self.index_errors.clone(),
        );
        registry.register(
            "search_extractions",
            "Attachments by result: text, empty, failed, timeout or down",
            self.extractions.clone(),
        );
        registry.register(
            "jmap_pushes",
            "Attempts to push by result: sent, failed, refused, withheld or ended",
            self.pushes.clone(),
        );

        registry.register(
            "webhook_events",
            "Events by result: sent, retried, rejected or dropped",
            self.webhook_events.clone(),
        );
        registry.register("webhook_queue", "Events that wait for a webhook", self.webhook_queue.clone());
    }

    fn register_listeners(&self, registry: &mut impl MetricSink) {
        registry.register("sessions_connections", "Open connections", self.connections.clone());
        registry.register("sessions_accepted", "Connections accepted", self.connections_total.clone());
        registry.register(
            "sessions_refused",
            "Connections refused by a limit",
            self.connections_refused.clone(),
        );
        let help = "When a certificate expires: default, a name from tls.sni, or cluster";
        registry.register("certificate_expiry_timestamp_seconds", help, self.certificate_expiry.clone());
        let help = "When a certificate's renewal is overdue: a quarter of its lifetime, and at most 14 days, before it expires";
        registry.register("certificate_renewal_timestamp_seconds", help, self.certificate_renewal.clone());
    }

    fn register_volumes(&self, registry: &mut impl MetricSink) {
        registry.register("volume_available_bytes", "Free space by volume", self.volume_available.clone());
        registry.register("volume_size_bytes", "Total space by volume", self.volume_size.clone());
        registry.register(
            "volume_available_inodes",
            "Free inodes by volume",
            self.volume_available_inodes.clone(),
        );
        registry.register("volume_inodes", "Total inodes by volume", self.volume_inodes.clone());
        registry.register(
            "volume_up",
            "1 while a volume takes new mail from this node",
            self.volume_up.clone(),
        );
    }

    pub fn register(&self, registry: &mut impl MetricSink) {
        self.register_listeners(registry);
        registry.register(
            "budget_waits",
            "Reads that waited for their user's budget",
            self.budget_waits.clone(),
        );
        self.register_volumes(registry);

        registry.register("commands", "Commands by name and result", self.commands.clone());
        let help = "From the client's last input until the reply to a command is written";
        registry.register("commands_latency_seconds", help, self.command_seconds.clone());
        registry.register("auth_logins", "Logins by result", self.logins.clone());
        let help = "Temporary failures that clients got for a cause on this side";
        registry.register("deferrals", help, self.deferrals.total.clone());
        registry.register(
            "auth_penalised_addresses",
            "Addresses slowed for failures",
            self.penalised_addresses.clone(),
        );
        registry.register(
            "lmtp_deliveries",
            "Deliveries by result, one per recipient",
            self.deliveries.clone(),
        );
        registry.register("sessions_received_bytes", "Bytes from clients", self.received_bytes.clone());
        registry.register("sessions_sent_bytes", "Bytes to clients", self.sent_bytes.clone());

        registry.register("accounts_owned", "Accounts open on this node", self.accounts_owned.clone());
        registry.register(
            "accounts_resting",
            "Open accounts that are unused, and have finished their write-back",
            self.accounts_resting.clone(),
        );
        registry.register(
            "accounts_memory_bytes",
            "Estimated memory of the open accounts, which limits.account_memory bounds",
            self.accounts_memory_bytes.clone(),
        );
        registry.register(
            "accounts_opened",
            "Times that an account was read from disk",
            self.accounts_opened.clone(),
        );
        registry.register("accounts_takeovers", "Accounts opened under a new epoch", self.takeovers.clone());
        registry.register(
            "accounts_takeover_seconds",
            "Time to open an account under a new epoch, until its first snapshot",
            self.takeover_seconds.clone(),
        );

        registry.register("fs_operations", "File operations by volume and kind", self.fs_operations.clone());
        registry.register(
            "fs_latency_seconds",
            "Latency of syncs by volume and kind",
            self.fs_seconds.clone(),
        );
        registry.register(
            "heals",
            "Damage found in accounts, by kind; each case is also logged",
            self.heals.clone(),
        );

        registry.register("raft_term", "Raft term", self.raft_term.clone());
        registry.register("raft_leader", "1 if this node leads", self.raft_leader.clone());
        registry.register(
            "raft_commit_seconds",
            "Latency of the last commit",
            self.raft_commit_seconds.clone(),
        );
        registry.register(
            "lease_remaining_seconds",
            "Time left on this node's lease",
            self.lease_remaining_seconds.clone(),
        );

        registry.register(
            "stale_view",
            "Account openings delayed by a stale view of the volume",
            self.stale_views.clone(),
        );
        let help = "Accounts that are offline: the volume lost acknowledged changes";
        registry.register("durability_offline", help, self.durability_offline.clone());
        let help = "1 while the mail volume is unresponsive and requests that need it are refused";
        registry.register("volume_suspended", help, self.volume_suspended.clone());

        self.register_queues(registry);
        self.register_peers(registry);
        self.register_balancer(registry);
        self.site.register(registry);
    }

    fn register_queues(&self, registry: &mut impl MetricSink) {
        registry.register(
            "queue_waiting",
            "Jobs that wait for a thread, by queue",
            self.queue_waiting.clone(),
        );
        registry.register("queue_running", "Jobs that have a thread, by queue", self.queue_running.clone());
        let help = "How long the oldest waiting job has waited, by queue";
        registry.register("queue_wait_seconds", help, self.queue_wait_seconds.clone());
        let help = "Threads whose call to an account's home has not returned for 10 seconds";
        registry.register("threads_stuck", help, self.threads_stuck.clone());
    }

    fn register_peers(&self, registry: &mut impl MetricSink) {
        registry.register(
            "forwarded_sessions",
            "Open sessions proxied to or from another node",
            self.forwarded_sessions.clone(),
        );
        registry.register(
            "forwarded_sessions_begun",
            "Proxied sessions started",
            self.forwarded_sessions_total.clone(),
        );
        registry.register(
            "router_retries",
            "Retries to reach an account's owner, by reason",
            self.router_retries.clone(),
        );
        registry.register("peers_refused", "Connections refused at listen.peer", self.peers_refused.clone());

        self.register_search_and_events(registry);
        registry.register(
            "health",
            "1 for the status that `roost check` gives the site",
            self.health.clone(),
        );
        registry.register(
            "catalog_bytes",
            "Memory that the account catalog uses",
            self.catalog_bytes.clone(),
        );

        self.backup.register(registry);
        self.sites.register(registry);
        registry.register("replication_site_up", "1 while the peer site answers", self.site_up.clone());
        let help = "Concurrent changes at this site and a peer site, by row of the conflict table";
        registry.register("replication_conflicts", help, self.replication_conflicts.clone());
        let help = "Replicated messages that got new UIDs because clients had already seen higher ones";
        registry.register("replication_renumbered", help, self.replication_renumbered.clone());
        let help = "UIDs assigned here because the mailbox's home site did not respond";
        registry.register("replication_uid_fallback", help, self.replication_uid_fallback.clone());
        let help = "Messages whose bodies are missing or have not arrived from a peer site";
        registry.register("replication_hollow_entries", help, self.replication_pending_bodies.clone());
        let help = "Longest time that an account here has been missing a message body";
        registry.register(
            "replication_hollow_seconds",
            help,
            self.replication_pending_bodies_seconds.clone(),
        );
        let help = "Clients that presented another site's mod-sequence, by result: translated, or full \
         resynchronization";
        registry.register("replication_roaming", help, self.replication_roaming.clone());
    }

    fn register_balancer(&self, registry: &mut impl MetricSink) {
        registry.register(
            "balancer_buckets",
            "Buckets handled by the balancer, by action: assigned, moved, refused, taken_back",
            self.balancer_buckets.clone(),
        );
        registry.register(
            "balancer_pending",
            "Bucket handovers in progress, as seen by the leader",
            self.balancer_pending.clone(),
        );
    }

    /// Renders the body of `/metrics`.
    pub fn text(&self) -> String {
        let mut text = String::new();
        // Writing into a String cannot fail.
        let _ = encode(&mut text, &self.registry);
        text
    }

    /// Counts one file operation, and records its latency if given.
    pub fn fs(&self, volume: &'static str, operation: &'static str, took: Option<Duration>) {
        let by = ByOperation { volume, operation };
        self.fs_operations.get_or_create(&by).inc();
        if let Some(took) = took {
            self.fs_seconds.get_or_create(&by).observe(took.as_secs_f64());
            if took >= SLOW_WRITE {
                self.has_slow_sync.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Whether a sync has been slow since the last call.
    pub fn take_slow_sync(&self) -> bool {
        self.has_slow_sync.swap(false, Ordering::Relaxed)
    }
}

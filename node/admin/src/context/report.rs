//! What one node knows about its own health and that of its peers, for `roost check` and the dashboard.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use jobs::{Job, Next, Trigger};
use locking::Role;
use parking_lot::Mutex;
use rpc::validity::Validity;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::bucket_probe::{BucketProbe, BucketState};
use super::contents::ContentDigests;
use super::fitness::comparison::Unfitness;
use super::fitness::standing::Standing;
use super::fitness::vitals::Vitals;
use super::health::NotReady;
use super::restarts::{Restarter, Restarts};
use super::tokens::Tokens;
use super::verdict::{HealthFinding, HealthLevel};
use super::volume_report::VolumeReport;
use super::{NodeContext, settings};
use crate::accounts::Account;
use crate::frontend::edge_protocol::EdgeStatus;
use crate::frontend::tls::Resolver;
use crate::sandbox::Confinement;
use crate::telemetry::metrics::ByResult;
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

pub const SAMPLE_S: u64 = 5;
pub const SAMPLES: usize = 120;
/// Replication is late when it is this far behind.
pub const LAG_S_MAX: f64 = 60.0;
const ARBITER: &str = "arbiter";
const DRAINED: &str = "drained";
const ACCOUNTS_MAX: usize = 20;
/// A silent edge is reported for this long.
const REMEMBER_S: i64 = 900;
/// Shorter than the time that another node waits for this report.
const PROBE_WAIT: Duration = Duration::from_secs(2);
const LINK_WAIT: Duration = Duration::from_millis(1500);
const PROBE_POLL: Duration = Duration::from_millis(20);

/// OpenAPI 3.0 cannot describe a tuple.
type Pairs = Vec<[serde_json::Value; 2]>;

pub struct Monitoring {
    pub tokens: Arc<Tokens>,
    pub certificates: Arc<Resolver>,
    /// Each edge's last poll, and its time.
    pub edges: Mutex<BTreeMap<u8, (EdgeStatus, i64)>>,
    history: Mutex<VecDeque<HealthSample>>,
    /// Since when each node or site has been down, as far as this node knows.
    down_since: Mutex<BTreeMap<String, i64>>,
    pub restarts: Restarts,
    pub(crate) standing: Mutex<Standing>,
    pub(crate) vitals: Mutex<Vitals>,
    bucket: BucketProbe,
    contents: Arc<ContentDigests>,
    started_us: u64,
    pub(super) rendering: Mutex<()>,
    /// Held while a scrape updates the verdict.
    pub(crate) refreshing: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
pub struct HealthSample {
    pub deliveries_per_minute: f64,
    pub lag_seconds: f64,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeReport {
    pub id: u8,
    pub name: String,
    pub role: String,
    /// True if the node has no vote, whatever its role says.
    pub is_learner: bool,
    /// Why the node cannot serve.
    pub failure: Option<String>,
    /// Set if the node did not answer. The fields below are empty then.
    pub down_since: Option<i64>,
    /// True for a few minutes after the node has begun an orderly stop, until shortly after its return.
    pub is_restarting: bool,
    /// True if test writes have shown that the node can store mail.
    pub can_store: bool,
    /// The problems that the node can judge by itself.
    pub findings: Vec<HealthFinding>,
    /// True while the node takes no accounts, because another is or was fitter.
    pub is_aside: bool,
    pub is_standby: bool,
    /// True in a copy of a site, until `roost site claim`.
    pub is_copy: bool,
    /// The node's clock.
    pub unix_s: Option<i64>,
    pub sessions: usize,
    pub is_full: bool,
    pub volumes: Vec<VolumeReport>,
    #[schemars(with = "Pairs")]
    pub certificates: Vec<(String, i64)>,
    /// By the certificate's name, the time from which its renewal is overdue.
    pub renewal_deadlines: BTreeMap<String, i64>,
    /// The server names and the subdirectories of tls.directory whose certificates cannot be used.
    pub skipped_certificates: Vec<String>,
    pub sites: Vec<LinkReport>,
    /// Each edge, and the seconds since its last poll.
    #[schemars(with = "Pairs")]
    pub edges: Vec<(EdgeStatus, i64)>,
    /// Users whose accounts need attention, with the reasons.
    #[schemars(with = "Pairs")]
    pub accounts: Vec<(String, String)>,
    /// The latest sample comes first.
    pub history: VecDeque<HealthSample>,
    /// A digest of each setting that the nodes of a site must share.
    pub settings: BTreeMap<String, String>,
    /// Digests of scripts, users and secrets. They would help to guess a secret, so they stay between the nodes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(skip)]
    pub contents: BTreeMap<String, String>,
    /// The version of the site's settings that the node has taken, or 0.
    pub settings_version: u64,
    /// The voters that this node does not reach, or that do not reach it.
    pub unlinked: Vec<u8>,
    /// The start of the process, in UNIX microseconds.
    pub started_us: u64,
    pub sandbox: Option<Confinement>,
    /// Whether the node learns of members and sites that join by a token.
    pub follows_roster: bool,
}

impl NodeReport {
    pub fn is_arbiter(&self) -> bool {
        self.role == ARBITER
    }

    /// Names what differs between the settings of two nodes.
    pub(super) fn differences_from(&self, other: &Self) -> Option<String> {
        if self.settings_version != other.settings_version {
            return Some("the version of the site's settings".to_owned());
        }
        let keys = settings::differing(&self.settings, &other.settings);
        keys.or_else(|| settings::differing(&self.contents, &other.contents))
    }
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct LinkReport {
    pub site: String,
    pub failure: Option<String>,
    pub down_since: Option<i64>,
    pub lag_seconds: f64,
    /// True if the peer has acknowledged each account that the node can send. Later changes count as lag.
    #[serde(default)]
    pub has_sent_all: bool,
    /// True for a few minutes after the peer's last node has begun an orderly stop, until it is back.
    #[serde(default)]
    pub is_restarting: bool,
}

impl Monitoring {
    pub fn new(tokens: Arc<Tokens>, certificates: Arc<Resolver>) -> Self {
        Self {
            tokens,
            certificates,
            edges: Mutex::default(),
            history: Mutex::default(),
            down_since: Mutex::default(),
            restarts: Restarts::default(),
            standing: Mutex::default(),
            vitals: Mutex::default(),
            bucket: BucketProbe::default(),
            contents: Arc::default(),
            started_us: time::unix_us(),
            rendering: Mutex::default(),
            refreshing: Arc::default(),
        }
    }

    /// For a node that has started without a weight.
    pub fn stand_aside_after_crashes(&self) {
        let trouble = Unfitness::crash_loop();
        tracing::error!("this node takes no accounts yet, because {}", trouble.why);
        self.vitals.lock().note_flapping(trouble.clone(), time::now());
        *self.standing.lock() = Standing::Unfit(trouble);
    }

    /// Each edge that has polled lately, and the seconds since then.
    fn recent_edges(&self, now_s: i64) -> Vec<(EdgeStatus, i64)> {
        let edges = self.edges.lock();
        let silences = edges.values().map(|(edge, at)| (edge.clone(), now_s - at));
        silences.filter(|(_, silence)| *silence < REMEMBER_S).collect()
    }

    pub(super) fn resume_outage(&self, name: String, since: i64) {
        self.down_since.lock().insert(name, since);
    }

    /// Records whether a node or site is up. Returns since when it has been down.
    pub(crate) fn observe(&self, name: String, is_up: bool) -> Option<i64> {
        let mut all = self.down_since.lock();
        if is_up { all.remove(&name).and(None) } else { Some(*all.entry(name).or_insert_with(time::unix_s)) }
    }
}

impl NodeContext {
    pub(crate) fn certificates(&self) -> Vec<(String, Validity)> {
        let mut all = self.monitoring.certificates.validities();
        if self.config.cluster.tls.certificate.is_some()
            && let Some(validity) = self.node_tls.validity()
        {
            all.push(("cluster".to_owned(), validity));
        }
        all
    }

    async fn unlinked_voters(&self) -> Vec<u8> {
        let voter = self.locking.voter();
        let probe = |other: u8| async move {
            // A busy node can miss one call.
            let is_linked = async { voter.is_linked_with(other).await || voter.is_linked_with(other).await };
            (tokio::time::timeout(LINK_WAIT, is_linked).await != Ok(true)).then_some(other)
        };

        let others =
            self.locking.status().group.voters.into_iter().filter(|other| *other != self.config.node.id);
        futures::future::join_all(others.map(probe)).await.into_iter().flatten().collect()
    }

    /// Empty if there is no node to compare them with, or if a file does not answer.
    async fn content_digests(&self) -> BTreeMap<String, String> {
        if self.locking.nodes().iter().filter(|node| !node.is_arbiter).count() < 2 {
            return BTreeMap::new();
        }

        let digests = Arc::clone(&self.monitoring.contents);
        let config = self.roster.applied();
        let keys = Arc::clone(&self.keys);
        let read = tokio::task::spawn_blocking(move || digests.unless_busy(&config, &keys));
        tokio::time::timeout(PROBE_WAIT, read).await.ok().and_then(Result::ok).unwrap_or_default()
    }

    pub(super) async fn bucket_state(&self, wait: Duration) -> BucketState {
        let bucket = self.services.registry.storage().bucket.as_ref();
        self.monitoring.bucket.state(bucket, self.config.node.id, wait).await
    }

    /// This node's accounts that need attention, with the reasons.
    async fn troubled_accounts(&self) -> Vec<(String, String)> {
        let registry = &self.services.registry;
        // The volume's monitor reports a volume that hangs.
        let _ = tokio::time::timeout(PROBE_WAIT, registry.look_for_missing_homes()).await;

        let mut troubled = registry.stuck_accounts();
        for account in registry.watched() {
            if let Some(why) = account.trouble()
                && !self.services.router.is_moving_or_remote(account.id)
                && !self.is_abandoned(&account).await
            {
                troubled.push((account.user.clone(), why));
            }
        }
        troubled
    }

    /// Whether a name that a rename gave or freed no longer leads to this account, which has never existed. It may have
    /// been deferred in between, but there is nothing left to repair.
    async fn is_abandoned(&self, account: &Account) -> bool {
        let catalog = &self.services.directory.catalog;
        let record = catalog.read().entry(&account.key).record;
        if record.exists() || catalog.read().renamed(record.name()).is_none() {
            return false;
        }

        let found = tokio::time::timeout(PROBE_WAIT, self.services.auth.lookup(&account.user)).await;
        matches!(found, Ok(Ok(user)) if user.as_ref().is_none_or(|user| user.account != account.key))
    }

    /// A finding for each account that keeps mail for the operator to decide on. A legal hold is such a decision.
    async fn kept_accounts(&self) -> Vec<HealthFinding> {
        let mut kept: Vec<_> = self.services.directory.catalog.read().kept().collect();
        if kept.is_empty() {
            return Vec::new();
        }

        let fs = Arc::clone(&self.fs);
        let holds = store::paths::holds(&self.config.mail.root);
        let unheld = self.services.threads.run(Whose::Node, IoClass::Site, move || {
            kept.retain(|entry| !fs.exists(&holds.join(entry.record.id().to_string())).unwrap_or(false));
            kept
        });
        // The volume's monitor reports a volume that hangs.
        let Ok(Ok(unheld)) = tokio::time::timeout(PROBE_WAIT, unheld).await else { return Vec::new() };

        let finding = |entry: &catalog::Entry| {
            let name = entry.user();
            HealthFinding::new(
                HealthLevel::Degraded,
                format!("account {name} keeps mail that no user can read"),
                &format!(
                    "Give it to its owner with `roost account merge {name} USER`, or run `roost account delete`."
                ),
            )
        };
        unheld.iter().take(ACCOUNTS_MAX).map(finding).collect()
    }

    /// Gives a node that has just started the time for its first test write.
    async fn is_volume_probed(&self) -> bool {
        let probed = async {
            while !self.volumes.all().iter().all(|volume| volume.monitor.is_probed()) {
                tokio::time::sleep(PROBE_POLL).await;
            }
        };
        tokio::time::timeout(PROBE_WAIT, probed).await.is_ok()
    }

    fn clock_finding(&self) -> Option<HealthFinding> {
        time::trusted::clock_lead().map(|_| {
            HealthFinding::new(
                HealthLevel::Degraded,
                format!("the clock of node {} has jumped ahead, so mail expires late", self.name),
                "Correct the clock. If it is right, run `roost purge -A --trust-clock`.",
            )
        })
    }

    /// When a leader stops, the site has none for a moment. That is no failure.
    async fn can_commit_after_election(&self, until: Instant) -> Result<(), NotReady> {
        loop {
            match self.can_commit() {
                Err(NotReady::NoLeader) if time::now() < until => tokio::time::sleep(PROBE_POLL).await,
                result => return result,
            }
        }
    }

    pub async fn report(&self) -> NodeReport {
        let started = time::now();
        let storage = self.services.registry.storage();
        let (
            user_database,
            bucket,
            is_volume_probed,
            mut accounts,
            mut findings,
            backups,
            unlinked,
            contents,
            setup,
            copies,
            leftovers,
        ) = tokio::join!(
            self.user_database_failure(PROBE_WAIT),
            self.bucket_state(PROBE_WAIT),
            self.is_volume_probed(),
            self.troubled_accounts(),
            self.kept_accounts(),
            self.backup_findings(PROBE_WAIT),
            self.unlinked_voters(),
            self.content_digests(),
            self.setup_findings(PROBE_WAIT),
            self.copy_findings(PROBE_WAIT),
            self.leftover_findings(PROBE_WAIT),
        );
        findings.extend(self.claim_findings(&bucket));
        findings.extend(self.volume_findings());
        findings.extend(self.reservation_findings());
        findings.extend(backups);
        findings.extend(setup);
        findings.extend(copies);
        findings.extend(leftovers);

        let mut failure = self
            .can_commit_after_election(started + PROBE_WAIT)
            .await
            .err()
            .map(|why| why.to_string())
            .or(user_database);
        if let BucketState::Failed(why) = &bucket {
            let reason = format!("the object storage does not accept mail: {why}");
            if storage.prefers_objects {
                failure.get_or_insert(reason);
            } else {
                findings.push(HealthFinding::new(
                    HealthLevel::Degraded,
                    reason,
                    "Check [mail.objects] and its server.",
                ));
            }
        }
        findings.extend(self.job_findings(failure.as_deref()));
        let can_store = failure.is_none() && is_volume_probed && bucket != BucketState::Unknown;

        findings.extend(self.clock_finding());

        let sites = self.link_reports(&mut findings, &mut accounts);
        accounts.truncate(ACCOUNTS_MAX);
        findings.extend(self.deferral_findings());
        self.forget_explained_deferrals();

        let now = time::unix_s();
        let edges = self.monitoring.recent_edges(now);
        let history = self.monitoring.history.lock().clone();
        let certificates = self.certificates();
        NodeReport {
            name: self.name.clone(),
            failure,
            can_store,
            findings,
            is_aside: self.locking.has_zero_weight(),
            is_standby: self.services.standby.reason().is_some(),
            is_copy: self.claim.is_copy(),
            unix_s: Some(now),
            sessions: self.services.sessions.list().len(),
            is_full: self.volumes.root.is_full(),
            volumes: self.volume_reports(),
            certificates: certificates
                .iter()
                .map(|(name, validity)| (name.clone(), validity.expiry))
                .collect(),
            renewal_deadlines: certificates
                .into_iter()
                .map(|(name, validity)| (name, validity.renewal_deadline()))
                .collect(),
            skipped_certificates: self.monitoring.certificates.skipped().into_keys().collect(),
            sites,
            edges,
            accounts,
            history,
            settings: settings::for_nodes(&self.roster.config(), &self.config_file),
            contents,
            settings_version: self.settings.status().version,
            unlinked,
            started_us: self.monitoring.started_us,
            sandbox: Confinement::in_force(),
            follows_roster: self.roster.ca.is_some(),
            ..NodeReport::default()
        }
    }

    /// Returns a report for each member of the site, including those that did not reply.
    pub fn site_reports(&self, mut replies: BTreeMap<u8, Result<NodeReport, String>>) -> Vec<NodeReport> {
        let complete = |node: locking::NodeStatus| {
            let id = node.id.0;
            let reply = replies.remove(&node.id.0)?;
            let role = match node.role {
                Role::Outside if id != self.config.node.id => return None,
                _ if node.is_arbiter => ARBITER,
                _ if node.draining => DRAINED,
                Role::Leader => "leader",
                Role::Voter => "voter",
                Role::Learner | Role::Outside => "learner",
            };

            let down_since = self.monitoring.observe(format!("node {id}"), reply.is_ok());
            let report = reply.unwrap_or_else(|why| NodeReport {
                name: format!("{}{id}", self.config.cluster.site),
                failure: Some(why),
                ..NodeReport::default()
            });
            Some(NodeReport {
                id,
                role: role.to_owned(),
                is_learner: !node.role.votes(),
                down_since,
                is_restarting: self.monitoring.restarts.is_restarting(&Restarter::Node(id), time::unix_s()),
                ..report
            })
        };
        self.locking.nodes().into_iter().filter_map(complete).collect()
    }
}

/// Records the values for the dashboard's charts, and notes when a node goes down.
pub struct SampleHealth {
    node: Arc<NodeContext>,
    /// The deliveries up to the last sample.
    deliveries: u64,
}

impl SampleHealth {
    pub fn new(node: Arc<NodeContext>) -> Self {
        Self { node, deliveries: 0 }
    }
}

#[async_trait]
impl Job for SampleHealth {
    fn name(&self) -> String {
        "sample the dashboard's charts".into()
    }

    fn trigger(&self) -> Trigger {
        let interval = Duration::from_secs(SAMPLE_S);
        Trigger::every(interval).first_after(interval)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let node = &self.node;
        node.forget_explained_deferrals();

        let count = |result| {
            node.metrics
                .deliveries
                .get(&ByResult { protocol: "lmtp", result })
                .map_or(0, |counter| counter.get())
        };
        let total = count("stored") + count("forwarded");

        let lag_seconds = node.replicator.links().map(|(_, _, lag)| lag).fold(0.0, f64::max);
        for other in node.locking.nodes().into_iter().filter(|other| !other.is_arbiter) {
            node.monitoring.observe(format!("node {}", other.id.0), other.session.is_some());
        }

        let mut history = node.monitoring.history.lock();
        history.push_front(HealthSample {
            deliveries_per_minute: ((total - self.deliveries) * 60 / SAMPLE_S) as f64,
            lag_seconds,
        });
        history.truncate(SAMPLES);
        self.deliveries = total;
        Ok(Next::OnTrigger)
    }
}

//! Node health: readiness to commit changes, sampled metrics and the status summary.

use std::time::Duration;

use locking::{NodeStatus, Role};
use replication::receive::missing_bodies;

use super::NodeContext;
use super::fitness::comparison::Unfitness;
use super::fitness::standing::Standing;
use super::verdict::{HealthFinding, HealthLevel};
use crate::pool::QueueStatus;
use crate::telemetry::metrics::ByQueue;
use crate::time;

/// How long a check of readiness waits for the user databases. Reading a large file takes a second or two.
const USERS_WAIT: Duration = Duration::from_secs(5);
/// A drain is part of a planned restart. It is a warning once it has lasted this long, and may be forgotten.
const MAINTENANCE_S: i64 = 600;
pub(super) const AWAIT_REFILL: &str = "Keep clients at the other site. `roost replication status` there shows the progress. If that site is lost, \
     remove .roost/refilling from mail.root.";

/// Why a load balancer should not send clients to this node.
#[derive(Debug, thiserror::Error)]
pub enum NotReady {
    #[error("{0}")]
    Standby(&'static str),
    #[error("the coordination service has stopped: {why}")]
    VoterStopped { why: String },
    #[error("the coordination service has no leader: a majority of the site's voters must be up")]
    NoLeader,
    #[error("this node cannot reach a majority of its site: its lease has expired")]
    LeaseExpired,
    #[error("the other nodes cannot connect to this node's listen.peer: check its firewall")]
    Unreachable,
    #[error("this node has no session with the coordination service")]
    NoSession,
    #[error("{0}")]
    Volume(String),
    #[error("all threads for clients have been taken for {seconds} s: `roost top` shows by whom")]
    Blocked { seconds: u64 },
    #[error(transparent)]
    CatalogPending(#[from] replication::CatalogPending),
    #[error("{0}")]
    UserDatabase(String),
    #[error(transparent)]
    Reserved(#[from] Reservation),
}

/// Why new clients should go elsewhere, although the node can serve them. The verdict names each.
#[derive(Debug, thiserror::Error)]
pub enum Reservation {
    #[error("this node is drained")]
    Drained,
    #[error("this node has stepped aside, because {}", .0.why)]
    Unfit(Unfitness),
    #[error("this site is still being refilled from its peers")]
    Refilling,
}

/// What a node must be ready for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ReadyFor {
    /// It can look users up and acknowledge a change.
    Service,
    /// It should also get new clients.
    Traffic,
}

impl NodeContext {
    /// Succeeds if the node can acknowledge changes. The error gives the reason.
    pub fn ready(&self) -> Result<(), NotReady> {
        if let Some(why) = self.services.standby.reason() {
            return Err(NotReady::Standby(why));
        }
        self.can_commit()?;
        Ok(self.replicator.check_first_catalogs()?)
    }

    /// The answer of `/readyz` and `roost check --ready`.
    pub async fn check_ready(&self, purpose: ReadyFor) -> Result<(), NotReady> {
        self.ready()?;
        // A drained node gets the accounts if no other is left, and then the clients too.
        let holds =
            |reservation: &Reservation| !matches!(reservation, Reservation::Drained) || self.has_successor();
        if purpose == ReadyFor::Traffic
            && let Some(reservation) = self.reservations().into_iter().find(holds)
        {
            return Err(reservation.into());
        }
        self.user_database_failure(USERS_WAIT).await.map_or(Ok(()), |why| Err(NotReady::UserDatabase(why)))
    }

    fn reservations(&self) -> Vec<Reservation> {
        let mut reservations = Vec::new();
        if let Standing::Unfit(trouble) = &*self.monitoring.standing.lock() {
            reservations.push(Reservation::Unfit(trouble.clone()));
        }
        reservations.extend(self.is_drained().then_some(Reservation::Drained));
        reservations.extend(self.replicator.is_refilling().then_some(Reservation::Refilling));
        reservations
    }

    pub(super) fn reservation_findings(&self) -> Vec<HealthFinding> {
        let name = &self.name;
        let drained_since = self.monitoring.observe("the drain".to_owned(), !self.is_drained());
        let is_maintenance = drained_since.is_some_and(|since| time::unix_s() - since < MAINTENANCE_S);

        let finding = |reservation| {
            let level = match reservation {
                Reservation::Drained if is_maintenance => HealthLevel::Unknown,
                Reservation::Drained | Reservation::Unfit(_) | Reservation::Refilling => {
                    HealthLevel::Degraded
                }
            };
            let (reason, next_step) = match reservation {
                Reservation::Drained => (
                    format!("node {name} is drained"),
                    format!("After its maintenance, run `roost cluster undrain {}`.", self.config.node.id),
                ),
                Reservation::Unfit(Unfitness { why, next_step }) => {
                    (format!("node {name} has handed its accounts to the others, because {why}"), next_step)
                }
                Reservation::Refilling => {
                    ("this site began empty, and is still being refilled".to_owned(), AWAIT_REFILL.to_owned())
                }
            };
            HealthFinding::new(level, reason, &next_step)
        };
        self.reservations().into_iter().map(finding).collect()
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.locking.nodes().iter().any(|node| node.id.0 == self.config.node.id && node.draining)
    }

    /// Whether another node takes buckets.
    pub(crate) fn has_successor(&self) -> bool {
        self.locking.nodes().iter().any(|node| node.id.0 != self.config.node.id && node.takes_buckets())
    }

    pub(crate) async fn user_database_failure(&self, wait: Duration) -> Option<String> {
        match tokio::time::timeout(wait, self.services.auth.check_readable()).await {
            Ok(read) => read.err().map(|why| why.0),
            Err(_) => Some("the user database does not answer".to_owned()),
        }
    }

    /// Like [`Self::ready`], but a standby counts as working.
    pub fn can_commit(&self) -> Result<(), NotReady> {
        let status = self.locking.status();
        if let Some(why) = status.group.failure {
            return Err(NotReady::VoterStopped { why });
        }
        if let Some(why) = self.state_disk_failure() {
            return Err(NotReady::Volume(why));
        }
        if self.locking.is_unreachable() {
            return Err(NotReady::Unreachable);
        }
        if status.group.leader.is_none() {
            return Err(NotReady::NoLeader);
        }
        if !self.locking.may_change() {
            return Err(NotReady::LeaseExpired);
        }
        if !status.session_live {
            return Err(NotReady::NoSession);
        }
        if let Some(why) = self.volumes.root.monitor.failure(time::now()) {
            return Err(NotReady::Volume(why));
        }
        if let Some(blocked) = self.services.registry.blocked_for() {
            return Err(NotReady::Blocked { seconds: blocked.as_secs() });
        }
        Ok(())
    }

    /// Updates the sampled gauges and renders all metrics.
    pub fn metrics_text(&self) -> String {
        let metrics = &self.metrics;
        let status = self.locking.status();
        let wide = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);

        metrics.raft_term.set(wide(status.group.term));
        metrics.raft_leader.set(i64::from(status.group.leader == Some(u64::from(status.node_id))));
        let commit_s = status.counters.latency_us_last as f64 / 1e6;
        metrics.raft_commit_seconds.set(commit_s);
        metrics.lease_remaining_seconds.set(status.lease_remaining.as_secs_f64());

        metrics.catalog_bytes.set(wide(self.services.directory.catalog.read().heap_bytes() as u64));
        metrics.accounts_owned.set(wide(self.services.registry.open_count() as u64));
        let without_body =
            self.services.registry.watched().iter().map(|account| account.pending_bodies()).sum();
        metrics.replication_pending_bodies.set(wide(without_body));
        let waited = missing_bodies::longest_pending(self).map_or(0.0, |(_, waited)| waited.as_secs_f64());
        metrics.replication_pending_bodies_seconds.set(waited);

        let hashes = self.services.auth.hash_queue(time::now());
        let hashes = QueueStatus {
            waiting: hashes.waiting,
            running: hashes.running,
            longest_wait: hashes.longest_wait,
        };
        for (queue, status) in self.services.registry.queues().chain([("password_hash", hashes)]) {
            let by = ByQueue { queue };
            metrics.queue_waiting.get_or_create(&by).set(wide(status.waiting as u64));
            metrics.queue_running.get_or_create(&by).set(wide(status.running as u64));
            metrics.queue_wait_seconds.get_or_create(&by).set(status.longest_wait.as_secs_f64());
        }

        metrics.penalised_addresses.set(wide(self.services.auth.counters().penalised_addresses));
        let lease_state = self.locking.lease_state();
        metrics.site.update(&status, self.locking.may_change(), lease_state, self.ready().is_ok());
        metrics.set_certificates(self.certificates());

        // Another scrape must not clear the volumes' gauges before this one has rendered them.
        let _rendering = self.monitoring.rendering.lock();
        self.update_volume_metrics();
        for removed in
            self.roster.current().iter().flat_map(|roster| &roster.sites).filter(|site| site.is_removed)
        {
            metrics.site_up.remove(&[("site", removed.name.clone())]);
        }
        for (site, is_up, _) in self.replicator.links() {
            metrics.site_up.get_or_create(&[("site", site.to_owned())]).set(is_up.into());
        }
        metrics.text()
    }

    /// The summary rows of the status page and `roost stats`.
    pub fn status_rows(&self) -> Vec<(String, String)> {
        let status = self.locking.status();
        let up_s = time::unix_s() - self.started_unix_s;
        let ready = self.ready().map_or_else(|why| why.to_string(), |()| "yes".into());
        let leader = status.group.leader.map_or_else(|| "none".into(), |leader| format!("node {leader}"));

        let own = [
            ("node", self.name.clone()),
            ("site", self.config.cluster.site.clone()),
            ("version", env!("CARGO_PKG_VERSION").into()),
            ("ready", ready),
            ("up", format!("{up_s} s")),
            ("sessions", self.services.sessions.list().len().to_string()),
            ("accounts open", self.services.registry.open_count().to_string()),
            ("leader", leader),
            ("Raft term", status.group.term.to_string()),
            ("lease", format!("{:.1} s left", status.lease_remaining.as_secs_f64())),
            ("incarnation", status.incarnation.to_string()),
        ];

        let own = own.into_iter().map(|(name, value)| (name.to_owned(), value));
        let nodes =
            self.locking.nodes().into_iter().map(|node| (format!("node {}", node.id), describe_node(&node)));
        own.chain(nodes).collect()
    }
}

/// Describes one node of the site for the status page.
fn describe_node(node: &NodeStatus) -> String {
    let role = match node.role {
        Role::Leader => "leads",
        Role::Voter => "votes",
        Role::Learner => "has no vote",
        Role::Outside => "takes no part",
    };
    if node.is_arbiter {
        return format!("{role} as an arbiter ({})", node.address);
    }
    let session = if node.session.is_some() { "has a session" } else { "has no session" };
    let draining = if node.draining { ", is being emptied" } else { "" };
    let address = if node.address.is_empty() { String::new() } else { format!(" ({})", node.address) };
    format!("{role}, {session}, owns {} buckets{draining}{address}", node.buckets)
}

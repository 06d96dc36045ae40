//! This node's replication metrics, labelled by peer site.

use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Metric, Registry};

use super::send::scheduler::TrafficClass;
use super::status::{LEVELS, LevelStatus};

type Seconds = Gauge<f64, AtomicU64>;

/// Receives the definitions of metrics: the Prometheus registry, or the generator of the metrics reference.
pub trait MetricSink {
    fn register(&mut self, name: &str, help: &str, metric: impl Metric);
}

impl MetricSink for Registry {
    fn register(&mut self, name: &str, help: &str, metric: impl Metric) {
        Self::register(self, name, help, metric);
    }
}

#[derive(Clone, Default)]
pub struct ReplicationMetrics {
    lag: Family<BySite, Seconds>,
    accounts_behind: Family<BySite, Gauge>,
    changes_behind: Family<BySite, Gauge>,
    parked: Family<BySite, Gauge>,
    guarded: Family<BySite, Gauge>,
    round_trip: Family<BySite, Seconds>,
    clock_ahead: Family<BySite, Seconds>,
    sent_operations: Family<BySite, Counter>,
    sent_bytes: Family<ByClass, Counter>,
    level_accounts: Family<ByLevel, Gauge>,
    level_lag: Family<ByLevel, Seconds>,
    compared: Family<BySite, Counter>,
    checked: Family<BySite, Counter>,
    differing: Family<BySite, Counter>,
    pub(crate) unconfirmed: Counter,
}

/// The metrics for one peer site.
pub(crate) struct PeerMetrics {
    pub(crate) lag: Seconds,
    pub(crate) accounts_behind: Gauge,
    pub(crate) changes_behind: Gauge,
    pub(crate) parked: Gauge,
    pub(crate) guarded: Gauge,
    pub(crate) round_trip: Seconds,
    pub(crate) clock_ahead: Seconds,
    pub(crate) sent_operations: Counter,
    sent_bytes: [Counter; TrafficClass::ALL.len()],
    levels: [(Gauge, Seconds); LEVELS.len()],
    pub(crate) compared: Counter,
    pub(crate) checked: Counter,
    pub(crate) differing: Counter,
}

impl ReplicationMetrics {
    pub fn register(&self, registry: &mut impl MetricSink) {
        let help = "Messages that no peer site acknowledged in time (semi-prefer, semi-require)";
        registry.register("replication_unconfirmed", help, self.unconfirmed.clone());

        let help = "Age of the oldest change that the peer site has not acknowledged";
        registry.register("replication_lag_seconds", help, self.lag.clone());
        let help = "Accounts for which the peer site is behind";
        registry.register("replication_accounts_behind", help, self.accounts_behind.clone());
        let help = "Unacknowledged changes in accounts for which the peer site has reported its version";
        registry.register("replication_changes_behind", help, self.changes_behind.clone());

        let help = "Accounts that the peer site has refused repeatedly";
        registry.register("replication_accounts_parked", help, self.parked.clone());
        let help = "Accounts for which the peer site's state is not merged, because it would remove many \
         messages that have no recorded removal";
        registry.register("replication_accounts_guarded", help, self.guarded.clone());

        let help = "Round-trip time of a heartbeat";
        registry.register("replication_round_trip_seconds", help, self.round_trip.clone());
        let help = "Largest lead of the peer site's clock over this node's in the last minute, or 0 if \
             it was not ahead";
        registry.register("replication_clock_ahead_seconds", help, self.clock_ahead.clone());

        let help = "Operations sent to the peer site, including resends";
        registry.register("replication_sent_operations", help, self.sent_operations.clone());

        let help = "Accounts for which the peer site is behind, by catch-up level";
        registry.register("replication_level_accounts_behind", help, self.level_accounts.clone());
        let help = "Age of the oldest change that the peer site has not acknowledged, by catch-up level";
        registry.register("replication_level_lag_seconds", help, self.level_lag.clone());

        let help = "Bytes sent to the peer site, by class: fresh (single changes and small messages), bulk \
         (large batches) or compare (state comparison)";
        registry.register("replication_sent_bytes", help, self.sent_bytes.clone());

        let help = "State comparisons and full state transfers, used when the journal cannot supply all that \
         the peer site lacks";
        registry.register("replication_compared", help, self.compared.clone());
        let help = "Completed comparisons of an account's digest with the peer site's, whether or not \
             they matched";
        registry.register("replication_checked", help, self.checked.clone());
        let help = "Accounts whose digest differed from the peer site's at the same version, which means \
         that one site lost data";
        registry.register("replication_differing", help, self.differing.clone());
    }

    /// Drops the gauges of a removed peer, so that they raise no alert.
    pub(crate) fn forget_peer(&self, site: &str) {
        let by = BySite { site: site.to_owned() };
        for family in [&self.accounts_behind, &self.changes_behind, &self.parked, &self.guarded] {
            family.remove(&by);
        }
        for family in [&self.lag, &self.round_trip, &self.clock_ahead] {
            family.remove(&by);
        }

        for level in LEVELS {
            let by = ByLevel { site: site.to_owned(), level };
            self.level_accounts.remove(&by);
            self.level_lag.remove(&by);
        }
    }

    pub(crate) fn for_peer(&self, site: &str) -> PeerMetrics {
        let by = BySite { site: site.to_owned() };
        PeerMetrics {
            lag: self.lag.get_or_create(&by).clone(),
            accounts_behind: self.accounts_behind.get_or_create(&by).clone(),
            changes_behind: self.changes_behind.get_or_create(&by).clone(),
            parked: self.parked.get_or_create(&by).clone(),
            guarded: self.guarded.get_or_create(&by).clone(),
            round_trip: self.round_trip.get_or_create(&by).clone(),
            clock_ahead: self.clock_ahead.get_or_create(&by).clone(),
            sent_operations: self.sent_operations.get_or_create(&by).clone(),
            sent_bytes: TrafficClass::ALL.map(|class| {
                let by = ByClass { site: site.to_owned(), class: class.as_str() };
                self.sent_bytes.get_or_create(&by).clone()
            }),
            levels: LEVELS.map(|level| {
                let by = ByLevel { site: site.to_owned(), level };
                (self.level_accounts.get_or_create(&by).clone(), self.level_lag.get_or_create(&by).clone())
            }),
            compared: self.compared.get_or_create(&by).clone(),
            checked: self.checked.get_or_create(&by).clone(),
            differing: self.differing.get_or_create(&by).clone(),
        }
    }
}

impl PeerMetrics {
    pub(crate) fn sent(&self, class: TrafficClass, octets: u64) {
        self.sent_bytes[class as usize].inc_by(octets);
    }

    /// Sets the per-level gauges. A level that is absent from `levels` is set to zero.
    pub(crate) fn set_levels(&self, levels: &[LevelStatus]) {
        for (name, (accounts, lag)) in LEVELS.iter().zip(&self.levels) {
            let level = levels.iter().find(|level| level.level == *name);
            accounts.set(level.map_or(0, |level| i64::try_from(level.accounts).unwrap_or(i64::MAX)));
            lag.set(level.map_or(0.0, |level| level.lag_seconds));
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct BySite {
    site: String,
}

/// Labels for the replication level towards a peer site, as shown by `roost replication status`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByLevel {
    site: String,
    level: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByClass {
    site: String,
    class: &'static str,
}

//! This node's replication metrics, labelled by peer site.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::send::scheduler::TrafficClass;
use super::status::{LEVELS, LevelStatus};
use crate::telemetry::metrics::{ByClass, ByLevel, BySite, Metrics};

type Seconds = Gauge<f64, AtomicU64>;

#[derive(Default)]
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
}

/// The metrics for one peer site.
pub(super) struct PeerMetrics {
    pub(super) lag: Seconds,
    pub(super) accounts_behind: Gauge,
    pub(super) changes_behind: Gauge,
    pub(super) parked: Gauge,
    pub(super) guarded: Gauge,
    pub(super) round_trip: Seconds,
    pub(super) clock_ahead: Seconds,
    pub(super) sent_operations: Counter,
    sent_bytes: [Counter; TrafficClass::ALL.len()],
    levels: [(Gauge, Seconds); LEVELS.len()],
    pub(super) compared: Counter,
    pub(super) checked: Counter,
    pub(super) differing: Counter,
}

impl ReplicationMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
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

    pub(super) fn for_peer(&self, site: &str) -> PeerMetrics {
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
    pub(super) fn sent(&self, class: TrafficClass, octets: u64) {
        self.sent_bytes[class as usize].inc_by(octets);
    }

    /// Sets the per-level gauges. A level that is absent from `levels` is set to zero.
    pub(super) fn set_levels(&self, levels: &[LevelStatus]) {
        for (name, (accounts, lag)) in LEVELS.iter().zip(&self.levels) {
            let level = levels.iter().find(|level| level.level == *name);
            accounts.set(level.map_or(0, |level| i64::try_from(level.accounts).unwrap_or(i64::MAX)));
            Metrics::set_float(lag, level.map_or(0.0, |level| level.lag_seconds));
        }
    }
}

//! Metrics for the site and its coordination service, as seen by this node. They are sampled at each scrape.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use locking::client::{LATENCY_BOUNDS_US, WitnessCounters};
use locking::{LeaseState, Status};
use parking_lot::Mutex;
use prometheus_client::encoding::{EncodeLabelSet, EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use replication::metrics::MetricSink;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ByNode {
    pub node: u32,
}

/// The durations of witness batches as a histogram. The coordination client does the counting.
#[derive(Clone, Debug, Default)]
struct BatchDurations(Arc<Mutex<WitnessCounters>>);

impl EncodeMetric for BatchDurations {
    fn encode(&self, mut encoder: MetricEncoder) -> std::fmt::Result {
        let WitnessCounters { latency, latency_us_sum, .. } = *self.0.lock();
        let bounds = LATENCY_BOUNDS_US.iter().map(|bound| *bound as f64 / 1e6).chain([f64::INFINITY]);
        let buckets: Vec<_> = bounds.zip(latency).collect();
        encoder.encode_histogram::<NoLabelSet>(
            latency_us_sum as f64 / 1e6,
            latency.iter().sum(),
            &buckets,
            None,
        )
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

#[derive(Default)]
pub struct ClusterMetrics {
    ready: Gauge,
    lease_held: Gauge,
    frozen: Gauge,
    buckets_owned: Gauge,
    log_last: Gauge,
    log_applied: Gauge,
    log_bytes: Gauge,
    snapshot_age: Gauge,
    log_lag: Family<ByNode, Gauge>,
    silence_seconds: Family<ByNode, Gauge<f64, AtomicU64>>,
    witness_largest: Gauge,
    committed_batches: Counter,
    committed_records: Counter,
    unanswered_records: Counter,
    stale_records: Counter,
    batch_durations: BatchDurations,
}

impl ClusterMetrics {
    pub fn register(&self, registry: &mut impl MetricSink) {
        registry.register("node_ready", "1 if this node can acknowledge a change", self.ready.clone());
        registry.register("lease_held", "1 while this node's lease allows changes", self.lease_held.clone());
        let frozen = "1 while existing sessions are served read-only without a lease";
        registry.register("frozen_read_only", frozen, self.frozen.clone());
        registry.register(
            "buckets_owned",
            "Buckets that this node owns, of 65536",
            self.buckets_owned.clone(),
        );

        registry.register(
            "raft_log_last",
            "Index of the last entry in this node's log",
            self.log_last.clone(),
        );
        registry.register(
            "raft_log_applied",
            "Index of the last entry that is applied here",
            self.log_applied.clone(),
        );
        registry.register("raft_log_bytes", "Length of this node's log", self.log_bytes.clone());
        registry.register(
            "raft_snapshot_age_entries",
            "Entries applied since the last snapshot",
            self.snapshot_age.clone(),
        );

        registry.register(
            "raft_log_lag_entries",
            "Entries by which a node is behind, reported by the leader",
            self.log_lag.clone(),
        );
        registry.register(
            "raft_silence_seconds",
            "Time since a node last responded, reported by the leader",
            self.silence_seconds.clone(),
        );

        self.register_witnesses(registry);
    }

    fn register_witnesses(&self, registry: &mut impl MetricSink) {
        for (name, help, counter) in [
            ("witness_committed_batches", "Witness batches committed", &self.committed_batches),
            ("witness_committed_records", "Witnesses committed", &self.committed_records),
            ("witness_unanswered_records", "Witnesses without an answer", &self.unanswered_records),
            ("witness_stale_records", "Witnesses refused for a stale epoch", &self.stale_records),
        ] {
            registry.register(name, help, counter.clone());
        }

        let help = "Time from proposing a witness batch to its result";
        registry.register("witness_batch_duration_seconds", help, self.batch_durations.clone());
        registry.register(
            "witness_largest_batch",
            "Most witnesses in one batch",
            self.witness_largest.clone(),
        );
    }

    pub fn update(&self, status: &Status, lease: bool, lease_state: LeaseState, ready: bool) {
        let wide = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        let group = &status.group;
        let counters = &status.counters;

        self.ready.set(i64::from(ready));
        self.lease_held.set(i64::from(lease));
        self.frozen.set(i64::from(lease_state == LeaseState::Frozen));
        self.buckets_owned.set(wide(status.buckets as u64));

        let last = group.last_log.unwrap_or(0);
        let applied = group.last_applied.unwrap_or(0);
        self.log_last.set(wide(last));
        self.log_applied.set(wide(applied));
        self.log_bytes.set(wide(group.log_bytes as u64));
        self.snapshot_age.set(wide(applied.saturating_sub(group.snapshot.unwrap_or(0))));

        // Only the leader tracks followers, so remove series left from an earlier term.
        self.log_lag.clear();
        self.silence_seconds.clear();
        for follower in &group.followers {
            let by = ByNode { node: u32::from(follower.node) };
            self.log_lag.get_or_create(&by).set(wide(last.saturating_sub(follower.matched.unwrap_or(0))));
            if let Some(heard) = follower.since_reply {
                self.silence_seconds.get_or_create(&by).set(heard.as_secs_f64());
            }
        }

        self.witness_largest.set(wide(counters.largest_batch));

        for (counter, total) in [
            (&self.committed_batches, counters.batches),
            (&self.committed_records, counters.records),
            (&self.unanswered_records, counters.unknown),
            (&self.stale_records, counters.stale_epoch),
        ] {
            counter.inner().fetch_max(total, Ordering::Relaxed);
        }
        *self.batch_durations.0.lock() = *counters;
    }
}

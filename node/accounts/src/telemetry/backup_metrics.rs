//! The metrics of backups.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use replication::metrics::MetricSink;

#[derive(Default)]
pub struct BackupMetrics {
    pub covered_at: Gauge,
    pub problem: Family<[(&'static str, &'static str); 1], Gauge>,
    pub written_bytes: Counter,
}

impl BackupMetrics {
    pub(super) fn register(&self, registry: &mut impl MetricSink) {
        let help = "When the site's last finished backup started, or 0";
        registry.register("backup_timestamp_seconds", help, self.covered_at.clone());
        let help = "1 while the site's backups have a problem, by kind: late, failed, damaged or unpruned";
        registry.register("backup_problem", help, self.problem.clone());
        let help = "Size of the backups that this node has written";
        registry.register("backup_written_bytes", help, self.written_bytes.clone());
    }
}

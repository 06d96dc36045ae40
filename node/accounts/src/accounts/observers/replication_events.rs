//! Reports an owner's replication events, such as conflicts and reassigned UIDs, to the log and the metrics.

use std::sync::atomic::Ordering;

use account::Owner;
use replication::AUDIT;

use crate::accounts::Account;
use crate::telemetry::metrics::{ByKind, ByRow};
use crate::time;

impl Account {
    pub(in crate::accounts) fn report_replication_events(&self, owner: &mut Owner) {
        let metrics = &self.shared.metrics;
        let renumbered = owner.take_renumbered();
        metrics.replication_renumbered.inc_by(renumbered.late);
        metrics.replication_uid_fallback.inc_by(renumbered.fallback);
        if renumbered.late > 0 {
            let user = &self.user;
            let account = self.id;
            let messages = renumbered.late;
            tracing::info!(user, %account, messages, "messages from a peer site arrived late and got new UIDs, above those that clients \
             have seen (R-U5)");
        }
        if renumbered.fallback > 0 {
            // Debug level, because this happens for every delivery during a partition.
            let user = &self.user;
            let account = self.id;
            let messages = renumbered.fallback;
            tracing::debug!(user, %account, messages, "UIDs were assigned without the mailbox's home site (R-U3)");
        }

        let roamed = owner.take_translation_counts();
        for (kind, count) in [("translated", roamed.translated), ("full", roamed.full)] {
            metrics.replication_roaming.get_or_create(&ByKind { kind }).inc_by(count);
        }

        for conflict in owner.take_conflicts() {
            let line = conflict.line(&|site| self.shared.replicator.site_name(site));
            tracing::info!(user = %self.user, account = %self.id, row = conflict.row, "conflict: {line}");
            let by = ByRow { row: conflict.row.into() };
            metrics.replication_conflicts.get_or_create(&by).inc_by(conflict.times.into());
        }

        for (given, mailboxes) in owner.take_home_transfers() {
            let [by, to] = [given.by, given.to].map(|site| self.shared.replicator.site_name(site));
            let user = &self.user;
            tracing::info!(target: AUDIT, user, by, to, mailboxes, "another site assigns the UIDs of new messages from now on");
        }

        if let Some(guarded) = owner.take_blocked_merge() {
            self.shared.replicator.record_guarded(self, guarded);
        }
        self.track_pending_bodies(owner);
    }

    fn track_pending_bodies(&self, owner: &Owner) {
        self.times.pending_bodies.store(owner.absent_bodies() as u64, Ordering::Relaxed);
        self.troubles.lock().has_lost_bodies =
            !owner.snapshot().missing_usage.is_empty() || owner.lacks_kept_mail(time::wall());

        let since = &self.times.pending_bodies_since_us;
        // Ignore messages that were expunged before their bodies arrived.
        if owner.snapshot().shown.is_some() {
            since.store(0, Ordering::Relaxed);
        } else if since.load(Ordering::Relaxed) == 0 {
            since.store(time::unix_us(), Ordering::Relaxed);
        }
    }

    /// The number of messages whose bodies have not arrived from a peer site.
    pub fn pending_bodies(&self) -> u64 {
        self.times.pending_bodies.load(Ordering::Relaxed)
    }

    /// Since when at least one message body has been pending. The value persists while the account is closed.
    pub fn pending_bodies_since_us(&self) -> Option<u64> {
        Some(self.times.pending_bodies_since_us.load(Ordering::Relaxed)).filter(|since_us| *since_us > 0)
    }
}

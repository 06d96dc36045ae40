//! The volumes in a node's report and in its metrics.

use std::sync::Arc;
use std::time::Duration;

use account::api::fencing::WatchedVolume as _;
use nfs_compat::Space;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::NodeContext;
use super::verdict::{FREE_PERCENT_MIN, FREE_SPACE, HealthFinding, HealthLevel};
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};
use crate::volume::mail_volume::{MailVolume, VolumeState, VolumeTrouble};

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct VolumeReport {
    /// "mail" for mail.root, "state" for node.state_dir, or the path of another volume.
    pub name: String,
    pub available_bytes: u64,
    pub total_bytes: u64,
    pub available_inodes: Option<u64>,
    pub total_inodes: Option<u64>,
}

impl VolumeReport {
    fn of(name: String, space: Option<Space>) -> Option<Self> {
        let Space { available_bytes, total_bytes, inodes } = space?;
        Some(Self {
            name,
            available_bytes,
            total_bytes,
            available_inodes: inodes.map(|inodes| inodes.available),
            total_inodes: inodes.map(|inodes| inodes.total),
        })
    }

    /// Says so if space or inodes are about to run out.
    pub(super) fn shortage(&self, node: &str) -> Option<String> {
        let name = &self.name;
        let subject = if name.starts_with('/') {
            format!("the volume {name}")
        } else {
            format!("the {name} volume of {node}")
        };
        let is_short = |available: u64, total: u64| available < total / 100 * FREE_PERCENT_MIN;

        if is_short(self.available_bytes, self.total_bytes) {
            return Some(format!("{subject} has less than {FREE_PERCENT_MIN} % free"));
        }
        is_short(self.available_inodes?, self.total_inodes?)
            .then(|| format!("{subject} has less than {FREE_PERCENT_MIN} % of its inodes free"))
    }
}

impl NodeContext {
    pub(super) fn volume_reports(&self) -> Vec<VolumeReport> {
        let of_volume = |volume: &MailVolume| VolumeReport::of(volume.label(), volume.monitor.space());
        let state = self.prober.state_disk.space();

        let mut reports = vec![of_volume(&self.volumes.root), VolumeReport::of("state".to_owned(), state)];
        reports.extend(self.volumes.all().iter().skip(1).map(|volume| of_volume(volume)));
        reports.into_iter().flatten().collect()
    }

    /// The root's trouble is that of the whole node, and is not among these.
    pub(super) fn volume_findings(&self) -> Vec<HealthFinding> {
        self.volumes.all().iter().skip(1).filter_map(|volume| self.finding_of(volume)).collect()
    }

    /// Waits at most `wait` for the homes.
    pub(super) async fn copy_findings(&self, wait: Duration) -> Vec<HealthFinding> {
        let directory = Arc::clone(&self.services.directory);
        if !directory.has_unused_copies() {
            return Vec::new();
        }
        let copies = self.services.threads.run(Whose::Node, IoClass::Site, move || directory.unused_copies());
        let Ok(Ok(copies)) = tokio::time::timeout(wait, copies).await else { return Vec::new() };

        let mut findings = Vec::new();
        for (entry, copy) in copies {
            let user = entry.user();
            findings.push(HealthFinding::new(
                HealthLevel::Degraded,
                format!(
                    "account {user} is still in its old home, because the mail in {} is no complete copy of it",
                    copy.display()
                ),
                &format!("Keep the old home. Move that mail away, and run `roost account relocate {user}`."),
            ));
        }
        findings
    }

    fn finding_of(&self, volume: &MailVolume) -> Option<HealthFinding> {
        let VolumeTrouble { state, reason } = volume.trouble()?;
        if state == VolumeState::Foreign && self.claim.is_copy() {
            return None;
        }
        let reason =
            if state == VolumeState::Full { reason } else { format!("on node {}, {reason}", self.name) };
        Some(HealthFinding::new(HealthLevel::Degraded, reason, &next_step_for(volume)))
    }

    pub(crate) fn state_disk_failure(&self) -> Option<String> {
        let disk = &self.prober.state_disk;
        disk.failure(time::now()).filter(|_| disk.is_unusable())
    }

    pub(super) fn update_volume_metrics(&self) {
        let metrics = &self.metrics;
        let wide = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        let families = [
            &metrics.volume_available,
            &metrics.volume_size,
            &metrics.volume_available_inodes,
            &metrics.volume_inodes,
        ];
        // A volume may have been unmounted or forgotten.
        for family in families.iter().chain([&&metrics.volume_up]) {
            family.clear();
        }

        for report in self.volume_reports() {
            let label = [("volume", escaped(&report.name))];
            let values = [
                Some(report.available_bytes),
                Some(report.total_bytes),
                report.available_inodes,
                report.total_inodes,
            ];
            for (family, value) in families.iter().zip(values) {
                if let Some(value) = value {
                    family.get_or_create(&label).set(wide(value));
                }
            }
        }

        for volume in self.volumes.all() {
            let label = [("volume", escaped(&volume.label()))];
            metrics.volume_up.get_or_create(&label).set(volume.trouble().is_none().into());
        }
        metrics.volume_suspended.set(self.volumes.root.monitor.is_suspended().into());
    }
}

/// What to do about a volume that is in trouble, or slow.
pub(crate) fn next_step_for(volume: &MailVolume) -> String {
    match volume.state() {
        VolumeState::Ok | VolumeState::Unknown | VolumeState::Failing | VolumeState::Hung => {
            "Check that node's mount, and the file server.".to_owned()
        }
        VolumeState::Full => FREE_SPACE.to_owned(),
        VolumeState::Unmounted => "Mount it. If it is gone for good, see docs/setup/volumes.md.".to_owned(),
        VolumeState::Unsafe => format!("Run `roost doctor {}` on that node.", volume.path.display()),
        VolumeState::Foreign => format!(
            "Give each site its own volumes. If the other site is gone for good, empty {}.",
            volume.path.join(volume.own_directory()).display()
        ),
    }
}

/// The encoder writes a label's value as it is.
fn escaped(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

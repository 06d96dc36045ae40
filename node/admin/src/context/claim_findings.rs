//! What the verdict says about a site that is a copy, or lacks the claim to its bucket or its backups.

use site_claim::Claim;

use super::NodeContext;
use super::bucket_probe::BucketState;
use super::verdict::{HealthFinding, HealthLevel};
use crate::volume::mail_volume::VolumeState;

pub(super) const CLAIM_IF_LIVE: &str =
    "If this is the live site now, as after a move, a restore or a reset, run `roost site claim --yes`.";

impl NodeContext {
    pub(super) fn claim_findings(&self, bucket: &BucketState) -> Vec<HealthFinding> {
        let mut reasons = Vec::new();
        if self.claim.is_copy() {
            let spared = self.spared_by_copy();
            if !spared.is_empty() {
                reasons.push(format!(
                    "this site is a copy, and another copy may be live, so it leaves alone: {}",
                    spared.join(", ")
                ));
            }
        } else if self.services.backups.is_unclaimed() {
            reasons
                .push("another copy of this site has claimed its backups, so none is made here".to_owned());
        }

        if let BucketState::Unclaimed(claim) = bucket {
            let why = if *claim == Claim::Missing {
                "the site's objects have no claim, and may belong to another copy of this site"
            } else {
                "another copy of this site has claimed its objects"
            };
            reasons.push(format!("{why}, so none is deleted here"));
        }
        reasons
            .into_iter()
            .map(|reason| HealthFinding::new(HealthLevel::Degraded, reason, CLAIM_IF_LIVE))
            .collect()
    }

    /// What the live site would use. Without any of it, a copy works as the live site does.
    fn spared_by_copy(&self) -> Vec<String> {
        let mut spared: Vec<_> = self.replicator.links().map(|(site, ..)| format!("site {site}")).collect();
        if self.config.backup.to.is_some() {
            spared.push("the backups".to_owned());
        }
        if self.services.registry.storage().bucket.is_some() {
            spared.push("the bucket".to_owned());
        }

        let volumes = self.volumes.all().into_iter().filter(|volume| volume.state() == VolumeState::Foreign);
        spared.extend(volumes.map(|volume| volume.monitor.name.clone()));
        spared
    }
}

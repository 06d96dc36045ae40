//! Makes this copy of a site the live one, and takes the claims to the bucket and the backups.
//!
//! Invariant: the site is live before any claim is taken, so a destination that is down does not keep it from its peers.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use catalog::Entry;
use objects::SiteBucket;
use replication::AUDIT;
use schemars::JsonSchema;
use serde::Serialize;
use site_claim::SiteClaim;
use store::format::dbox::is_deleted_object;

use super::{AdminContext, AdminError, SiteOperation};
use crate::volume::io_pool::{IoClass, Whose};
use crate::volume::nfs_traffic::VolumeProbeKind;

const PROBE_WAIT: Duration = Duration::from_secs(5);

#[derive(Serialize)]
pub struct ClaimSite;

#[derive(Serialize, JsonSchema)]
pub struct SiteClaimed {
    /// The objects that deleted accounts had left, and that are removed now.
    pub removed: u64,
}

#[async_trait]
impl SiteOperation for ClaimSite {
    type Reply = SiteClaimed;
    const COMMAND: &str = "site claim --yes";

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let running = &context.running;
        let claim = Arc::clone(&running.claim);
        let replicator = Arc::clone(&running.replicator);
        let make_live = move || claim.make_live().map(|()| replicator.end_isolation());
        running.services.threads.run(Whose::Node, IoClass::Command, make_live).await??;
        tracing::info!(target: AUDIT, "this copy of the site was made the live one");
        running.prober.probe_further(VolumeProbeKind::Write, PROBE_WAIT).await;

        let mut backups = Ok(());
        if running.config.backup.to.is_some() {
            backups = running.services.backups.with_claim(SiteClaim::take).await;
        }
        let removed = match &running.services.registry.storage().bucket {
            Some(bucket) => take_bucket(context, bucket).await.map_err(unfinished)?,
            None => 0,
        };
        backups.map_err(|error| unfinished(error.into()))?;
        Ok(SiteClaimed { removed })
    }
}

fn unfinished(error: AdminError) -> AdminError {
    AdminError::try_again(format!(
        "{}\nthe site is live, but lacks a claim: repeat the command",
        error.message
    ))
}

/// Returns the number of objects that deleted accounts had left.
async fn take_bucket(context: &AdminContext, site: &Arc<SiteBucket>) -> Result<u64, AdminError> {
    let services = &context.running.services;
    let claim = Arc::clone(&context.running.claim);
    let bucket = Arc::clone(site);
    let take = move || claim.take(&*bucket).and_then(|_| bucket.send_unsent());
    services.threads.run(Whose::Node, IoClass::Command, take).await??;

    services.lifecycle.refresh_catalog().await.map_err(AdminError::try_again)?;
    let deleted: Vec<Entry> =
        services.directory.catalog.read().entries().filter(|entry| entry.applied > 0).collect();
    let mut removed = 0;
    for (done, entry) in (1..).zip(&deleted) {
        let bucket = site.of_account(entry.record.id());
        let directory = Arc::clone(&services.directory);
        let entry = entry.clone();
        let remove = move || {
            let kept = directory.kept_objects(&entry)?;
            let mut names: Vec<String> = bucket.list()?.into_iter().map(|(name, _)| name).collect();
            names.retain(|name| is_deleted_object(name, entry.applied) && !kept.contains(name));
            bucket.delete(&names).map(|()| names.len() as u64)
        };
        removed += services
            .threads
            .run(Whose::Node, IoClass::Command, remove)
            .await?
            .map_err(AdminError::try_again)?;
        context.progress(done, deleted.len() as u64, "accounts", "site claim").await?;
    }
    Ok(removed)
}

//! Keeps the site's claims to its bucket and its backups fresh, so that a snapshot of the volume soon loses them. In a
//! copy, waits until a command on any node has made the site live.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jobs::{Job, Next, Trigger};
use objects::SiteBucket;
use site_claim::{Claim, SiteClaim};

use super::NodeContext;
use crate::volume::io_pool::{IoClass, Whose};

const RENEWAL_INTERVAL: Duration = Duration::from_secs(600);
/// How soon a node notices that another has taken a claim.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
const COPY_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn start_jobs(node: &Arc<NodeContext>) {
    if node.claim.is_copy() {
        node.jobs.start(AwaitClaim(Arc::clone(node)));
    }
    if let Some(bucket) = node.services.registry.storage().bucket.clone() {
        node.jobs.start(RenewBucketClaim { node: Arc::clone(node), bucket });
    }
    if node.config.backup.to.is_some() {
        node.jobs.start(RenewBackupClaim(Arc::clone(node)));
    }
}

struct AwaitClaim(Arc<NodeContext>);

#[async_trait]
impl Job for AwaitClaim {
    fn name(&self) -> String {
        "find out whether this site is still a copy".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(COPY_POLL_INTERVAL)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let claim = Arc::clone(&self.0.claim);
        if self.0.services.threads.run(Whose::Node, IoClass::Site, move || claim.is_still_copy()).await?? {
            return Ok(Next::OnTrigger);
        }
        self.0.replicator.end_isolation();
        Ok(Next::Never)
    }
}

struct RenewBucketClaim {
    node: Arc<NodeContext>,
    bucket: Arc<SiteBucket>,
}

#[async_trait]
impl Job for RenewBucketClaim {
    fn name(&self) -> String {
        "renew the claim to the site's objects".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(RENEWAL_INTERVAL)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let claim = Arc::clone(&self.node.claim);
        let bucket = Arc::clone(&self.bucket);
        let renew = move || {
            let found = claim.renew(&*bucket)?;
            bucket.send_unsent().map(|()| found)
        };

        let found = self.node.services.threads.run(Whose::Node, IoClass::Site, renew).await??;
        Ok(if found == Claim::Copy { Next::After(RECHECK_INTERVAL) } else { Next::OnTrigger })
    }
}

struct RenewBackupClaim(Arc<NodeContext>);

#[async_trait]
impl Job for RenewBackupClaim {
    fn name(&self) -> String {
        "renew the claim to the site's backups".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(RENEWAL_INTERVAL)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let backups = &self.0.services.backups;
        // The next backup reports a destination that fails.
        if let Err(error) = backups.with_claim(SiteClaim::renew).await {
            tracing::debug!(%error, "cannot renew the claim to the backups");
        }
        Ok(if backups.is_unclaimed() { Next::After(RECHECK_INTERVAL) } else { Next::OnTrigger })
    }
}

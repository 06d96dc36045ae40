//! Keeps the site's claim to its objects fresh, so that a snapshot of the volume soon loses it.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jobs::{Job, Next, Trigger};
use objects::SiteBucket;

use crate::volume::io_pool::{IoClass, IoPool, Whose};

const RENEWAL_INTERVAL: Duration = Duration::from_secs(600);

pub(super) struct RenewClaim {
    pub(super) bucket: Arc<SiteBucket>,
    pub(super) threads: Arc<IoPool>,
}

#[async_trait]
impl Job for RenewClaim {
    fn name(&self) -> String {
        "renew the claim to the site's objects".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(RENEWAL_INTERVAL)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let bucket = Arc::clone(&self.bucket);
        let claim = self.threads.run(Whose::Node, IoClass::Site, move || bucket.renew_claim()).await??;
        if let Some(why) = claim.refusal() {
            tracing::warn!("{why}");
        }
        Ok(Next::OnTrigger)
    }
}

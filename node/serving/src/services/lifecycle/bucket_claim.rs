//! Keeps the site's claim to its objects fresh, so that a snapshot of the volume soon loses it.

use std::sync::Arc;
use std::time::Duration;

use super::Lifecycle;
use crate::volume::io_pool::{IoClass, Whose};

const RENEWAL_INTERVAL: Duration = Duration::from_secs(600);

/// Never returns.
pub(super) async fn run(lifecycle: &Lifecycle) {
    let Some(bucket) = &lifecycle.registry.storage().bucket else { return std::future::pending().await };
    loop {
        let bucket = Arc::clone(bucket);
        let renewed = lifecycle.threads.run(Whose::Node, IoClass::Site, move || bucket.renew_claim());
        match async { anyhow::Ok(renewed.await??) }.await {
            Ok(claim) => {
                if let Some(why) = claim.refusal() {
                    tracing::warn!("{why}");
                }
            }
            Err(error) => tracing::warn!(%error, "cannot renew the claim to the site's objects; will retry"),
        }
        tokio::time::sleep(RENEWAL_INTERVAL).await;
    }
}

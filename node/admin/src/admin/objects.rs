//! Takes the claim to the site's objects from a copy of the site that is gone.

use std::sync::Arc;

use async_trait::async_trait;
use catalog::Entry;
use replication::AUDIT;
use schemars::JsonSchema;
use serde::Serialize;
use store::format::dbox::is_deleted_object;

use super::{AdminContext, AdminError, ErrorKind, SiteOperation};
use crate::volume::io_pool::{IoClass, Whose};

#[derive(Serialize)]
pub struct ClaimObjects;

#[derive(Serialize, JsonSchema)]
pub struct ObjectsClaimed {
    /// The objects that deleted accounts had left, and that are removed now.
    pub removed: u64,
}

#[async_trait]
impl SiteOperation for ClaimObjects {
    type Reply = ObjectsClaimed;
    const COMMAND: &str = "objects claim --yes";

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let services = &context.running.services;
        let site = services.registry.storage().bucket.as_ref();
        let site = site.ok_or_else(|| AdminError::new(ErrorKind::Config, "mail.objects.url is not set"))?;

        let taken = Arc::clone(site);
        services
            .threads
            .run(Whose::Node, IoClass::Command, move || taken.take_claim())
            .await?
            .map_err(AdminError::try_again)?;
        tracing::info!(target: AUDIT, "the claim to the site's objects was taken");

        services.lifecycle.refresh_catalog().await.map_err(AdminError::try_again)?;
        let deleted: Vec<Entry> =
            services.directory.catalog.read().entries().filter(|entry| entry.applied > 0).collect();
        let mut removed = 0;
        for (done, entry) in (1..).zip(&deleted) {
            let bucket = site.of_account(entry.record.id());
            let generation = entry.applied;
            let remove = move || {
                let mut names: Vec<String> = bucket.list()?.into_iter().map(|(name, _)| name).collect();
                names.retain(|name| is_deleted_object(name, generation));
                bucket.delete(&names).map(|()| names.len() as u64)
            };
            removed += services
                .threads
                .run(Whose::Node, IoClass::Command, remove)
                .await?
                .map_err(AdminError::try_again)?;
            context.progress(done, deleted.len() as u64, "accounts", "objects claim").await?;
        }
        Ok(ObjectsClaimed { removed })
    }
}

//! Finds the accounts that retention rules name by an alias.
//!
//! Invariant: no account is opened or deleted before the aliases have been looked up.

use std::time::Duration;

use async_trait::async_trait;
use auth::Unavailable;
use jobs::{Job, Next, Trigger};

use super::Lifecycle;

/// A name can become an alias at any time.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);

pub(super) struct FindRetentionAliases(pub(super) Lifecycle);

#[async_trait]
impl Job for FindRetentionAliases {
    fn name(&self) -> String {
        "look up the names in the retention rules".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(CHECK_INTERVAL)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        self.0.searched_homes().await;
        self.0.find_retention_aliases().await?;
        Ok(Next::OnTrigger)
    }
}

impl Lifecycle {
    /// A name whose lookup fails must not keep all accounts closed, so that is left to the job.
    pub(super) async fn await_retention_aliases(&self) {
        let find = || Box::pin(async { drop(self.find_retention_aliases().await) });
        self.registry.storage().has_retention_aliases.get_or_init(find).await;
    }

    async fn find_retention_aliases(&self) -> Result<(), Unavailable> {
        let storage = self.registry.storage();
        let patterns = storage.retention.iter().flat_map(|rule| &rule.users);
        let names: Vec<String> = patterns
            .filter(|name| !name.contains(['*', '?', '!']))
            .map(|name| name.trim().to_lowercase())
            .collect();

        let mut outcome = Ok(());
        for name in names {
            match self.auth.lookup(&name).await {
                Ok(Some(found)) if found.user.as_str() != name => {
                    storage.retention_aliases.write().insert((name, found.user.as_str().to_owned()));
                }
                Ok(_) => {}
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }
}

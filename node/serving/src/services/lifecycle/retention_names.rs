//! Warns of retention rules that have no effect, because they name an alias instead of its account.

use std::time::Duration;

use async_trait::async_trait;
use jobs::{Job, Next, Trigger};

use super::Lifecycle;

/// A name can become an alias at any time.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);

pub(super) struct CheckRetentionNames(pub(super) Lifecycle);

#[async_trait]
impl Job for CheckRetentionNames {
    fn name(&self) -> String {
        "check the names in the retention rules".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(CHECK_INTERVAL)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        self.0.searched_homes().await;
        for rule in &self.0.registry.storage().retention {
            for name in rule.users.iter().filter(|name| !name.contains(['*', '?', '!'])) {
                check(&self.0, name.trim(), rule.keep.length).await;
            }
        }
        Ok(Next::OnTrigger)
    }
}

async fn check(lifecycle: &Lifecycle, name: &str, keep: Duration) {
    let Ok(Some(found)) = lifecycle.auth.lookup(name).await else { return };
    let generation = lifecycle.directory.catalog.read().entry(&found.account).record.generation();
    let names = lifecycle.directory.names_of(&found.account, generation, found.user.as_str());

    if !names.contains(&name.to_ascii_lowercase()) && lifecycle.registry.storage().retention_of(&names) < keep
    {
        tracing::warn!(
            alias = name,
            user = found.user.as_str(),
            "a retention rule names an alias, and keeps nothing for it; add the user to the rule"
        );
    }
}

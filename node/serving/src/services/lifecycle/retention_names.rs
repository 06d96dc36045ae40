//! Warns of retention rules that have no effect, because they name an alias instead of its account.

use std::time::Duration;

use super::Lifecycle;

/// A name can become an alias at any time.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);

pub(super) async fn run(lifecycle: &Lifecycle) {
    lifecycle.searched_homes().await;
    loop {
        for rule in &lifecycle.registry.storage().retention {
            for name in rule.users.iter().filter(|name| !name.contains(['*', '?', '!'])) {
                check(lifecycle, name.trim(), rule.keep.length).await;
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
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

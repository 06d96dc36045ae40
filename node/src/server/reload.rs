//! Reloads the configuration on `SIGHUP` or `roost config reload`, without dropping sessions.
//!
//! Users and the certificates shown to clients reload automatically when their files change. Certificates
//! between nodes are reloaded here, because the CA, certificate and key must change together.
//!
//! Invariants:
//! - An invalid file changes nothing.
//! - Every changed key is reported, either as applied or as needing a restart. So is a file of secrets
//!   that may differ from the one in use.

use std::sync::Arc;

use async_trait::async_trait;
use config::{Config, LogLevel};
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::Serialize;

use crate::admin::{AdminContext, AdminError, ErrorKind, SiteOperation};
use crate::context::NodeContext;
use crate::context::settings::keys;
use crate::frontend::key_files::StaleFile;
use crate::server::{load_config, peer_listener};
use crate::telemetry::logging;

/// The keys that changed in a reload.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reloaded {
    pub applied: Vec<String>,
    pub needs_restart: Vec<String>,
    pub stale_files: Vec<StaleFile>,
}

/// This operation is the server's own, because it replaces what the server has set up.
#[derive(Serialize)]
pub(crate) struct ReloadConfig;

#[derive(Serialize, JsonSchema)]
pub(crate) struct ReloadReply {
    pub(crate) applied: Vec<String>,
    /// Keys, and files of secrets.
    pub(crate) needs_restart: Vec<String>,
    #[serde(skip)]
    pub(crate) details: Reloaded,
}

#[async_trait]
impl SiteOperation for ReloadConfig {
    type Reply = ReloadReply;
    const COMMAND: &str = "config reload";

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let details = apply(&context.running).map_err(|errors| {
            let message = format!("{}\nthe configuration stays as it was", errors.join("\n"));
            AdminError::new(ErrorKind::Config, message)
        })?;

        let mut needs_restart = details.needs_restart.clone();
        needs_restart.extend(details.stale_files.iter().map(|file| file.path().display().to_string()));
        Ok(ReloadReply { applied: details.applied.clone(), needs_restart, details })
    }
}

/// The current log level, if a reload has changed it.
static LEVEL: Mutex<Option<LogLevel>> = Mutex::new(None);

/// Reloads the configuration and logs the result.
pub fn reload(running: &Arc<NodeContext>) {
    match apply(running) {
        Ok(reloaded) => {
            tracing::info!(applied = ?reloaded.applied, "configuration reloaded");
            for file in reloaded.stale_files {
                tracing::warn!("{file}");
            }
            for key in reloaded.needs_restart {
                tracing::warn!(key, "changed in the configuration: takes effect when the node is restarted");
            }
        }
        Err(errors) => {
            for error in errors {
                tracing::error!("configuration not reloaded: {error}");
            }
        }
    }
}

/// Reloads the configuration. Fails with the errors in the file.
pub fn apply(running: &NodeContext) -> Result<Reloaded, Vec<String>> {
    let new = load_config(&running.config_file)?;
    let _one_at_a_time = super::follow_roster::TRUST_CHANGE.lock();
    let roster = running.roster.current().unwrap_or_default();
    let renewed = peer_listener::renewed(&new, &roster, &*running.fs, &running.keys, &running.node_tls);
    let renewed = renewed.map_err(|error| vec![format!("{error:#}")])?;
    let tokens =
        super::http::access::load_tokens(&new, &running.keys).map_err(|error| vec![format!("{error:#}")])?;

    let mut reloaded = Reloaded { stale_files: running.keys.stale(&new), ..Reloaded::default() };
    if running.monitoring.tokens.replace(tokens) {
        reloaded.applied.push("api.tokens".to_owned());
    }

    let mut level = LEVEL.lock();
    if new.log.level != level.unwrap_or(running.config.log.level) && logging::set_level(new.log.level) {
        *level = Some(new.log.level);
        reloaded.applied.push("log.level".to_owned());
    }

    if let Some(certificate) = renewed {
        running.node_tls.replace(&certificate);
        tracing::info!(target: replication::AUDIT, "reloaded the certificates between nodes and the revocation list");
        reloaded.applied.push("cluster.tls".to_owned());
    }

    running.replicator.set_bandwidth(&new.replication.site.0);
    reloaded.needs_restart = changed(&running.roster.file, &new);
    let is_limit = |key: &String| key.starts_with("replication.site[") && key.ends_with("bandwidth");
    reloaded.applied.extend(reloaded.needs_restart.extract_if(.., |key| is_limit(key)));

    let has_files = new.cluster.tls.ca.is_some();
    let is_of_tls = |key: &str| {
        (key.starts_with("cluster.tls.") && key != "cluster.tls.ca_key")
            || (key.starts_with("replication.site[") && key.ends_with("].ca"))
    };
    let is_applied =
        |key: &String| key == "log.level" || key.starts_with("api.tokens") || (has_files && is_of_tls(key));
    reloaded.needs_restart.retain(|key| !is_applied(key));
    Ok(reloaded)
}

/// Names of the keys that differ.
fn changed(old: &Config, new: &Config) -> Vec<String> {
    let auth_differs = old.auth != new.auth;
    let old = keys(old);
    let new = keys(new);
    let mut names: Vec<_> =
        old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key)).cloned().collect();
    // Secrets are hidden in the compared text.
    if auth_differs && !names.iter().any(|name| name.starts_with("auth.")) {
        names.push("auth".to_owned());
    }
    names.sort();
    names.dedup();
    names
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn config(text: &str) -> Config {
        config::load(text, Path::new("/etc/roost/roost.toml")).unwrap()
    }

    #[test]
    fn every_key_that_differs_is_named() {
        let old = config(
            "[[auth.passdb]]\ndriver = \"passwd-file\"\npath = \"users\"\n[listen]\nimap = [\"127.0.0.1:1\"]\n",
        );
        let new = config(
            "[[auth.passdb]]\ndriver = \"passwd-file\"\npath = \"others\"\n[log]\nlevel = \"debug\"\n",
        );
        assert_eq!(changed(&old, &new), ["auth.passdb[0].path", "listen.imap", "log.level"]);
        assert_eq!(changed(&old, &old.clone()), Vec::<String>::new());
    }
}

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

use anyhow::Result;
use async_trait::async_trait;
use config::{Config, Key, Reload};
use nfs_compat::DiskFs;
use rpc::tls::NodeTls;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::reload_plan::{changed, live_part};
use crate::accounts::quota::Quotas;
use crate::admin::{AdminContext, AdminError, ErrorKind, SiteOperation};
use crate::context::NodeContext;
use crate::context::tokens::Tokens;
use crate::delivery::rules::DeliveryRules;
use crate::frontend::key_files::{Copies, KeyFiles, StaleFile};
use crate::frontend::tls;
use crate::server::http::access::load_tokens;
use crate::server::{follow_roster, options, peer_listener};
use crate::settings::keys::is_below;
use crate::settings::node_file::NodeFile;
use crate::settings::taken::TakenSettings;
use crate::telemetry::logging;

/// The limit on the files that root hands over, as JSON.
pub(crate) const HANDED_BYTES_MAX: u32 = 256 << 20;

/// The keys that changed in a reload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reloaded {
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
        let handed = handed_files(context).await?;
        Ok(apply(&context.running, &handed).map_err(|errors| refused(&errors))?.into())
    }
}

impl From<Reloaded> for ReloadReply {
    fn from(details: Reloaded) -> Self {
        let mut needs_restart = details.needs_restart.clone();
        needs_restart.extend(details.stale_files.iter().map(|file| file.path().display().to_string()));
        Self { applied: details.applied.clone(), needs_restart, details }
    }
}

/// The command's input, which is empty unless root has run it.
async fn handed_files(context: &AdminContext) -> Result<Copies, AdminError> {
    let mut json = Vec::new();
    while let Ok(Some(part)) = context.next_input().await {
        json.extend_from_slice(&part);
        if json.len() > HANDED_BYTES_MAX as usize {
            return Err(AdminError::usage("the certificates and keys are too large"));
        }
    }

    if json.is_empty() {
        return Ok(Copies::default());
    }
    serde_json::from_slice(&json).map_err(|_| AdminError::usage("cannot read the certificates and keys"))
}

pub(crate) fn refused(errors: &[String]) -> AdminError {
    AdminError::new(ErrorKind::Config, format!("{}\nthe configuration stays as it was", errors.join("\n")))
}

/// Reloads the configuration and logs the result.
pub(crate) fn reload(running: &Arc<NodeContext>) {
    match apply(running, &Copies::default()) {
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

/// Reloads the configuration. `handed` has the files that root has read for the node. Fails with the errors.
pub(crate) fn apply(running: &NodeContext, handed: &Copies) -> Result<Reloaded, Vec<String>> {
    let _one_at_a_time = follow_roster::TRUST_CHANGE.lock();
    let file = NodeFile::read(&running.config_file)?;
    let taken = file.taken()?;
    let new = file.load_with(taken.as_ref())?;

    let loaded =
        Loaded::of(running, &new, handed, taken.as_ref()).map_err(|error| vec![format!("{error:#}")])?;
    let needs_restart = changed(&loaded.live, &new);
    let applied = loaded.install(running);
    running.replicator.set_autoexpunge(new.mail.autoexpunge());

    let mut status = running.settings.status.lock();
    status.needs_restart = needs_restart.clone();
    if let Some(taken) = taken {
        status.version = taken.version;
        status.conflicts = taken.conflicts(&file);
    }
    *running.settings.file.lock() = Some(Arc::new(file));
    Ok(Reloaded { applied, needs_restart, stale_files: running.keys.stale(&new, handed) })
}

/// All that a reload replaces, ready for use.
struct Loaded {
    live: Config,
    renewals: Copies,
    has_new_certificate: bool,
    node_tls: Option<NodeTls>,
    tokens: Option<Tokens>,
    quotas: Quotas,
    rules: DeliveryRules,
}

impl Loaded {
    fn of(
        running: &NodeContext,
        new: &Config,
        handed: &Copies,
        taken: Option<&TakenSettings>,
    ) -> Result<Self> {
        let old = running.roster.applied();
        let mut live = live_part(&old, new);
        let renewals = running.keys.renewals(new, handed);
        let keys = Arc::new(running.keys.with(&renewals));

        let tokens = match load_tokens(new, &keys) {
            // The site's settings can name a file that this node can read only from its next start on.
            Err(_) if taken.is_some() && (old.api != new.api || old.metrics != new.metrics) => {
                live.api.tokens = old.api.tokens.clone();
                None
            }
            tokens => Some(tokens?),
        };

        let filter = &running.services.filter;
        let rules = if live.sieve == old.sieve {
            filter.rules_with_same_scripts(&live)
        } else {
            DeliveryRules::read(&live, Arc::clone(&running.fs))?
        };

        let roster = running.roster.current().unwrap_or_default();
        Ok(Self {
            has_new_certificate: check_renewed_certificates(&old, &renewals, &keys)?,
            node_tls: peer_listener::renewed(new, &roster, &*running.fs, &keys, &running.node_tls)?,
            quotas: options::quotas(&live)?,
            live,
            renewals,
            tokens,
            rules,
        })
    }

    /// Returns the keys that have changed.
    fn install(self, running: &NodeContext) -> Vec<String> {
        let old = running.roster.applied();
        let mut applied = changed(&old, &self.live);
        // What these name can change too, so they are reported by their effect.
        let is_certificate = |key: &str| Key::named(key).properties.reload == Reload::WithCertificates;
        applied.retain(|key| !is_below(key, "api.tokens") && !is_certificate(key));

        running.keys.renew(self.renewals);
        let certificates = options::tls(&self.live, &running.name);
        if running.monitoring.certificates.reload(&certificates) || self.has_new_certificate {
            applied.push("tls".to_owned());
        }
        if self.tokens.is_some_and(|tokens| running.monitoring.tokens.replace(tokens)) {
            applied.push("api.tokens".to_owned());
        }
        if let Some(certificate) = self.node_tls {
            running.node_tls.replace(&certificate);
            tracing::info!(target: replication::AUDIT, "reloaded the certificates between nodes and the revocation list");
            applied.push("cluster.tls".to_owned());
        }

        if self.live.log.level != old.log.level {
            logging::set_level(self.live.log.level);
        }
        *running.services.quotas.write() = self.quotas;
        running.services.filter.set_rules(self.rules);
        running.replicator.set_bandwidth(&self.live.replication.site.0);
        running.locking.set_voters_max(self.live.cluster.voters);

        let has_moved_member = self.live.cluster.member != old.cluster.member;
        running.roster.set_applied(self.live);
        if has_moved_member {
            follow_roster::apply_members(running);
        }

        applied.sort();
        applied
    }
}

/// Returns whether the default certificate for clients is among the renewals. Fails if it cannot be used.
pub(crate) fn check_renewed_certificates(
    config: &Config,
    renewals: &Copies,
    keys: &KeyFiles,
) -> Result<bool> {
    let default = options::tls(config, &options::node_name(config)).default;
    match default.filter(|files| renewals.has(&files.certificate) || renewals.has(&files.key)) {
        Some(files) => tls::read_pair(&DiskFs::new(), keys, &files).map(|_| true),
        None => Ok(false),
    }
}

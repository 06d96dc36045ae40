//! The operations on a site's settings. They are the server's own, because they load what the server loads.
//!
//! Invariants:
//! - A version is published only after every running node has accepted it.
//! - Only the admin socket reaches the operations that publish one, and [a peer site](super::all_sites) for some keys.
//!   Another node can ask for a check, or for the newest version to be taken.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::check_settings::NodeCheck;
use super::follow_settings;
use crate::admin::cluster::members::with_majority;
use crate::admin::health::CheckSite;
use crate::admin::{AdminContext, AdminError, ErrorKind, SiteOperation};
use crate::context::report::NodeReport;
use crate::settings::difference::{self, Change};
use crate::settings::history::{History, Revision};
use crate::settings::{SiteSettings, scripts, secrets};
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

/// A check reads all passwd-files.
const NODE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) fn refusal(reasons: &[String]) -> AdminError {
    AdminError::new(ErrorKind::Config, format!("{}\nnothing has changed", reasons.join("\n")))
}

async fn with_history<T: Send + 'static>(
    context: &AdminContext,
    work: impl FnOnce(&History) -> anyhow::Result<T> + Send + 'static,
) -> Result<T, AdminError> {
    let history = context.running.settings.history.clone().ok_or_else(|| {
        AdminError::new(
            ErrorKind::Config,
            "this node keeps its whole configuration in its file. For one copy of the site's settings, each node needs \
             listen.peer and cluster.tls.ca_key, as for `roost invite`",
        )
    })?;
    let done =
        context.running.services.threads.run(Whose::Node, IoClass::Site, move || work(&history)).await?;
    done.map_err(|error| AdminError::try_again(format!("{error:#}")))
}

/// The site's settings. Until it has one copy of them, they are this node's, as version 0.
pub(crate) async fn present(context: &AdminContext) -> Result<Revision, AdminError> {
    let running = &context.running;
    if running.settings.history.is_some()
        && let Some(revision) = with_history(context, History::current).await?
    {
        return Ok(revision);
    }

    let file = running.settings.file.lock().clone();
    let file =
        file.ok_or_else(|| AdminError::new(ErrorKind::Config, "this node has no configuration file"))?;
    let (settings, _) =
        running.services.threads.run(Whose::Node, IoClass::Command, move || file.site_part()).await?;
    Ok(Revision { version: 0, unix_s: time::unix_s(), node: running.name.clone(), settings })
}

/// What the operator has to do before an export of this node's file can be applied.
pub(crate) fn withheld_secrets(context: &AdminContext) -> Vec<String> {
    let file = context.running.settings.file.lock().clone();
    let keys = file.map(|file| secrets::withhold(&mut file.table.clone())).unwrap_or_default();
    let advice = |key: &String| {
        format!(
            "{key} is a secret: on each node, put it into {} beside the configuration file",
            secrets::file_for(key)
        )
    };
    keys.iter().map(advice).collect()
}

/// All versions, the oldest first.
pub(crate) async fn revisions(context: &AdminContext) -> Result<Vec<Revision>, AdminError> {
    let read = |history: &History| {
        let Some(current) = history.current()? else { return Ok(Vec::new()) };
        (0..=current.version).filter_map(|version| history.get(version).transpose()).collect()
    };
    with_history(context, read).await
}

/// How a change is made.
#[derive(Clone, Copy, Default)]
pub(crate) struct Terms {
    /// The version against which the operator has seen the difference.
    pub(crate) based_on: Option<u64>,
    pub(crate) dry_run: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SettingsApplied {
    pub(crate) dry_run: bool,
    /// The site's version after the command.
    pub(crate) version: u64,
    pub(crate) changes: Vec<Change>,
    pub(crate) nodes: Vec<NodeOutcome>,
    /// The nodes that take the settings when they start.
    pub(crate) down: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct NodeOutcome {
    pub(crate) node: String,
    pub(crate) applied: Vec<String>,
    pub(crate) needs_restart: Vec<String>,
}

/// The settings of an earlier version, and the present version. Without `version`, the one before the present.
pub(crate) async fn earlier(
    context: &AdminContext,
    version: Option<u64>,
) -> Result<(SiteSettings, u64), AdminError> {
    let find = move |history: &History| {
        let Some(current) = history.current()? else { return Ok(None) };
        Ok(history.get(version.unwrap_or(current.version - 1))?.map(|earlier| (current.version, earlier)))
    };
    let (current, earlier) = with_history(context, find).await?.ok_or_else(|| {
        AdminError::new(ErrorKind::NotFound, "there is no such version: see `roost config history`")
    })?;
    Ok((earlier.settings, current))
}

pub(crate) async fn apply(
    context: &AdminContext,
    mut settings: SiteSettings,
    terms: Terms,
) -> Result<SettingsApplied, AdminError> {
    let present = present(context).await?;
    if terms.based_on.is_some_and(|version| version != present.version) {
        return Err(changed_meanwhile());
    }
    // This also fails for a node that cannot have the site's settings.
    with_history(context, |_| Ok(())).await?;
    add_known_scripts(&mut settings, &present.settings)?;
    settings.validate().map_err(|errors| refusal(&errors))?;

    let (running, down) = with_majority(&context.running.locking, full_nodes(context)).await?;
    let nodes = check_on_all(context, &running, &settings).await?;
    let changes = difference::between(&present.settings, &settings);

    let mut version = present.version;
    if !terms.dry_run && (version == 0 || !changes.is_empty()) {
        version = publish(context, present, settings).await?;
        let keys: Vec<&str> = changes.iter().map(|change| change.name.as_str()).collect();
        tracing::info!(target: replication::AUDIT, version, ?keys, "the site's settings have changed");
        take_on_all(context, &running, version).await?;
    }
    Ok(SettingsApplied { dry_run: terms.dry_run, version, changes, nodes, down })
}

fn changed_meanwhile() -> AdminError {
    AdminError::try_again(
        "somebody else has changed the site's settings meanwhile: see `roost config history`",
    )
}

/// A script that is not on the operator's machine keeps the text that the site has.
pub(super) fn add_known_scripts(
    settings: &mut SiteSettings,
    present: &SiteSettings,
) -> Result<(), AdminError> {
    let table = settings.table().map_err(|error| refusal(&[error]))?;
    let mut errors = Vec::new();
    for scripts::NamedScript { key, name } in scripts::named_in(&table) {
        match settings.scripts.get(&name).or(present.scripts.get(&name)).cloned() {
            Some(script) => drop(settings.scripts.insert(name, script)),
            // An earlier version of a whole file names its Lua scripts without their text.
            None if !key.starts_with("sieve.") => {}
            None => errors.push(format!("{key}: there is no script {name} on this machine")),
        }
    }
    if errors.is_empty() { Ok(()) } else { Err(refusal(&errors)) }
}

/// The nodes that run, and the names of those that are down. A node that may still serve counts as neither, so this
/// waits for its lease to end.
async fn full_nodes(context: &AdminContext) -> Result<(Vec<NodeReport>, Vec<String>), AdminError> {
    let locking = &context.running.locking;
    // A node that has only just joined must be among them.
    locking.voter().read_barrier().await.map_err(AdminError::try_again)?;

    let until = time::now() + 2 * context.running.config.cluster.lease;
    loop {
        let nodes = CheckSite.run(context).await?.nodes.into_iter().filter(|node| !node.is_arbiter());
        let (running, down): (Vec<_>, Vec<_>) = nodes.partition(|node| node.down_since.is_none());

        // The check leaves out a node whose address has not arrived yet.
        let is_silent = |known: &locking::NodeStatus| {
            known.session.is_some() && !known.is_arbiter && running.iter().all(|node| node.id != known.id.0)
        };
        let Some(silent) = locking.nodes().into_iter().find(is_silent) else {
            return Ok((running, down.into_iter().map(|node| node.name).collect()));
        };
        if time::now() > until {
            return Err(AdminError::try_again(format!(
                "node {}{} runs, but does not answer; nothing has changed",
                context.running.config.cluster.site, silent.id.0
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Runs an operation on this node or on another.
async fn on_node<O>(context: &AdminContext, node: &NodeReport, operation: &O) -> Result<O::Reply, AdminError>
where
    O: SiteOperation<Reply: DeserializeOwned>,
{
    let run = async {
        if node.id == context.running.config.node.id {
            operation.run(context).await
        } else {
            context.at_node(node.id, operation).await
        }
    };
    let late = |_| AdminError::try_again(format!("node {} does not answer", node.name));
    tokio::time::timeout(NODE_TIMEOUT, run).await.map_err(late)?
}

async fn check_on_all(
    context: &AdminContext,
    nodes: &[NodeReport],
    settings: &SiteSettings,
) -> Result<Vec<NodeOutcome>, AdminError> {
    if let Some(node) = nodes.iter().find(|node| node.started_us == 0 || !node.follows_roster) {
        let why =
            format!("node {} cannot take them: it needs this release, and cluster.tls.ca_key", node.name);
        return Err(refusal(&[why]));
    }

    let operation = CheckSettings { check: serde_json::to_string(settings).map_err(AdminError::internal)? };
    let checks = join_all(nodes.iter().map(|node| on_node(context, node, &operation))).await;
    let checks = checks.into_iter().collect::<Result<Vec<NodeCheck>, _>>()?;

    let mut errors = Vec::new();
    for (place, (node, check)) in nodes.iter().zip(&checks).enumerate() {
        errors.extend(check.errors.iter().map(|error| format!("node {}: {error}", node.name)));
        let differs = |(other, theirs): (&NodeReport, &NodeCheck)| {
            let keys = crate::context::settings::differing(&check.secrets, &theirs.secrets)?;
            Some(format!("nodes {} and {} differ in {keys}", other.name, node.name))
        };
        errors.extend(nodes.iter().zip(&checks).take(place).find_map(differs));
    }
    if !errors.is_empty() {
        return Err(refusal(&errors));
    }

    for warning in warnings(context, &checks) {
        context.warn(format!("warning: {warning}")).await?;
    }
    let outcome = |(node, check): (&NodeReport, NodeCheck)| NodeOutcome {
        node: node.name.clone(),
        applied: check.applied,
        needs_restart: check.needs_restart,
    };
    Ok(nodes.iter().zip(checks).map(outcome).collect())
}

fn warnings(context: &AdminContext, checks: &[NodeCheck]) -> BTreeSet<String> {
    let mut warnings: BTreeSet<String> = checks.iter().flat_map(|check| check.warnings.clone()).collect();
    let changes =
        |key: &str| checks.iter().any(|check| check.needs_restart.iter().any(|changed| changed == key));

    if changes("cluster.lease") && context.running.locking.nodes().iter().any(|node| node.is_arbiter) {
        warnings.insert("write cluster.lease into the arbiter's file too, and restart it".to_owned());
    }
    if checks.len() > 1 && changes("mail.encryption.public_key") && changes("mail.encryption.private_keys") {
        let advice = "until all nodes have restarted, some cannot read the new mail of the others. To avoid that, \
            apply the private key first";
        warnings.insert(advice.to_owned());
    }
    warnings
}

/// Returns the new version.
async fn publish(
    context: &AdminContext,
    present: Revision,
    settings: SiteSettings,
) -> Result<u64, AdminError> {
    let version = present.version + 1;
    let revision = Revision { version, unix_s: time::unix_s(), node: context.running.name.clone(), settings };
    let publish = move |history: &History| {
        if present.version == 0 {
            history.publish(&present)?;
        }
        history.publish(&revision)
    };
    if with_history(context, publish).await? { Ok(version) } else { Err(changed_meanwhile()) }
}

async fn take_on_all(context: &AdminContext, nodes: &[NodeReport], version: u64) -> Result<(), AdminError> {
    let outcomes = join_all(nodes.iter().map(|node| on_node(context, node, &TakeSettings))).await;
    let failures: Vec<String> =
        outcomes.into_iter().filter_map(Result::err).map(|error| error.message).collect();
    if failures.is_empty() {
        return Ok(());
    }
    Err(AdminError::try_again(format!(
        "{}\nversion {version} is stored, and the nodes go on trying to take it: see `roost check`",
        failures.join("\n")
    )))
}

/// One node's check of other settings.
#[derive(Serialize)]
pub(crate) struct CheckSettings {
    /// [`SiteSettings`] as JSON.
    pub(crate) check: String,
}

#[async_trait]
impl SiteOperation for CheckSettings {
    type Reply = NodeCheck;
    const COMMAND: &str = "config apply";

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let settings = decode(&self.check)?;
        let node = Arc::clone(&context.running);
        Ok(context
            .running
            .services
            .threads
            .run(Whose::Node, IoClass::Command, move || NodeCheck::of_settings(&node, settings))
            .await?)
    }
}

pub(crate) fn decode(json: &str) -> Result<SiteSettings, AdminError> {
    serde_json::from_str(json).map_err(|_| AdminError::usage("cannot read the settings"))
}

/// Spares a node the wait for its next look at the site's settings.
#[derive(Serialize)]
pub(crate) struct TakeSettings;

#[derive(Serialize, Deserialize)]
pub(crate) struct SettingsTaken {
    version: u64,
}

#[async_trait]
impl SiteOperation for TakeSettings {
    type Reply = SettingsTaken;
    const COMMAND: &str = "config apply --take";

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        follow_settings::take_newest(&context.running).await?;
        Ok(SettingsTaken { version: context.running.settings.status().version })
    }
}

//! Takes the site's newest settings: before the node starts, and whenever they change.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use async_trait::async_trait;
use jobs::{Job, Next, Trigger};
use nfs_compat::{DiskFs, Fs};
use parking_lot::Mutex;

use super::reload::{self, Reloaded};
use crate::admin::{AdminError, ErrorKind};
use crate::context::NodeContext;
use crate::frontend::key_files::{Copies, KeyFiles};
use crate::roster::store::RosterStore;
use crate::server::privileges::{self, RunAs};
use crate::server::{Misconfigured, sockets};
use crate::settings::history::{self, History};
use crate::settings::node_file::NodeFile;
use crate::settings::running::{RunningSettings, SettingsStatus};
use crate::settings::taken::{self, TakenSettings};
use crate::volume::io_pool::{IoClass, Whose};

const REFRESH_EVERY: Duration = Duration::from_secs(2);

/// Call this before root is dropped, because only root may read the CA's key. Blocking.
pub(crate) fn take_before_start(file: &NodeFile, run_as: Option<RunAs>) -> Result<()> {
    let own = &file.own;
    let key = own.cluster.tls.ca_key.as_ref().filter(|_| own.can_invite());
    // The start reports a key that cannot be read.
    let Some(Ok(key)) = key.map(|path| KeyFiles::default().read(&DiskFs::new(), path)) else { return Ok(()) };
    let history = History::new(Arc::new(DiskFs::new()), &own.mail.root, &String::from_utf8_lossy(&key));

    let Some(revision) = privileges::as_node(run_as, || history.current())?? else {
        if TakenSettings::read(&own.node.state_dir)?.is_some() {
            bail!(
                "{} is missing, and this node has had the site's settings from there. Mount the mail volume. To go \
                 on with this node's file alone, remove {}",
                history::directory(&own.mail.root).display(),
                taken::directory(&own.node.state_dir).display()
            );
        }
        return Ok(());
    };

    sockets::create_directory(&own.node.state_dir, run_as)?;
    run_as.map(|run_as| run_as.chown_if_new(&own.node.state_dir)).transpose()?;
    privileges::as_node(run_as, || TakenSettings::take(file, revision))?.map(drop)
}

/// Reads a node's file for a command that runs without the node, whose state directory may be new. Blocking.
pub(crate) fn read_file(path: &std::path::Path) -> Result<NodeFile, Vec<String>> {
    let file = NodeFile::read(path)?;
    // The command reports a user that does not exist.
    if file.taken()?.is_none()
        && let Ok(run_as) = privileges::run_as(file.own.node.run_as.as_deref())
    {
        take_before_start(&file, run_as).map_err(|error| vec![format!("{error:#}")])?;
    }
    Ok(file)
}

pub(crate) fn at_start(
    file: Option<NodeFile>,
    roster: &RosterStore,
    fs: &Arc<dyn Fs>,
) -> Result<RunningSettings, Misconfigured> {
    let mut status = SettingsStatus::default();
    if let Some(file) = &file
        && let Some(taken) = file.taken().map_err(Misconfigured::of_all)?
    {
        tracing::info!(version = taken.version, "this node has the site's settings");
        status.version = taken.version;
        status.conflicts = taken.conflicts(file);
    }

    let history = roster.ca.as_ref().map(|ca| History::new(Arc::clone(fs), &roster.file.mail.root, &ca.key));
    Ok(RunningSettings { history, file: file.map(Arc::new).into(), status: status.into() })
}

pub(crate) struct FollowSettings(pub(crate) Arc<NodeContext>);

#[async_trait]
impl Job for FollowSettings {
    fn name(&self) -> String {
        "take the site's settings".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(REFRESH_EVERY).first_after(REFRESH_EVERY)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        // A failure has its own finding, which names the way back.
        let _ = take_newest(&self.0).await;
        Ok(Next::OnTrigger)
    }
}

/// Applies the newest version, unless the node has it.
pub(crate) async fn take_newest(node: &Arc<NodeContext>) -> Result<(), AdminError> {
    let running = Arc::clone(node);
    let taken =
        node.services.threads.run(Whose::Node, IoClass::Site, move || take_and_reload(&running)).await?;
    taken.map_err(|why| AdminError::new(ErrorKind::Config, why))
}

fn take_and_reload(node: &NodeContext) -> Result<(), String> {
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let Some(history) = &node.settings.history else { return Ok(()) };

    let newer = match history.newer_than(Some(node.settings.status().version)) {
        // The volume's monitor reports a volume that fails.
        Err(error) if error.is::<nfs_compat::Error>() => return Err(format!("{error:#}")),
        newer => newer.map_err(|error| vec![format!("{error:#}")]),
    };

    let _guard = ONE_AT_A_TIME.lock();
    let outcome = newer.and_then(|newer| {
        let Some(revision) = newer.filter(|newer| newer.version > node.settings.status().version) else {
            return Ok(());
        };
        let file = NodeFile::read(&node.config_file)?;
        let taken = TakenSettings::take(&file, revision).map_err(|error| vec![format!("{error:#}")])?;

        let Reloaded { applied, needs_restart, .. } = reload::apply(node, &Copies::default())?;
        tracing::info!(
            version = taken.version,
            ?applied,
            ?needs_restart,
            "this node has taken the site's settings"
        );
        Ok(())
    });

    let failure = outcome.err().map(|errors| errors.join("; "));
    let before = std::mem::replace(&mut node.settings.status.lock().failure, failure.clone());
    if let Some(why) = failure.as_ref().filter(|_| failure != before) {
        tracing::error!("cannot take the site's settings; trying again: {why}");
    }
    failure.map_or(Ok(()), Err)
}

//! Prepares the process of a node, an edge or an arbiter: binds the sockets, drops root and enters the sandbox.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use config::Config;
use nfs_compat::DiskFs;
use nfs_compat::lock::{DirectoryLock, LockMode};
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::accounts::homes::owners;
use crate::budgets::descriptors::{self, FileLimit};
use crate::edge;
use crate::frontend::key_files::KeyFiles;
use crate::server::Misconfigured;
use crate::server::admin::CommandRunner;
use crate::server::privileges::{self, RunAs};
use crate::server::sockets::{self, Sockets};
use crate::telemetry::activity;
use crate::volume::{claim, startup_check};

/// Runs a node until it is signalled to stop. `watcher` runs on a thread of its own, inside the sandbox.
pub fn run(
    config: Config,
    config_file: PathBuf,
    watcher: Option<fn()>,
    runner: &'static dyn CommandRunner,
) -> Result<()> {
    #[cfg(feature = "seeded-bugs")]
    crate::seeded_bugs::plant()?;
    // Without a handler, SIGHUP would kill a node that is still starting. The handler outlives this runtime.
    drop(hangup_signal(&Builder::new_current_thread().enable_all().build()?)?);
    descriptors::raise_limit();
    let run_as = privileges::run_as(config.node.run_as.as_deref()).map_err(Misconfigured::of)?;

    if config.is_edge() {
        let sockets = Sockets::bind(&config, run_as)?;
        let runtime = confined_runtime(&config, &config_file, &sockets.keys, run_as, watcher)?;
        return runtime.block_on(edge::serve(config, config_file, sockets, hangup_signal(&runtime)?));
    }

    if !config.is_full_node() {
        sockets::create_directory(&config.node.state_dir, run_as)?;
        let sockets = Sockets::bind(&config, run_as)?;
        let runtime = confined_runtime(&config, &config_file, &sockets.keys, run_as, watcher)?;
        let _lock = lock_state(&config)?;
        return runtime.block_on(crate::arbiter::serve(config, sockets, hangup_signal(&runtime)?));
    }

    let silent = startup_check::log_if_unresponsive(&config.mail.root)?;
    sockets::prepare_directories(&config, run_as)?;
    crate::server::backup_options::prepare_directory(&config, run_as);
    let sockets = Sockets::bind(&config, run_as)?;
    let pam_services = config.auth.pam_services();
    if !pam_services.is_empty() {
        pam::start(&pam_services).context("cannot start the PAM helper")?;
    }

    let runtime = confined_runtime(&config, &config_file, &sockets.keys, run_as, watcher)?;
    let hangup = hangup_signal(&runtime)?;

    let _lock = lock_state(&config)?;
    startup_check::examine_at_start(&config, silent)?;
    let mode = if config.is_cluster() { LockMode::Shared } else { LockMode::Exclusive };
    let _tree_lock = claim::lock(&config.mail.root, mode)?;
    crate::telemetry::audit::start(
        config.log.audit.clone().unwrap_or_else(|| config.node.state_dir.join("audit.jsonl")),
    )
    .map_err(Misconfigured::of)?;
    activity::start(&config.node.state_dir, config.node.id, config.log.activity.0)?;

    let outcome = runtime.block_on(crate::server::serve(config, config_file, sockets, hangup, runner));
    activity::flush();
    // Reads from a hung file server must not block the exit. Everything committed is already on disk.
    runtime.shutdown_timeout(Duration::from_secs(5));
    outcome
}

fn lock_state(config: &Config) -> Result<DirectoryLock> {
    DirectoryLock::acquire(&config.node.state_dir).context(
        "node.state_dir belongs to another process: stop that, or give this node a directory of its own",
    )
}

fn hangup_signal(runtime: &Runtime) -> std::io::Result<Signal> {
    runtime.block_on(async { signal(SignalKind::hangup()) })
}

fn confined_runtime(
    config: &Config,
    config_file: &Path,
    keys: &KeyFiles,
    run_as: Option<RunAs>,
    watcher: Option<fn()>,
) -> Result<Runtime> {
    // A program that the node started itself would inherit its restrictions.
    let needs_helper = config.node.sandbox != Some(false) || owners::first_valid_uid(config).is_some();
    privileges::become_node(config, run_as, || {
        if needs_helper {
            crate::integrations::programs::helper::start(config)
                .context("cannot start the program helper")?;
        }
        Ok(())
    })?;

    let read = |path: &Path| auth::passdb::decode_text(&keys.read(&DiskFs::new(), path).unwrap_or_default());
    crate::sandbox::confine(config, config_file, &read)
        .context("cannot enter the sandbox")
        .map_err(Misconfigured::of)?;

    keys.log_unreadable(&DiskFs::new());
    if let Some((what, change)) = FileLimit::current().shortage(config.limits.connections) {
        tracing::warn!("{what}: {change}");
    }

    if let Some(watcher) = watcher {
        std::thread::Builder::new().name("watcher".into()).spawn(watcher)?;
    }
    Ok(Builder::new_multi_thread().enable_all().build()?)
}

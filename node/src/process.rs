//! Prepares the process of a node, an edge or an arbiter: binds the sockets, drops root and enters the sandbox.

use std::path::Path;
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
use crate::server::admin::CommandRunner;
use crate::server::privileges::{self, RunAs};
use crate::server::reconfigure::{follow_settings, reload_socket};
use crate::server::rehearsal::{self, Scratch};
use crate::server::sockets::{self, Sockets};
use crate::server::{Misconfigured, Stop, options, peer_addresses};
use crate::settings::node_file::NodeFile;
use crate::telemetry::{activity, dovecot_syslog, logging};
use crate::volume::{claim, startup_check};

/// Whom a full node serves.
#[derive(Clone, PartialEq, Eq)]
pub enum Audience {
    Everybody,
    /// Only commands. This is for the restore of a lost site.
    Operator,
    /// Only `roost rehearse`, which has put the stores on overlays.
    Rehearsal(Scratch),
}

/// Runs a node until it is told to stop. `watcher` runs on a thread of its own, inside the sandbox.
pub fn run(
    file: NodeFile,
    audience: Audience,
    watcher: Option<fn()>,
    runner: &'static dyn CommandRunner,
) -> Result<Stop> {
    #[cfg(feature = "seeded-bugs")]
    crate::seeded_bugs::plant()?;
    survive_signals()?;
    descriptors::raise_limit();
    let run_as = privileges::run_as(file.own.node.run_as.as_deref()).map_err(Misconfigured::of)?;
    if !file.own.is_full_node() {
        return run_without_mail(&file, run_as, watcher).map(|()| Stop::Terminated);
    }

    let silent = startup_check::log_if_unresponsive(&file.own.mail.root)?;
    let config = match &audience {
        Audience::Rehearsal(scratch) => {
            rehearsal::begin();
            let config = scratch.isolate(file.load().map_err(Misconfigured::of_all)?);
            sockets::prepare_directories(&config, run_as).map(|()| config)?
        }
        Audience::Everybody | Audience::Operator => prepare_site(&file, &audience, run_as)?,
    };

    let config_file = file.path.clone();
    let keys = file.copy_keys(&config).into();
    let file = (!matches!(audience, Audience::Rehearsal(_))).then_some(file);
    let sockets = Sockets { keys, file, ..Sockets::bind(&config, run_as)? };

    privileges::start_passwd_reader(&config).map_err(Misconfigured::of)?;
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
    dovecot_syslog::start(&config.log);

    let outcome = runtime.block_on(crate::server::serve(config, config_file, sockets, hangup, runner));
    activity::flush();
    // Reads from a hung file server must not block the exit. Everything committed is already on disk.
    runtime.shutdown_timeout(Duration::from_secs(5));
    outcome
}

/// Creates the node's directories, and returns its configuration with the site's newest settings.
fn prepare_site(file: &NodeFile, audience: &Audience, run_as: Option<RunAs>) -> Result<Config> {
    sockets::prepare_directories(&file.own, run_as)?;
    privileges::as_node(run_as, || startup_check::require_mounted(&file.own))??;
    follow_settings::take_before_start(file, run_as).map_err(Misconfigured::of)?;

    let mut config = file.load().map_err(Misconfigured::of_all)?;
    logging::set_level(config.log.level);
    if *audience == Audience::Operator {
        config.listen = config::Listen { peer: config.listen.peer, ..config::Listen::default() };
    }

    // Root creates no directory that only the site's settings name.
    if config.backup.to == file.own.backup.to {
        options::backup::prepare_directory(&config, run_as);
    } else {
        privileges::as_node(run_as, || options::backup::prepare_directory(&config, None))?;
    }
    Ok(config)
}

/// Runs an edge or an arbiter.
fn run_without_mail(file: &NodeFile, run_as: Option<RunAs>, watcher: Option<fn()>) -> Result<()> {
    let config = file.load().map_err(Misconfigured::of_all)?;

    if !config.is_edge() {
        sockets::create_directory(&config.node.state_dir, run_as)?;
    }
    let sockets = Sockets { keys: KeyFiles::copy(&config), ..Sockets::bind(&config, run_as)? };
    let reloads = reload_socket::bind(&file.path);

    let runtime = confined_runtime(&config, &file.path, &sockets.keys, run_as, watcher)?;
    let hangup = hangup_signal(&runtime)?;
    let reloads = runtime.block_on(async { reload_socket::serve(reloads) })?;
    if config.is_edge() {
        dovecot_syslog::start(&config.log);
        return runtime.block_on(edge::serve(config, file.path.clone(), sockets, hangup, reloads));
    }

    let _lock = lock_state(&config)?;
    runtime.block_on(crate::arbiter::serve(config, file.path.clone(), sockets, hangup, reloads))
}

fn lock_state(config: &Config) -> Result<DirectoryLock> {
    DirectoryLock::acquire(&config.node.state_dir).context(
        "node.state_dir belongs to another process: stop that, or give this node a directory of its own",
    )
}

/// SIGHUP would kill a node that is still starting, and logrotate sends Dovecot SIGUSR1. No log has to be opened again.
fn survive_signals() -> std::io::Result<()> {
    // The handlers outlive this runtime.
    let runtime = Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        [SignalKind::hangup(), SignalKind::user_defined1()]
            .into_iter()
            .try_for_each(|kind| signal(kind).map(drop))
    })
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
    let read = |path: &Path| auth::passdb::decode_text(&keys.read(&DiskFs::new(), path).unwrap_or_default());

    // A program that the node started itself would inherit its restrictions.
    let needs_helper = config.node.sandbox != Some(false) || owners::first_valid_uid(config).is_some();
    privileges::become_node(config, run_as, || {
        if needs_helper {
            crate::integrations::programs::helper::start(config)
                .context("cannot start the program helper")?;
        }
        if needs_helper && uses_kerberos(config, &read) {
            pam::kerberos::start_supervisor().context("cannot start the Kerberos helper")?;
        }
        Ok(())
    })?;

    crate::sandbox::confine(config, config_file, &read)
        .context("cannot enter the sandbox")
        .map_err(Misconfigured::of)?;

    peer_addresses::resume(&config.node.state_dir);
    keys.log_unreadable(&DiskFs::new());
    if let Some((what, change)) = FileLimit::current().shortage(config.limits.connections) {
        tracing::warn!("{what}: {change}");
    }

    if let Some(watcher) = watcher {
        std::thread::Builder::new().name("watcher".into()).spawn(watcher)?;
    }
    Ok(Builder::new_multi_thread().enable_all().build()?)
}

fn uses_kerberos(config: &Config, read: &dyn Fn(&Path) -> String) -> bool {
    let binds = |entry: &config::PassdbEntry| {
        let text = entry.dovecot_file.as_deref().map(read).unwrap_or_default().to_ascii_lowercase();
        // An included file can have the setting too.
        let has_setting =
            |line: &str| ["sasl_bind", "!include"].iter().any(|word| line.trim_start().starts_with(word));
        entry.driver == config::Driver::Ldap
            && (entry.settings.contains_key("sasl_bind") || text.lines().any(has_setting))
    };

    let auth = &config.auth;
    auth.gssapi.keytab.is_some() || auth.passdb.iter().chain(auth.userdb.iter()).any(binds)
}

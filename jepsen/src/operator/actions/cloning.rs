//! The operator clones a site's running machines, and destroys mail on the clones. The live sites must not notice.
//!
//! A clone has its own addresses, and its own files at the live site's paths. It can reach the peer site, the backups and the
//! bucket. It may also have the live site's further volumes, as when they are network mounts.

use std::fmt::Write as _;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::Signal;
use testkit::roost::has_logged_ready;
use testkit::site::{Machine, Paths};
use testkit::wait;

use super::Step;
use super::recovery::replace_with_copy;
use crate::operator::run::Run;
use crate::operator::site::{LISTENERS, PATIENCE, Site, create_empty};

const BACK_UP: &str = "backup create -A";

pub(super) fn try_out_on_clone(run: &mut Run) -> Result<Step> {
    let id = run.pick_active_site();
    run.audit()?;
    run.sites[id].back_up()?;

    let site = &run.sites[id];
    let mut volumes = site.volumes();
    if run.rng.once_in(3) {
        site.note("the clones mount the live site's further volumes");
        volumes.retain(|volume| site.further_volumes().all(|further| further != *volume));
    }
    let directory = site.dir.join("clone");
    let mut clones = clone_machines(site, &directory, &volumes)?;

    let mut has_backed_up = false;
    if start(site, &mut clones)? {
        let users: Vec<_> = run.clients.users_at(id).iter().map(|person| person.address()).collect();
        let victim = run.rng.pick(&users).map(|user| format!("account delete {user} --yes --now"));
        for line in ["expunge -A mailbox INBOX all"].into_iter().chain(victim.as_deref()).chain(["purge -A"])
        {
            attempt(site, &clones[0], line)?;
        }
        has_backed_up = attempt(site, &clones[0], BACK_UP)?;
    }

    site.note("discard the clones");
    drop(clones);
    fs::remove_dir_all(directory)?;
    run.audit()?;

    ensure!(!has_backed_up, "copy: a clone of {} has written to its backups", run.sites[id].name());
    run.sites[id].back_up().context("copy: the live site cannot back up")?;
    run.sites[id].roost("backup check")?;
    Ok(Step::Taken)
}

/// Takes a snapshot of the volumes in `directory`. The clones are down.
fn clone_machines(site: &Site, directory: &Path, volumes: &[PathBuf]) -> Result<Vec<Machine>> {
    site.note("clone the running machines");
    create_empty(directory)?;
    let mut mounts = String::new();
    site.signal(Signal::SIGSTOP)?;
    for volume in volumes {
        let copy = directory.join(volume.strip_prefix(&site.dir)?);
        replace_with_copy(&copy, volume)?;
        write!(mounts, "mount --bind {} {} && ", copy.display(), volume.display())?;
    }
    site.signal(Signal::SIGCONT)?;

    let nodes = site.nodes();
    let wrapper = directory.join("roost");
    let binary = nodes[0].binary.display();
    fs::write(
        &wrapper,
        format!("#!/bin/sh\nexec unshare -m sh -c '{mounts}exec \"$@\"' sh {binary} \"$@\"\n"),
    )?;
    fs::set_permissions(&wrapper, Permissions::from_mode(0o755))?;

    let clones: Vec<_> = nodes.iter().map(|node| clone_machine(node, &wrapper)).collect();
    for (node, clone) in nodes.iter().zip(&clones) {
        let mut config = fs::read_to_string(node.config_file())?;
        for (live, own) in nodes.iter().flat_map(addresses).zip(clones.iter().flat_map(addresses)) {
            config = config.replace(&live, &own);
        }
        fs::write(clone.config_file(), config)?;
    }
    Ok(clones)
}

fn clone_machine(node: &Machine, wrapper: &Path) -> Machine {
    let name = format!("{}-clone", node.name());
    let mut clone = Machine::new(wrapper, &node.directory, &LISTENERS);
    clone.site = node.site;
    clone.id = node.id;
    clone.paths = Paths {
        config: format!("{name}.toml").into(),
        log: format!("{name}.log").into(),
        admin_socket: format!("{name}.sock").into(),
        ..node.paths.clone()
    };
    clone
}

/// As they stand in a configuration.
fn addresses(machine: &Machine) -> Vec<String> {
    let listeners =
        [machine.imap, machine.jmap, machine.lmtp, machine.peer].map(|address| format!("\"{address}\""));
    listeners.into_iter().chain([format!("{:?}", machine.paths.admin_socket)]).collect()
}

/// Returns false if the clones refuse to run, which is harmless too. A cluster's state is never cloned.
fn start(site: &Site, clones: &mut [Machine]) -> Result<bool> {
    if clones.len() > 1 {
        create_empty(&site.dir.join("clone/state"))?;
        if !attempt(site, &clones[0], "cluster rebuild")? {
            return Ok(false);
        }
    }

    clones.iter_mut().try_for_each(Machine::launch)?;
    let outcome = wait::until(PATIENCE, || {
        if clones.iter_mut().any(|clone| clone.check_process().is_err()) {
            return Some(false);
        }
        clones.iter().filter_map(Machine::process).all(has_logged_ready).then_some(true)
    });
    let is_running = outcome.context("the clones neither start nor exit")?;
    site.note(if is_running { "the clones run" } else { "a clone has exited" });
    Ok(is_running)
}

/// Returns whether the command has succeeded.
fn attempt(site: &Site, clone: &Machine, line: &str) -> Result<bool> {
    let status = clone.run(line, "")?.status;
    site.note(&format!("on a clone: roost {line}, {status}"));
    Ok(status.success())
}

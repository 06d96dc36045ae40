//! Copies of whole volumes, resets and repairs (`docs/recover/`).
//!
//! Mail that has not replicated is lost with its volume. So data is destroyed only after an audit, while the clients leave it alone.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use super::{Step, outages, shell, users};
use crate::operator::clients::Task;
use crate::operator::run::{Run, Target};
use crate::operator::site::{SITE_NAMES, Site, SiteId, other};

pub(in crate::operator) struct Backup {
    site: SiteId,
    /// The oldest encryption key that it needs.
    first_key: u32,
}

pub(super) fn back_up(run: &mut Run) -> Result<Step> {
    if run.backup.is_some() {
        return Ok(Step::NotApplicable);
    }
    run.wait_for_pending_site()?;

    let id = run.pick_running_site();
    let site = &mut run.sites[id];
    site.stop()?;
    site.note("back up the volumes");
    for volume in volumes_and_bucket(site) {
        replace_with_copy(&volume.backup, &volume.live)?;
    }
    site.start()?;

    run.backup = Some(Backup { site: id, first_key: site.keys.start });
    Ok(Step::Taken)
}

pub(super) fn restore_site(run: &mut Run) -> Result<Step> {
    let Some(backup) = run.backup.take() else { return Ok(Step::NotApplicable) };
    run.audit_and_pause()?;

    run.model().lose_deleted_accounts();
    run.sites[backup.site].stop()?;
    run.work_away_from(backup.site)?;

    let site = &mut run.sites[backup.site];
    site.note("restore the volumes");
    site.may_need_claim = true;
    for volume in volumes_and_bucket(site) {
        replace_with_copy(&volume.live, &volume.backup)?;
    }
    site.keys.start = backup.first_key;

    if site.nodes().len() > 1 {
        site.rebuild_state()?;
    }
    site.start()?;
    refill(run, backup.site)
}

pub(super) fn reset_site(run: &mut Run) -> Result<Step> {
    run.audit_and_pause()?;

    let id = run.pick_running_site();
    empty_site(run, id)?;
    refill(run, id)
}

/// A site loses its volumes and keeps its bucket. Before it is back, a user is deleted and the name is given out again.
pub(super) fn delete_while_lost(run: &mut Run) -> Result<Step> {
    run.audit_and_pause()?;
    let id = run.pick_running_site();
    outages::stop(run, id)?;
    run.sites[id].note("empty the volumes");
    run.sites[id].empty_volumes()?;
    run.clients.resume();

    users::delete(run)?;
    users::recreate(run)?;
    run.model().lose_deleted_accounts();
    outages::end_outage(run)?;
    refill(run, id)
}

pub(super) fn empty_site(run: &mut Run, id: SiteId) -> Result<()> {
    run.model().lose_deleted_accounts();
    let site = &mut run.sites[id];
    site.stop()?;
    site.note("empty the volumes");
    site.empty_volumes()?;
    site.start()?;

    // Unlike a restored site, an empty one defers its clients by itself.
    run.clients.resume();
    Ok(())
}

fn refill(run: &mut Run, site: SiteId) -> Result<Step> {
    if run.rng.once_in(2) {
        run.sites[other(site)].roost(&format!("dsync sync -A --with {}", SITE_NAMES[site]))?;
    }
    run.audit()?;
    Ok(Step::Taken)
}

/// Removes a home and its store by mistake, and refills them from the peer.
pub(super) fn repair_home(run: &mut Run) -> Result<Step> {
    let Some(Target { person, site }) = run.pick_target(|_| true) else { return Ok(Step::NotApplicable) };
    if shell::has_link(&run.sites[site], &person)? {
        return Ok(Step::NotApplicable);
    }
    run.audit_and_spare(person.id)?;

    let home = super::relocation::home_of(&run.sites[site], &person)?.directory();
    run.sites[site].remove_places(&person.address(), &["home", "store"])?;
    run.clients.resume();
    run.visit(person.id, &[Task::Deliver])?;

    let repair = format!("verify {} --repair", person.address());
    shell::remove_copy_if_named(&run.sites[site], &home, &repair)?;
    run.sites[site].roost(&repair)?;

    run.audit()?;
    Ok(Step::Taken)
}

struct Volume {
    live: PathBuf,
    backup: PathBuf,
}

fn volumes_and_bucket(site: &Site) -> Vec<Volume> {
    let mut volumes: Vec<Volume> = site
        .volumes()
        .into_iter()
        .map(|live| Volume { backup: live.with_extension("backup"), live })
        .collect();
    if let Some(bucket) = &site.bucket {
        volumes
            .push(Volume { live: bucket.path("data/mail").into(), backup: site.dir.join("bucket.backup") });
    }
    volumes
}

pub(super) fn replace_with_copy(target: &Path, source: &Path) -> Result<()> {
    if target.exists() {
        fs::remove_dir_all(target)?;
    }

    let status = Command::new("cp").arg("-a").arg(source).arg(target).status()?;
    ensure!(status.success(), "cannot copy {}", source.display());
    Ok(())
}

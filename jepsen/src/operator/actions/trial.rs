//! The operator tries something out on a copy of a site that has a bucket (`docs/features/object-storage.md`).
//!
//! A copy on another machine has the same paths. So the live site rests meanwhile, and its volumes are moved out of the way.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use super::recovery::replace_with_copy;
use super::{Step, outages};
use crate::operator::clients::Task;
use crate::operator::run::Run;
use crate::operator::site::{SITES, Site};
use crate::operator::space::LATER_S;

pub(super) fn purge_on_copy(run: &mut Run) -> Result<Step> {
    let mut buckets = SITES.into_iter().filter_map(|id| Some((id, run.sites[id].bucket.as_ref()?)));
    let Some((id, bucket)) = buckets.next() else { return Ok(Step::NotApplicable) };
    let prefix = PathBuf::from(bucket.path(&format!("data/mail/test/{}", run.sites[id].name())));
    run.audit_and_pause()?;

    let site = &mut run.sites[id];
    site.stop()?;
    site.note("copy the volumes");
    for volume in site.volumes() {
        replace_with_copy(&volume.with_extension("trial"), &volume)?;
    }
    site.start()?;

    let active = run.pick_active_site();
    for person in run.clients.users_at(active) {
        run.clients.insist(active, &person, Task::Deliver)?;
    }
    run.audit_and_pause()?;
    outages::part(run)?;
    run.work_away_from(id)?;

    let site = &mut run.sites[id];
    site.stop()?;
    let is_claim_removed = run.rng.once_in(2);
    if is_claim_removed {
        site.note("remove the claim, as if the site ran a release that makes none");
        fs::remove_dir_all(prefix.join("claim"))?;
    }
    let before = objects(&prefix)?;
    run_copy(site)?;
    let after = objects(&prefix)?;
    let deleted: Vec<_> = before.difference(&after).collect();
    ensure!(deleted.is_empty(), "copy: a copy of {} has deleted {deleted:?}", site.name());

    site.may_need_claim = is_claim_removed;
    site.start()?;
    outages::end_outage(run)?;
    run.audit()?;
    Ok(Step::Taken)
}

/// The copy's clock is ahead, so that no object is too young to be deleted.
fn run_copy(site: &mut Site) -> Result<()> {
    site.note("put the copy in the site's place");
    for volume in site.volumes() {
        fs::rename(&volume, volume.with_extension("live"))?;
        fs::rename(volume.with_extension("trial"), &volume)?;
    }
    if site.nodes().len() > 1 {
        site.rebuild_state()?;
    }

    site.clock_ahead_s = LATER_S;
    site.start()?;
    site.try_roost("purge -A")?;
    site.stop()?;
    site.clock_ahead_s = 0;

    site.note("discard the copy");
    for volume in site.volumes() {
        fs::remove_dir_all(&volume)?;
        fs::rename(volume.with_extension("live"), &volume)?;
    }
    Ok(())
}

/// MinIO's files for the objects below a prefix, apart from the claim.
fn objects(directory: &Path) -> Result<BTreeSet<PathBuf>> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if !path.is_dir() {
            found.insert(path);
        } else if !path.ends_with("claim") {
            found.extend(objects(&path)?);
        }
    }
    Ok(found)
}

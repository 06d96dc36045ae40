//! Mounts that come late, or more than once (`docs/setup/volumes.md`).

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use nix::mount::{MntFlags, umount2};

use super::relocation::home_of;
use super::{Step, shell};
use crate::operator::clients::Task;
use crate::operator::run::Run;
use crate::operator::site::{MissingHome, SiteId, create_empty, other};
use crate::operator::volumes::{Mount, Volume, bind};

/// The nodes start before one of their volumes is mounted.
pub(super) fn mount_volume_late(run: &mut Run) -> Result<Step> {
    let id = run.pick_running_site();
    run.audit()?;

    let site = &mut run.sites[id];
    site.stop()?;
    site.mount_volumes()?;
    let mount = run.rng.index(site.mounts.len());
    use_without_mount(run, id, mount)?;

    run.audit()?;
    Ok(Step::Taken)
}

/// A home is a mount of its own, and comes late at a site that takes a missing home for a deleted user.
pub(super) fn mount_home_late(run: &mut Run) -> Result<Step> {
    let id = run.pick_running_site();
    let Some(person) = run.pick_settled_user(id) else { return Ok(Step::NotApplicable) };
    run.audit()?;
    if shell::has_link(&run.sites[id], &person)? {
        return Ok(Step::NotApplicable);
    }
    let home = home_of(&run.sites[id], &person)?.directory();

    set_missing_home(run, id, MissingHome::Delete)?;
    stop_and_mount(run, id, &home)?;
    run.sites[id].start()?;
    run.clients.insist(id, &person, Task::Read)?;

    let mount = stop_and_mount(run, id, &home)?;
    use_without_mount(run, id, mount)?;
    run.audit()?;

    set_missing_home(run, id, MissingHome::Default)?;
    let site = &mut run.sites[id];
    site.stop()?;
    site.note("the home is a plain directory again");
    site.start()?;
    site.try_roost(&format!("volume forget {}", home.display()))?;
    site.former_mounts.push(home);
    run.audit()?;
    Ok(Step::Taken)
}

/// The sites share the setting. The peer of `id` restarts with it, and `id` gets it at its next start.
fn set_missing_home(run: &mut Run, id: SiteId, setting: MissingHome) -> Result<()> {
    for site in &mut run.sites {
        site.missing_home = setting;
    }

    let peer = &mut run.sites[other(id)];
    peer.stop()?;
    peer.start()
}

/// Returns the index of the home's mount.
fn stop_and_mount(run: &mut Run, id: SiteId, home: &Path) -> Result<usize> {
    let site = &mut run.sites[id];
    site.stop()?;
    let mount = Mount::on_disk(home.to_owned(), site.dir.join("home.disk"))?;
    site.mount_volumes()?;
    site.note(&format!("mount {}", home.display()));
    mount.bring_back()?;
    site.mounts.push(mount);
    Ok(site.mounts.len() - 1)
}

/// Does nothing for a path on the root's volume.
pub(super) fn use_without_volume_of(run: &mut Run, id: SiteId, path: &Path) -> Result<()> {
    let mount = run.sites[id].mounts.iter().position(|mount| path.starts_with(&mount.point));
    mount.map_or(Ok(()), |mount| use_without_mount(run, id, mount))
}

/// Each user tries the site while a mount is away. The site starts if it is stopped.
fn use_without_mount(run: &mut Run, id: SiteId, mount: usize) -> Result<()> {
    let site = &mut run.sites[id];
    let point = site.mounts[mount].point.clone();
    site.note(&format!("{} is not mounted", point.display()));
    site.mounts[mount].take_away()?;
    site.start()?;

    for person in run.clients.users_at(id) {
        run.clients.visit(id, &person, Task::Deliver)?;
        run.clients.visit(id, &person, Task::Read)?;
    }

    let site = &run.sites[id];
    site.note(&format!("mount {}", point.display()));
    site.mounts[mount].bring_back()
}

/// A volume is mounted once more on top of itself, under the running nodes.
pub(super) fn mount_again(run: &mut Run) -> Result<Step> {
    let id = run.pick_running_site();
    let site = &mut run.sites[id];
    let point = Volume::FURTHER[run.rng.index(Volume::FURTHER.len())].path(&site.dir);

    site.note(&format!("mount {} once more", point.display()));
    let again = Mount::new(point)?;
    site.rush.begin();
    run.audit()?;

    run.sites[id].note("unmount it once");
    drop(again);
    Ok(Step::Taken)
}

/// A volume gets a second mount point. Its users change to that one, and back.
pub(super) fn change_mount_point(run: &mut Run) -> Result<Step> {
    let id = run.pick_running_site();
    run.audit()?;

    let volume = Volume::FURTHER[run.rng.index(Volume::FURTHER.len())];
    let site = &run.sites[id];
    let first = volume.path(&site.dir);
    let second = site.second_mount_point();
    site.note(&format!("mount {} at {} too", first.display(), second.display()));
    create_empty(&second)?;
    bind(&first, &second)?;

    for (mounted_twice, unused) in [(Some(volume), &first), (None, &second)] {
        run.sites[id].mounted_twice = mounted_twice;
        run.edit_users(&format!("no home is below {}", unused.display()), |_| ())?;

        let site = &mut run.sites[id];
        site.roost("account relocate -A")?;
        site.try_roost(&format!("volume forget {}", unused.display()))?;
        site.stop()?;
        site.start()?;
        run.audit()?;
    }

    run.sites[id].note(&format!("unmount {}", second.display()));
    umount2(&second, MntFlags::MNT_DETACH).context("cannot unmount the second mount point")?;
    fs::remove_dir(second)?;
    run.audit()?;
    Ok(Step::Taken)
}

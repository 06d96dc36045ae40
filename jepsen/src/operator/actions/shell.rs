//! The operator handles a home with `cp -a`, `rsync`, `mv` and `ln -s` (`docs/reference/storage.md`).

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use testkit::process::as_mail_user;
use testkit::wait;

use super::relocation::{Load, Move, home_of, is_deleted};
use super::{Step, homes, old_state};
use crate::operator::clients::Task;
use crate::operator::model::Person;
use crate::operator::run::Run;
use crate::operator::site::{PATIENCE, Site, SiteId};
use crate::operator::volumes::{Volume, entries};

/// Ends the name of each copy that the operator leaves on a volume.
pub(in crate::operator) const COPY_EXTENSION: &str = "bak";
/// The directory of a volume to which the operator's links lead.
const LINKED: &str = "linked";
const RSYNC: &str = "/usr/bin/rsync";

/// Leaves a copy of a home beside it. The user goes on working, so the copy is soon out of date.
pub(super) fn copy_home(run: &mut Run) -> Result<Step> {
    let site = run.pick_running_site();
    let Some(person) = run.pick_settled_user(site) else { return Ok(Step::NotApplicable) };
    copy_home_of(run, site, &person)?;
    Ok(Step::Taken)
}

pub(super) fn copy_home_of(run: &Run, id: SiteId, person: &Person) -> Result<()> {
    run.clients.insist(id, person, Task::Read)?;

    let site = &run.sites[id];
    let home = home_of(site, person)?.directory();
    let copy = home.with_added_extension(COPY_EXTENSION);
    // It fails if a file is renamed meanwhile.
    let copy_once = || {
        remove(site, &copy).ok()?;
        shell(site, Command::new("cp").arg("-a").arg(home.join(".")).arg(&copy)).ok()
    };
    wait::until(PATIENCE, copy_once).context("cannot copy the home")
}

/// Roost cannot tell a copy with all commits from a home that was moved, and refuses `repair` while there is one.
pub(super) fn remove_copy_if_named(site: &Site, home: &Path, repair: &str) -> Result<()> {
    let copy = home.with_added_extension(COPY_EXTENSION);
    if !copy.exists() {
        return Ok(());
    }

    let refusal = format!("the account is in {}:", copy.display());
    let is_named = wait::until(PATIENCE, || {
        let output = site.attempt(repair).ok()?;
        let is_named = String::from_utf8_lossy(&output.stderr).contains(&refusal);
        (is_named || output.status.success()).then_some(is_named)
    });
    if is_named == Some(true) { remove(site, &copy) } else { Ok(()) }
}

pub(in crate::operator) fn remove_copies(site: &Site) -> Result<()> {
    remove_directories(site, &|name| Path::new(name).extension().is_some_and(|it| it == COPY_EXTENSION))
}

/// The manual leaves it to the operator to remove what `roost adopt` has set aside.
pub(in crate::operator) fn remove_former_stores(site: &Site) -> Result<()> {
    remove_directories(site, &|name| name == "..roost-former")
}

fn remove_directories(site: &Site, is_wanted: &dyn Fn(&str) -> bool) -> Result<()> {
    for volume in site.mail_volumes() {
        homes::find_directories(&volume, is_wanted)?.iter().try_for_each(|found| remove(site, found))?;
    }
    Ok(())
}

/// Copies an idle home to another volume, and changes the user database. Mail may arrive in between.
pub(super) fn rsync_home(run: &mut Run) -> Result<Step> {
    if !Path::new(RSYNC).exists() {
        return Ok(Step::NotApplicable);
    }
    let Some(planned) = choose_by_hand(run)? else { return Ok(Step::NotApplicable) };
    let Move { person, site: id, from, to, .. } = &planned;

    create_parent(to)?;
    shell(&run.sites[*id], Command::new(RSYNC).arg("-aH").arg(from.join("")).arg(to))?;
    let is_stale = run.is_active(*id) && run.rng.once_in(2);
    if is_stale {
        run.clients.insist(*id, person, Task::Deliver)?;
    }
    planned.announce(run)?;

    if is_stale && run.rng.once_in(2) {
        super::mounts::use_without_volume_of(run, *id, from)?;
    }
    planned.check_served(run)?;

    let site = &run.sites[*id];
    let relocate = format!("account relocate {}", person.address());
    if !home_of(site, person)?.directory().starts_with(to) {
        site.try_roost(&relocate)?;
    }
    if !home_of(site, person)?.directory().starts_with(to) {
        remove(site, to)?;
        site.roost(&relocate)?;
    }
    planned.check_arrived(run)?;
    run.clients.resume();

    if run.rng.once_in(3) {
        old_state::rebuild_at(run, *id)?;
    }
    // The name's next user would get this home.
    remove(&run.sites[*id], from)?;
    Ok(Step::Taken)
}

/// Moves a home to another volume while the site is stopped.
pub(super) fn move_home(run: &mut Run) -> Result<Step> {
    let Some(planned) = choose_by_hand(run)? else { return Ok(Step::NotApplicable) };

    let site = &mut run.sites[planned.site];
    site.stop()?;
    site.mount_volumes()?;
    create_parent(&planned.to)?;
    shell(site, Command::new("mv").arg("-T").arg(&planned.from).arg(&planned.to))?;
    planned.announce(run)?;
    run.sites[planned.site].start()?;

    planned.check_arrived(run)?;
    run.clients.resume();
    Ok(Step::Taken)
}

/// The files of a deleted account must stay where they are, so the operator leaves a home with such files to Roost.
fn choose_by_hand(run: &mut Run) -> Result<Option<Move>> {
    let Some(planned) = Move::choose(run, Load::Idle)? else { return Ok(None) };
    if entries(&planned.from).iter().any(|path| is_deleted(path)) || !entries(&planned.to).is_empty() {
        run.clients.resume();
        return Ok(None);
    }
    Ok(Some(planned))
}

/// Moves a home or a store while the site is stopped, and leaves a link in its place.
pub(super) fn link_place(run: &mut Run) -> Result<Step> {
    let id = run.pick_running_site();
    let Some(person) = run.pick_settled_user(id) else { return Ok(Step::NotApplicable) };
    run.audit()?;
    if has_link(&run.sites[id], &person)? {
        return Ok(Step::NotApplicable);
    }

    let site = &mut run.sites[id];
    let home = home_of(site, &person)?.directory();
    let stores = ["Maildir", "mdbox", "sdbox"].map(|name| home.join(name));
    let store = stores.into_iter().find(|store| store.is_dir() && !store.is_symlink());
    let place = store.filter(|_| run.rng.once_in(2)).unwrap_or(home);

    let volume = run.rng.pick(site.settings.further_volumes).copied().unwrap_or(Volume::Root);
    let target = volume.path(&site.dir).join(LINKED).join(run.names.fresh());
    site.stop()?;
    create_parent(&target)?;
    shell(site, Command::new("mv").arg(&place).arg(&target))?;
    site.note(&format!("ln -s {} {}", target.display(), place.display()));
    symlink(&target, &place)?;
    site.start()?;

    run.audit()?;
    Ok(Step::Taken)
}

/// Whether the person's home or store is behind one of the operator's links.
pub(super) fn has_link(site: &Site, person: &Person) -> Result<bool> {
    let listed = site.persist(&format!("account list {}", person.address()))?;
    let listed: serde_json::Value = serde_json::from_slice(&listed.stdout).unwrap_or_default();
    let Some(home) = listed[0]["home"].as_str().map(PathBuf::from) else { return Ok(false) };

    let is_linked =
        |path: &PathBuf| fs::canonicalize(path).is_ok_and(|real| real.iter().any(|it| it == LINKED));
    Ok(is_linked(&home) || entries(&home).iter().any(is_linked))
}

fn create_parent(path: &Path) -> Result<()> {
    let parent = path.parent().context("a home has no parent")?;
    let status = as_mail_user(Command::new("mkdir").arg("-p").arg(parent)).status()?;
    ensure!(status.success(), "cannot create {}", parent.display());
    Ok(())
}

fn remove(site: &Site, directory: &Path) -> Result<()> {
    if directory.exists() { shell(site, Command::new("rm").arg("-rf").arg(directory)) } else { Ok(()) }
}

/// Runs a program that must succeed, as a step of the history.
fn shell(site: &Site, command: &mut Command) -> Result<()> {
    let line = format!("{command:?}").replace('"', "");
    site.note(&line);
    let output = command.output()?;
    ensure!(output.status.success(), "`{line}` fails: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

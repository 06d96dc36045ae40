//! The machines of a site lose their state or go back to a snapshot, and the mail volume stays (`docs/recover/lost-state.md`).
//!
//! The link is cut meanwhile. The peer would otherwise send the lost mail again, and hide the loss.

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;

use super::recovery::replace_with_copy;
use super::{Step, outages, shell};
use crate::operator::clients::{Mailboxes, Task};
use crate::operator::disaster::check_new_uids;
use crate::operator::model::Person;
use crate::operator::run::Run;
use crate::operator::site::{SITE_NAMES, SITES, Site, SiteId, Start};

pub(super) fn revert(run: &mut Run) -> Result<Step> {
    let id = pick_site(run);
    part_from_clients(run, id)?;

    let state = run.sites[id].dir.join("state");
    let snapshot = state.with_extension("snapshot");
    let site = &run.sites[id];
    site.note("take a snapshot of the running machines");
    site.signal(Signal::SIGSTOP)?;
    replace_with_copy(&snapshot, &state)?;
    site.signal(Signal::SIGCONT)?;

    outlive(run, id, |site| {
        site.note("go back to the snapshot");
        site.may_need_claim = true;
        replace_with_copy(&state, &snapshot)?;
        start_or_rebuild(site)
    })
}

/// All nodes lose their state. There may be old copies of the homes.
pub(super) fn rebuild(run: &mut Run) -> Result<Step> {
    let id = pick_site(run);
    if !run.rng.once_in(4) {
        run.audit()?;
        run.clients.users_at(id).iter().try_for_each(|person| shell::copy_home_of(run, id, person))?;
    }
    rebuild_at(run, id)
}

pub(super) fn rebuild_at(run: &mut Run, id: SiteId) -> Result<Step> {
    if !run.is_active(id) {
        return Ok(Step::NotApplicable);
    }
    part_from_clients(run, id)?;

    outlive(run, id, |site| {
        site.rebuild_state()?;
        site.start()
    })
}

/// A cluster depends most on its state.
fn pick_site(run: &mut Run) -> SiteId {
    let any_site = run.pick_active_site();
    SITES.into_iter().find(|site| run.sites[*site].nodes().len() > 1).unwrap_or(any_site)
}

/// The background clients go on at the other site.
fn part_from_clients(run: &mut Run, id: SiteId) -> Result<()> {
    run.audit_and_pause()?;
    outages::part(run)?;
    run.work_away_from(id)
}

/// The users work, the site stops, and `restart` starts it with other state. Mail and UIDs must stay.
fn outlive(run: &mut Run, id: SiteId, restart: impl FnOnce(&mut Site) -> Result<()>) -> Result<Step> {
    let mut people = run.clients.users_at(id);
    people.retain(|person| !person.needs_confirmation);
    let mut seen = Vec::new();
    for person in &people {
        for task in [Task::Deliver, Task::Deliver, Task::Append, Task::Expunge] {
            run.clients.insist(id, person, task)?;
        }
        seen.push(run.clients.mailboxes(id, person)?);
    }

    run.sites[id].stop()?;
    restart(&mut run.sites[id])?;

    for (person, seen) in people.iter().zip(&seen) {
        check_kept(run, id, person, seen)?;
        run.clients.insist(id, person, Task::Deliver)?;
        check_new_uids(run, id, person, seen)?;
    }
    outages::end_outage(run)?;
    run.audit()?;
    Ok(Step::Taken)
}

/// A site may serve if it does not need its state. Otherwise it must name the remedy.
fn start_or_rebuild(site: &mut Site) -> Result<()> {
    if site.try_start()? == Start::NeedsRebuild {
        site.rebuild_state()?;
        site.start()?;
    }
    Ok(())
}

/// Fails unless each message that a client has seen is there under the same UID.
pub(super) fn check_kept(run: &Run, site: SiteId, person: &Person, seen: &Mailboxes) -> Result<()> {
    let found = run.clients.mailboxes(site, person)?;
    for (name, seen) in seen {
        let is_kept = found.get(name).is_some_and(|found| {
            found.uid_validity == seen.uid_validity
                && seen.messages.iter().all(|(uid, message)| found.messages.get(uid) == Some(message))
        });
        ensure!(
            is_kept,
            "lost: at {}, {name} of {} is {:?}, and a client has seen {seen:?}",
            SITE_NAMES[site],
            person.name,
            found.get(name)
        );
    }
    Ok(())
}

//! A site takes over from a real Dovecot, goes back to it, and switches again (`docs/migrate/switching.md` and `going-back.md`).

use anyhow::Result;

use super::old_state::check_kept;
use super::{Step, users};
use crate::operator::clients::{Mailboxes, Task};
use crate::operator::model::Person;
use crate::operator::run::Run;
use crate::operator::site::{SITES, SiteId};

/// Starts the sites. If one had Dovecot, its first users already have stores there.
pub(super) fn start_sites(run: &mut Run, names: Vec<String>) -> Result<()> {
    let Some(site) = sites_with_dovecot(run).first().copied() else {
        run.sites.iter_mut().try_for_each(|site| site.start())?;
        return names.into_iter().try_for_each(|name| users::add_person(run, name, None).map(drop));
    };

    run.clients.pause()?;
    let mut people = Vec::new();
    for name in names {
        people.push(users::enter_person(run, name, None, None)?);
    }
    let seen = run.sites[site].with_dovecot(|| work_with_dovecot(run, site, &people))?;

    run.sites.iter_mut().try_for_each(|site| site.start())?;
    check_all_kept(run, site, &people, &seen)
}

fn sites_with_dovecot(run: &Run) -> Vec<SiteId> {
    SITES.into_iter().filter(|site| run.is_active(*site) && run.sites[*site].has_dovecot()).collect()
}

/// Hands all users back. Dovecot must show what Roost showed, and Roost afterwards what Dovecot showed.
pub(super) fn go_back(run: &mut Run) -> Result<Step> {
    let Some(site) = pick_site_to_leave(run) else { return Ok(Step::NotApplicable) };
    let people = audit_and_leave(run, site)?;
    let before: Vec<_> =
        people.iter().map(|person| run.clients.mailboxes(site, person)).collect::<Result<_>>()?;

    // A hand-back is refused while an account is not in the home that its user has.
    run.sites[site].roost("account relocate -A")?;
    run.sites[site].roost("release -A --hand-back")?;
    run.model().hand_back(site);
    if run.sites[site].settings.format != "maildir" {
        for person in run.clients.users_at(site) {
            run.model().dovecot_has_stored(person.id);
        }
    }
    run.sites[site].stop()?;
    let seen = run.sites[site].with_dovecot(|| {
        check_all_kept(run, site, &people, &before)?;
        work_with_dovecot(run, site, &people)
    })?;

    switch_again(run, site)?;
    check_all_kept(run, site, &people, &seen)?;
    run.audit()?;
    Ok(Step::Taken)
}

/// Starts Dovecot on whatever stores it finds, without a hand-back. Roost must afterwards have the mail of both servers.
pub(super) fn start_dovecot(run: &mut Run) -> Result<Step> {
    let Some(site) = pick_site_to_leave(run) else { return Ok(Step::NotApplicable) };
    let people = audit_and_leave(run, site)?;
    run.sites[site].stop()?;
    run.sites[site].with_dovecot(|| work_with_dovecot(run, site, &people))?;

    switch_again(run, site)?;
    run.audit()?;
    Ok(Step::Taken)
}

/// Returns the people who will use Dovecot. One of several goes on working at the other site instead.
fn audit_and_leave(run: &mut Run, site: SiteId) -> Result<Vec<Person>> {
    run.audit_and_pause()?;
    let mut people = run.clients.users_at(site);
    if people.len() > 1 {
        people.pop();
    }

    let spared: Vec<_> = people.iter().map(|person| person.id).collect();
    run.clients.work_except(&[site], &spared)?;
    Ok(people)
}

/// A hold or a retention rule forbids a hand-back, and Dovecot gets only one key.
fn pick_site_to_leave(run: &mut Run) -> Option<SiteId> {
    let mut sites = sites_with_dovecot(run);
    sites.retain(|site| run.sites[*site].keys.len() <= 1);

    let people = run.model().people.clone();
    let users: Vec<&Person> = people.iter().filter(|person| !person.has_left).collect();
    if users.is_empty() || users.iter().any(|person| person.is_protected()) {
        return None;
    }
    run.rng.pick(&sites).copied()
}

fn switch_again(run: &mut Run, site: SiteId) -> Result<()> {
    for person in run.model().people.iter_mut().filter(|person| !person.has_left) {
        person.app_password = None;
    }
    run.forget_backups();

    run.sites[site].start()?;
    run.sites[site].roost("adopt -A").map(drop)
}

fn check_all_kept(run: &Run, site: SiteId, people: &[Person], seen: &[Mailboxes]) -> Result<()> {
    people.iter().zip(seen).try_for_each(|(person, seen)| check_kept(run, site, person, seen))
}

/// Returns what each person's client has seen at the end.
fn work_with_dovecot(run: &Run, site: SiteId, people: &[Person]) -> Result<Vec<Mailboxes>> {
    let mut seen = Vec::new();
    for person in people {
        for task in [Task::Deliver, Task::Deliver, Task::Move, Task::Deliver, Task::Append, Task::Expunge] {
            run.clients.insist(site, person, task)?;
        }
        if run.sites[site].settings.format != "maildir" {
            run.model().dovecot_has_stored(person.id);
        }
        seen.push(run.clients.mailboxes(site, person)?);
    }
    Ok(seen)
}

//! A site takes over from Dovecot (`docs/migrate/switching.md`).

use anyhow::Result;

use super::old_state::check_kept;
use super::users;
use crate::operator::clients::{Mailboxes, Task};
use crate::operator::model::Person;
use crate::operator::run::Run;
use crate::operator::site::{SITES, SiteId};

/// Starts the sites. If one had Dovecot, its first users already have stores there.
pub(super) fn start_sites(run: &mut Run, names: Vec<String>) -> Result<()> {
    let site = SITES.into_iter().find(|site| run.is_active(*site) && run.sites[*site].has_dovecot());
    let Some(site) = site else {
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
    for (person, seen) in people.iter().zip(&seen) {
        check_kept(run, site, person, seen)?;
    }
    Ok(())
}

/// Returns what each person's client has seen at the end.
fn work_with_dovecot(run: &Run, site: SiteId, people: &[Person]) -> Result<Vec<Mailboxes>> {
    let mut seen = Vec::new();
    for person in people {
        for task in [Task::Deliver, Task::Deliver, Task::Move, Task::Deliver, Task::Append] {
            run.clients.insist(site, person, task)?;
        }
        run.model().dovecot_has_stored(person.id);
        seen.push(run.clients.mailboxes(site, person)?);
    }
    Ok(seen)
}

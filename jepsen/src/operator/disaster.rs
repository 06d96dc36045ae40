//! Destroys both sites, and restores them from one site's backup (`docs/recover/when-a-site-is-lost.md`).
//!
//! Only the configuration, the keys and the user databases survive. The mail that arrives after the backup is lost,
//! but clients have seen its UIDs.

use anyhow::{Result, ensure};

use super::clients::{Mailboxes, Task};
use super::model::Person;
use super::run::Run;
use super::site::{SITE_NAMES, SITES, SiteId, other};

/// One user's mailboxes before the disaster.
struct Witness {
    person: Person,
    saved: Mailboxes,
    last_seen: Mailboxes,
}

pub(super) fn strike_and_recover(run: &mut Run) -> Result<()> {
    let site = run.pick_active_site();
    // The first backup runs under load, and the one that counts builds on it.
    run.sites[site].back_up()?;
    add_mail(run, site)?;
    run.audit_and_pause()?;
    run.sites[site].back_up()?;
    run.sites[site].roost("backup prune")?;
    let witnesses = work_after_backup(run, site)?;

    for site in &mut run.sites {
        site.destroy()?;
    }
    run.sites[site].start()?;
    if run.rng.once_in(2) {
        run.sites[other(site)].start()?;
    }
    run.sites[site].roost("backup check")?;
    run.sites[site].roost("restore -A")?;
    run.sites[other(site)].start()?;
    run.audit_and_pause()?;

    for site in SITES {
        witnesses.iter().try_for_each(|witness| check_restored(run, site, witness))?;
    }
    for site in SITES.into_iter().filter(|site| run.is_active(*site)) {
        add_mail(run, site)?;
    }
    run.audit_and_pause()?;
    for site in SITES {
        witnesses
            .iter()
            .try_for_each(|witness| check_new_uids(run, site, &witness.person, &witness.last_seen))?;
    }
    run.sites[site].back_up()
}

fn add_mail(run: &Run, site: SiteId) -> Result<()> {
    for person in run.clients.users_at(site) {
        run.clients.insist(site, &person, Task::Deliver)?;
        run.clients.insist(site, &person, Task::Append)?;
    }
    Ok(())
}

fn work_after_backup(run: &Run, site: SiteId) -> Result<Vec<Witness>> {
    let people = run.clients.users_at(site);
    let saved: Vec<_> =
        people.iter().map(|person| run.clients.mailboxes(site, person)).collect::<Result<_>>()?;

    let first_unsaved = run.model().messages.len();
    add_mail(run, site)?;
    for message in &mut run.model().messages[first_unsaved..] {
        message.is_removed = true;
    }

    let mut witnesses = Vec::new();
    for (person, saved) in people.into_iter().zip(saved) {
        let last_seen = run.clients.mailboxes(site, &person)?;
        witnesses.push(Witness { person, saved, last_seen });
    }
    Ok(witnesses)
}

fn check_restored(run: &Run, site: SiteId, Witness { person, saved, .. }: &Witness) -> Result<()> {
    let found = run.clients.mailboxes(site, person)?;
    ensure!(
        found == *saved,
        "uids: at {}, {} has {found:?} instead of {saved:?}",
        SITE_NAMES[site],
        person.name
    );
    Ok(())
}

/// A client overlooks a new message whose UID is not above all that it has seen.
pub(super) fn check_new_uids(run: &Run, site: SiteId, person: &Person, last_seen: &Mailboxes) -> Result<()> {
    for (name, found) in run.clients.mailboxes(site, person)? {
        let Some(seen) = last_seen.get(&name) else { continue };
        let is_sound = |(uid, message)| {
            seen.messages.get(uid) == Some(message) || seen.messages.keys().all(|old| old < uid)
        };
        ensure!(
            found.uid_validity == seen.uid_validity && found.messages.iter().all(is_sound),
            "uids: at {}, {name} of {} is {found:?}, and a client has seen {seen:?}",
            SITE_NAMES[site],
            person.name
        );
    }
    Ok(())
}

//! People come and go (`docs/features/users.md`).
//!
//! The user database changes before or after the command, and mail arrives in between.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::{Step, shell};
use crate::operator::clients::Task;
use crate::operator::model::{Account, Person, PersonId, address};
use crate::operator::names::{FreeName, Leftover};
use crate::operator::run::{Outage, Run, Target};
use crate::operator::site::{SITES, SiteId, other};
use crate::operator::space::UNDELETE_WITHIN;
use crate::operator::volumes::Volume;

pub(super) fn add(run: &mut Run) -> Result<Step> {
    let name = run.names.fresh();
    add_person(run, name, None)
}

pub(super) fn add_domain(run: &mut Run) -> Result<Step> {
    let name = run.names.fresh_in_own_domain();
    add_person(run, name, None)
}

/// Gives a freed name to a new person.
pub(super) fn recreate(run: &mut Run) -> Result<Step> {
    match run.names.reuse(|free| free.leftover != Leftover::MailOfRenamedUser) {
        Some(free) => add_person(run, free.name, free.pending_at),
        None => Ok(Step::NotApplicable),
    }
}

pub(super) fn add_person(run: &mut Run, name: String, withheld_from: Option<SiteId>) -> Result<Step> {
    let rules = run.model().rules;
    let is_semi_require = rules.semi_require.select(&address(&name));
    if is_semi_require && (run.outage.is_some() || withheld_from.is_some()) {
        return Ok(Step::NotApplicable);
    }

    let any_site = run.pick_active_site();
    let site = withheld_from.map_or(any_site, other);
    // The rules go by the name that opens the account first.
    let has_rules = is_semi_require || rules.retained.select(&address(&name));
    let alias = (run.rng.once_in(5) && !has_rules).then(|| run.names.fresh_alias());

    let person = enter_person(run, name, alias, withheld_from)?;
    run.model().people[person.id].managed_at = Some(site);
    run.clients.insist(site, &person, Task::DeliverToAlias)?;
    run.model().name_is_known(person.id);
    run.visit(person.id, &[Task::Read, Task::Deliver])?;
    Ok(Step::Taken)
}

/// Adds a person to the user databases.
pub(super) fn enter_person(
    run: &Run,
    name: String,
    alias: Option<String>,
    withheld_from: Option<SiteId>,
) -> Result<Person> {
    let id = run.model().people.len();
    let home = home_for(run, &name);
    let is_retained = run.model().rules.retained.select(&address(&name));
    run.model().give_out(&name);

    let what = format!(
        "add person {id} as {name}, alias {alias:?}, home {home:?}, except at site {withheld_from:?}"
    );
    let volumes = SITES.map(|site| first_volume(run, site, id));
    let person = Person { id, name, alias, home, volumes, withheld_from, is_retained, ..Person::default() };
    run.edit_users(&what, |people| people.push(person.clone()))?;
    Ok(person)
}

/// The volumes get new people in turn. The root's turn leaves the home to the layout.
fn first_volume(run: &Run, site: SiteId, person: PersonId) -> Option<Volume> {
    let further = run.sites[site].settings.further_volumes;
    further.get((person + site) % (further.len() + 1)).copied()
}

/// A panel names a home after its user, unless a renamed user still has that one.
pub(super) fn home_for(run: &Run, name: &str) -> Option<String> {
    if !run.has_named_homes {
        return None;
    }

    let model = run.model();
    let mut home = name.to_owned();
    while model.people.iter().any(|person| person.home.as_ref() == Some(&home) && person.name != name) {
        home.push('_');
    }
    Some(home)
}

pub(super) fn alias(run: &mut Run) -> Result<Step> {
    let Some(Target { person, .. }) = run.pick_target(|person| !person.has_left && person.alias.is_none())
    else {
        return Ok(Step::NotApplicable);
    };

    let alias = run.names.fresh_alias();
    let what = format!("add {alias} as an alias of {}", person.name);
    run.edit_users(&what, |people| people[person.id].alias = Some(alias))?;
    run.visit(person.id, &[Task::DeliverToAlias])?;
    Ok(Step::Taken)
}

pub(super) fn maybe_deliver(run: &mut Run, person: &Person) -> Result<()> {
    if run.rng.once_in(3) { Ok(()) } else { run.visit(person.id, &[Task::Deliver]) }
}

/// Removes a user from the database, and keeps the account.
pub(super) fn leave(run: &mut Run) -> Result<Step> {
    let Some(Target { person, .. }) = run.pick_target(|person| !person.has_left) else {
        return Ok(Step::NotApplicable);
    };

    maybe_deliver(run, &person)?;
    remove_user(run, &person)?;
    Ok(Step::Taken)
}

fn remove_user(run: &Run, person: &Person) -> Result<()> {
    run.edit_users(&format!("remove {}", person.name), |people| people[person.id].has_left = true)?;
    run.clients.wait_for(person.id)
}

/// Gives the mail of a person who leaves to a colleague.
pub(super) fn merge(run: &mut Run) -> Result<Step> {
    let Some(Target { person, site }) =
        run.pick_target(|person| !person.is_protected() && person.guests.is_empty())
    else {
        return Ok(Step::NotApplicable);
    };
    let Some(colleague) = run.pick_colleague(&person, site) else { return Ok(Step::NotApplicable) };
    if run.model().may_have_inherited(person.id) {
        return Ok(Step::NotApplicable);
    }

    maybe_deliver(run, &person)?;
    remove_user(run, &person)?;
    run.model().merge(person.id, colleague.id);
    let reply =
        run.sites[site].roost(&format!("account merge {} {}", person.address(), colleague.address()))?;

    free_name(run, &person, site, &reply, Leftover::Nothing);
    Ok(Step::Taken)
}

pub(super) fn delete(run: &mut Run) -> Result<Step> {
    let Some(Target { person, site }) = run.pick_target(|person| !person.is_protected()) else {
        return Ok(Step::NotApplicable);
    };

    maybe_deliver(run, &person)?;
    delete_at(run, &person, site)
}

/// Destroys an account at once. It may be one that was deleted before, and is kept.
pub(super) fn delete_now(run: &mut Run) -> Result<Step> {
    let kept = pick_deleted(run);
    let Target { person, site } = match kept {
        Some(person) => {
            run.audit()?;
            Target { person, site: run.pick_active_site() }
        }
        None => match run.pick_target(|person| !person.is_protected()) {
            Some(target) => target,
            None => return Ok(Step::NotApplicable),
        },
    };

    let command = format!("account delete {} --yes --now", person.address());
    if person.account == Account::Live {
        remove_user(run, &person)?;
        delete_with(run, &person, site, &command, Leftover::Nothing)?;
    } else {
        run.sites[site].roost(&command)?;
    }
    run.model().people[person.id].can_return = false;

    run.audit_and_pause()?;
    let undelete = format!("account undelete {}", person.address());
    for site in &run.sites {
        let status = site.attempt(&undelete)?.status;
        ensure!(!status.success(), "space: `roost {undelete}` still succeeds at {}", site.name());
    }
    run.clients.resume();
    Ok(Step::Taken)
}

pub(super) fn undelete(run: &mut Run) -> Result<Step> {
    let Some(person) = pick_deleted(run) else { return Ok(Step::NotApplicable) };
    run.audit_and_spare(person.id)?;
    run.names.freed.retain(|free| free.name != person.name);

    let site = run.pick_active_site();
    run.edit_users(&format!("add {} again", person.name), |people| people[person.id].has_left = false)?;
    // A site may refuse if the other has more of the mail.
    let command = format!("account undelete {}", person.address());
    match run.sites[site].roost(&command) {
        Err(refusal) => {
            run.sites[other(site)].roost(&command).with_context(|| format!("after {refusal:#}"))?;
        }
        // After an interruption, that refusal looks like the one of a command that has had its effect.
        Ok(Value::Null) => run.sites[other(site)].try_roost(&command)?,
        Ok(_) => {}
    }
    run.model().undelete(person.id);

    run.clients.resume();
    run.visit(person.id, &[Task::Read, Task::Deliver])?;
    run.audit()?;
    Ok(Step::Taken)
}

fn pick_deleted(run: &mut Run) -> Option<Person> {
    let mut people = run.model().people.clone();
    people.retain(|person| person.can_return && run.started.elapsed() < UNDELETE_WITHIN);
    run.rng.pick(&people).cloned()
}

/// Deletes a user as a panel does, with `rm -rf`, and runs the command afterwards.
pub(super) fn delete_with_home(run: &mut Run) -> Result<Step> {
    let Some(Target { person, site }) =
        run.pick_target(|person| !person.is_protected() && person.managed_at.is_none())
    else {
        return Ok(Step::NotApplicable);
    };

    if shell::has_link(&run.sites[site], &person)? {
        return Ok(Step::NotApplicable);
    }

    // After a move, only the home says where its alternative storage is.
    let has_moved = person.volumes[site].is_some();
    let kinds: &[&str] = if has_moved { &["home", "alternative"] } else { &["home"] };
    run.sites[site].remove_places(&person.address(), kinds)?;
    delete_at(run, &person, site)?;
    run.model().people[person.id].can_return = false;
    Ok(Step::Taken)
}

pub(super) fn delete_domain(run: &mut Run) -> Result<Step> {
    let Some(Target { person, site }) =
        run.pick_target(|person| !person.is_protected() && person.own_domain().is_some())
    else {
        return Ok(Step::NotApplicable);
    };

    remove_user(run, &person)?;
    let command = format!("domain delete {} --yes", person.own_domain().unwrap_or_default());
    delete_with(run, &person, site, &command, Leftover::Nothing)?;
    Ok(Step::Taken)
}

pub(super) fn delete_at(run: &mut Run, person: &Person, site: SiteId) -> Result<Step> {
    // `roost dsync sync -A` fails if an account is not replicated, and late mail would create one.
    let is_replicated = run.model().rules.replicated.select(&person.address());
    if person.has_left || run.rng.once_in(2) || !is_replicated {
        remove_user(run, person)?;
        delete_account(run, person, site, Leftover::Nothing)?;
    } else {
        delete_account(run, person, site, Leftover::MailOfDeletedUser)?;
        maybe_deliver(run, person)?;
        remove_user(run, person)?;
    }
    Ok(Step::Taken)
}

fn delete_account(run: &mut Run, person: &Person, site: SiteId, leftover: Leftover) -> Result<()> {
    delete_with(run, person, site, &format!("account delete {} --yes", person.address()), leftover)
}

fn delete_with(
    run: &mut Run,
    person: &Person,
    site: SiteId,
    command: &str,
    leftover: Leftover,
) -> Result<()> {
    run.model().begin_deletion(person.id, site);
    let reply = run.sites[site].roost(command)?;
    run.model().people[person.id].account = Account::Deleted;
    run.model().people[person.id].can_return =
        run.sites[site].settings.keep_deleted.is_some() && leftover == Leftover::Nothing;

    free_name(run, person, site, &reply, leftover);
    Ok(())
}

pub(super) fn free_name(run: &mut Run, person: &Person, site: SiteId, reply: &Value, leftover: Leftover) {
    let is_pending =
        reply.is_null() || reply["pending_sites"].as_array().is_some_and(|sites| !sites.is_empty());
    run.has_pending_site |= is_pending;

    // A domain's command would also reach the accounts that its former users have left.
    if person.own_domain().is_some() {
        return;
    }

    // A stopped site must ask its peer before it serves the name.
    let is_stopped = run.outage == Some(Outage::Stopped(other(site)));
    let pending_at = (is_pending && !is_stopped).then_some(other(site));
    run.names.freed.push(FreeName { name: person.name.clone(), leftover, pending_at });
}

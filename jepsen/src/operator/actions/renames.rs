//! People and domains change their names (`docs/features/users.md`).
//!
//! The user databases change before or after the command, and mail arrives in between.

use std::fs;

use anyhow::Result;

use super::Step;
use super::users::{free_name, home_for, maybe_deliver};
use crate::operator::clients::Task;
use crate::operator::model::{Person, address};
use crate::operator::names::Leftover;
use crate::operator::run::{Outage, Run, Target};
use crate::operator::site::{RELOCATE, SITES, SiteId, other};

struct Rename {
    /// The person as they were before.
    person: Person,
    site: SiteId,
    command: String,
    name: String,
    home: Option<String>,
    /// Whether `roost account relocate -A` follows each change of a user database at once.
    relocates: bool,
}

pub(super) fn rename(run: &mut Run) -> Result<Step> {
    let Some(Target { person, site }) = run.pick_target(|person| !person.has_left) else {
        return Ok(Step::NotApplicable);
    };

    let reused = run.names.reuse(|free| free.leftover == Leftover::Nothing && free.pending_at.is_none());
    let may_move_home = reused.is_none() && person.managed_at.is_none();
    // A site that is cut off defers a freed name whose home is another account's, and so fails its commands for all.
    let may_keep_home = reused.is_none() || run.outage != Some(Outage::Cut);
    let name = match reused {
        Some(free) => free.name,
        None if run.rng.once_in(4) => format!("info@{}.test", run.names.fresh()),
        None => run.names.fresh(),
    };
    let home = if run.rng.once_in(3) && may_keep_home { person.home.clone() } else { home_for(run, &name) };
    if run.rng.once_in(2) && may_move_home {
        move_home(run, &person, home.as_deref())?;
    }

    let command = format!("account rename {} {}", person.address(), address(&name));
    // On a further volume, the new home may keep a deleted account's files. Only the command then moves the home.
    let relocates = run.outage.is_none() && !run.sites[site].settings.further_volumes.is_empty();
    Rename { person, site, command, name, home, relocates }.carry_out(run)?;
    Ok(Step::Taken)
}

pub(super) fn rename_domain(run: &mut Run) -> Result<Step> {
    let Some(Target { person, site }) =
        run.pick_target(|person| !person.has_left && person.own_domain().is_some())
    else {
        return Ok(Step::NotApplicable);
    };

    let old = person.own_domain().unwrap_or_default().to_owned();
    let new = format!("{}.{}", run.names.fresh(), if run.rng.once_in(3) { "example" } else { "test" });
    let command = format!("domain rename {old} {new}");
    run.sites[site].roost(&format!("{command} --dry-run"))?;

    let name = format!("info@{new}");
    let home = home_for(run, &name);
    let relocates = !run.rng.once_in(3);
    Rename { person, site, command, name, home, relocates }.carry_out(run)?;

    if relocates && run.rng.once_in(2) {
        run.sites[site].try_roost(&format!("domain delete {old} --yes"))?;
    }
    Ok(Step::Taken)
}

impl Rename {
    fn carry_out(&self, run: &mut Run) -> Result<()> {
        let Self { person, site, .. } = self;
        run.model().begin_rename(person.id, &self.name);

        // A name whose last user is gone from the database may have mail that is not this person's, so the command comes first.
        let people = run.model().people.clone();
        let is_unclear = |other: &Person| {
            other.former_names.contains(&self.name) && (other.id == person.id || other.has_left)
        };

        let reply;
        if run.rng.once_in(2) && !people.iter().any(is_unclear) {
            self.rename_user(run, &SITES)?;
            maybe_deliver(run, person)?;
            reply = run.sites[*site].roost(&self.command)?;
            self.relocate(run, &SITES)?;
            free_name(run, person, *site, &reply, Leftover::Nothing);
        } else {
            reply = run.sites[*site].roost(&self.command)?;
            maybe_deliver(run, person)?;
            self.follow_with_user_databases(run)?;
            run.model().people[person.id].is_merging = true;
            free_name(run, person, *site, &reply, Leftover::MailOfRenamedUser);
        }

        if run.outage.is_none() && !run.has_pending_site {
            run.model().name_is_known(person.id);
        }
        run.visit(person.id, &[Task::Read, Task::Deliver])
    }

    /// One site's database may lag behind, and let more mail reach the old name there.
    fn follow_with_user_databases(&self, run: &mut Run) -> Result<()> {
        let late = run.pick_active_site();
        if run.outage.is_some() || run.rng.once_in(2) {
            self.rename_user(run, &SITES)?;
            return self.relocate(run, &SITES);
        }

        run.clients.work_except(&[], &[self.person.id])?;
        self.rename_user(run, &[other(late)])?;
        self.relocate(run, &[other(late)])?;
        if self.person.is_user_at(late) {
            run.clients.visit(late, &self.person, Task::Deliver)?;
        }

        run.edit_users("the other site follows", |_| ())?;
        self.relocate(run, &[late])?;
        run.clients.resume();
        Ok(())
    }

    fn rename_user(&self, run: &Run, sites: &[SiteId]) -> Result<()> {
        let Self { person, name, home, .. } = self;
        let what = format!("rename {} to {name}, home {home:?}, at sites {sites:?}", person.name);
        run.edit_users_at(sites, &what, |people| {
            let renamed = &mut people[person.id];
            renamed.former_names.push(person.name.clone());
            renamed.name.clone_from(name);
            renamed.home.clone_from(home);
        })?;
        run.clients.wait_for(person.id)
    }

    fn relocate(&self, run: &Run, sites: &[SiteId]) -> Result<()> {
        if !self.relocates {
            return Ok(());
        }
        sites.iter().try_for_each(|site| run.sites[*site].roost(RELOCATE).map(drop))
    }
}

fn move_home(run: &Run, person: &Person, to: Option<&str>) -> Result<()> {
    if let Some((from, to)) = person.home.as_deref().zip(to)
        && from != to
    {
        for site in &run.sites {
            site.note(&format!("mv {from} {to}"));
            fs::rename(site.named_home(person, from), site.named_home(person, to))?;
        }
        run.model().people[person.id].has_unseen_home = matches!(run.outage, Some(Outage::Stopped(_)));
    }
    Ok(())
}

/// Deletes a name or a domain that nobody has had since a rename. The command may refuse, and must destroy nothing.
pub(super) fn delete_former_name(run: &mut Run) -> Result<Step> {
    let people = run.model().people.clone();
    let mut former: Vec<&String> = people.iter().flat_map(|person| &person.former_names).collect();
    former.retain(|name| people.iter().all(|person| person.name != **name));
    let Some(name) = run.rng.pick(&former) else { return Ok(Step::NotApplicable) };

    let command = match name.split_once('@') {
        Some((_, domain)) if !run.rng.once_in(3) => format!("domain delete {domain} --yes"),
        Some(_) | None => format!("account delete {} --yes", address(name)),
    };
    run.audit()?;
    let site = run.pick_active_site();
    run.sites[site].try_roost(&command)?;
    run.audit()?;
    Ok(Step::Taken)
}

//! Legal holds (`docs/features/retention.md`).
//!
//! Mail that is removed before it or the hold has replicated may be kept at one site only. So the model counts a
//! message as held from the first audit under the hold.

use anyhow::{Result, ensure};

use super::{Step, users};
use crate::operator::clients::Task;
use crate::operator::model::Person;
use crate::operator::run::{Run, Target};
use crate::operator::site::{SITES, other};

const EXIT_NOT_PERMITTED: i32 = 77;

pub(super) fn set(run: &mut Run) -> Result<Step> {
    let Some(Target { person, site }) = run.pick_target(|person| !person.is_held) else {
        return Ok(Step::NotApplicable);
    };

    run.sites[site].roost(&format!("hold set {} --reason lawsuit", person.address()))?;
    run.model().people[person.id].is_held = true;

    if run.outage.is_none() {
        run.audit()?;
        run.visit(person.id, &[Task::Expunge])?;
    }
    Ok(Step::Taken)
}

pub(super) fn release(run: &mut Run) -> Result<Step> {
    let Some(Target { person, site }) = run.pick_target(|person| person.is_held) else {
        return Ok(Step::NotApplicable);
    };

    run.model().release_hold(person.id);
    run.sites[site].roost(&format!("hold release {}", person.address()))?;
    Ok(Step::Taken)
}

pub(super) fn try_deletion(run: &mut Run) -> Result<Step> {
    let Some(Target { person, site }) = run.pick_target(Person::is_protected) else {
        return Ok(Step::NotApplicable);
    };

    let command = format!("account delete {} --yes", person.address());
    run.sites[site].note(&format!("roost {command}, which must be refused"));
    let status = run.sites[site].persist(&command)?.status;
    ensure!(status.code() == Some(EXIT_NOT_PERMITTED), "held: `roost {command}` ends with {status}");
    Ok(Step::Taken)
}

/// Sets a hold on one side of a cut, and deletes the account on the other.
pub(super) fn cross_with_deletion(run: &mut Run) -> Result<Step> {
    if !SITES.into_iter().all(|site| run.is_active(site)) {
        return Ok(Step::NotApplicable);
    }
    let Some(Target { person, site }) =
        run.pick_target(|person| !person.is_protected() && person.managed_at.is_none())
    else {
        return Ok(Step::NotApplicable);
    };

    run.sites[other(site)].roost(&format!("hold set {} --reason lawsuit", person.address()))?;
    run.model().hold_mail(person.id);
    users::delete_at(run, &person, site)?;
    // The held mail goes to a kept account.
    run.model().people[person.id].can_return = false;
    Ok(Step::Taken)
}

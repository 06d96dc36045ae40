//! App passwords and shares, which must not pass to the next user of a name. Every reading client tries them.

use anyhow::{Context as _, Result};

use super::Step;
use crate::operator::run::{Run, Target};

pub(super) fn add_app_password(run: &mut Run) -> Result<Step> {
    let Some(Target { person, site }) =
        run.pick_target(|person| !person.has_left && person.app_password.is_none())
    else {
        return Ok(Step::NotApplicable);
    };

    let reply = run.sites[site].roost(&format!("password add {} phone", person.address()))?;
    let password = reply["password"].as_str().context("the reply has no password")?;
    run.model().people[person.id].app_password = Some(password.to_owned());
    Ok(Step::Taken)
}

pub(super) fn share(run: &mut Run) -> Result<Step> {
    let Some(Target { person: host, site }) = run.pick_target(|person| !person.has_left) else {
        return Ok(Step::NotApplicable);
    };
    let Some(guest) = run.pick_colleague(&host, site) else { return Ok(Step::NotApplicable) };

    run.model().people[host.id].guests.insert(guest.id);
    run.sites[site].roost(&format!(
        "acl set {} INBOX user={} lookup read",
        host.address(),
        guest.address()
    ))?;
    Ok(Step::Taken)
}

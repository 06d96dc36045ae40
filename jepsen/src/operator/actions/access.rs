//! App passwords and shares, which must not pass to the next user of a name. Every reading client tries them.

use anyhow::{Result, ensure};
use testkit::client::imap::Imap;

use super::Step;
use crate::operator::run::{Run, Target};
use crate::operator::site::PATIENCE;

pub(super) fn add_app_password(run: &mut Run) -> Result<Step> {
    let Some(Target { person, site }) =
        run.pick_target(|person| !person.has_left && person.app_password.is_none())
    else {
        return Ok(Step::NotApplicable);
    };

    let reply = run.sites[site].roost(&format!("password add {} phone", person.address()))?;
    ensure!(reply.is_null() || reply["password"].is_string(), "the reply has no password");
    // An interruption can lose the password. The label is taken all the same.
    let password = reply["password"].as_str().unwrap_or("lost");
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

/// The password must then open nothing, which the reading clients try only for other people.
pub(super) fn revoke_app_password(run: &mut Run) -> Result<Step> {
    let Some(Target { person, site }) =
        run.pick_target(|person| !person.has_left && person.app_password.is_some())
    else {
        return Ok(Step::NotApplicable);
    };

    run.sites[site].roost(&format!("password revoke {} phone", person.address()))?;
    let password = run.model().people[person.id].app_password.take().unwrap_or_default();
    let login = Imap::login(run.clients.next_node(site).imap, &person.address(), &password, PATIENCE);
    ensure!(login.is_err(), "exposed: a revoked app password opens {}", person.name);
    Ok(Step::Taken)
}

/// Gives a colleague access, and takes it back step by step.
pub(super) fn share_briefly(run: &mut Run) -> Result<Step> {
    let Some(Target { person: host, site }) = run.pick_target(|person| !person.has_left) else {
        return Ok(Step::NotApplicable);
    };
    let Some(guest) = run.pick_colleague(&host, site) else { return Ok(Step::NotApplicable) };

    run.model().people[host.id].guests.insert(guest.id);
    let entry = format!("{} INBOX user={}", host.address(), guest.address());
    run.sites[site].roost(&format!("acl add {entry} lookup read"))?;
    run.sites[site].roost(&format!("acl remove {entry} read"))?;
    run.sites[site].roost(&format!("acl delete {entry}"))?;

    run.audit_and_pause()?;
    run.model().people[host.id].guests.remove(&guest.id);
    run.audit()?;
    Ok(Step::Taken)
}

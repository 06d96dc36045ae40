//! Commands that work on one user's mail, while the user does too.
//!
//! The model is not told of a removal that is reversed in the same action, so the audit demands that mail.

use anyhow::Result;

use super::Step;
use crate::operator::clients::{FOLDER, Task, text};
use crate::operator::model::MessageId;
use crate::operator::run::{Run, Target};

const SCRIPT: &str = "require [\"fileinto\", \"mailbox\"];\r\nfileinto :create \"Filtered\";\r\n";

/// Picks a user whose account is the same at both sites.
fn pick_user(run: &mut Run) -> Option<Target> {
    run.pick_target(|person| !person.has_left && person.is_settled())
}

/// Gives a new message to a command.
fn store(run: &Run, Target { person, site }: &Target, line: &str) -> Result<MessageId> {
    let message = run.model().new_message(person.id, *site);
    run.sites[*site].roost_with(line, &text(message))?;
    run.model().acknowledge(message)?;
    Ok(message)
}

pub(super) fn filter(run: &mut Run) -> Result<Step> {
    let Some(target) = pick_user(run) else { return Ok(Step::NotApplicable) };
    let user = target.person.address();
    let site = &run.sites[target.site];

    site.roost_with(&format!("sieve put {user} filter"), SCRIPT)?;
    site.roost(&format!("sieve activate {user} filter"))?;
    store(run, &target, &format!("deliver -d {user} -f sender@example.com"))?;
    site.roost(&format!("sieve activate {user}"))?;
    site.roost(&format!("sieve delete {user} filter"))?;
    Ok(Step::Taken)
}

pub(super) fn sort(run: &mut Run) -> Result<Step> {
    let Some(Target { person, site }) = pick_user(run) else { return Ok(Step::NotApplicable) };
    run.clients.insist(site, &person, Task::Append)?;

    let user = person.address();
    let verb = ["add", "remove", "replace"][run.rng.index(3)];
    run.sites[site].roost(&format!("flags {verb} {user} Work mailbox {FOLDER} all"))?;
    run.sites[site].roost(&format!("move {user} {FOLDER} mailbox INBOX all"))?;
    Ok(Step::Taken)
}

/// Fills and renames a mailbox. Under a hold or a retention rule, it then removes it or its message, and brings that back.
pub(super) fn edit_mailbox(run: &mut Run) -> Result<Step> {
    let protected =
        run.pick_target(|person| !person.has_left && person.is_settled() && person.is_protected());
    let Some(target) = protected.or_else(|| pick_user(run)) else { return Ok(Step::NotApplicable) };
    let user = target.person.address();
    let first = format!("Case-{}", run.names.fresh());
    let second = format!("{first}-closed");
    let site = &run.sites[target.site];

    site.roost(&format!("mailbox create {user} {first}"))?;
    site.roost(&format!("mailbox subscribe {user} {first}"))?;
    store(run, &target, &format!("save {user} --mailbox {first}"))?;
    site.roost(&format!("mailbox unsubscribe {user} {first}"))?;
    site.roost(&format!("mailbox rename {user} {first} {second}"))?;

    if !target.person.is_protected() {
        return Ok(Step::Taken);
    }
    if run.rng.once_in(2) {
        site.roost(&format!("mailbox delete {user} {second}"))?;
        site.roost(&format!("mailbox undelete {user} {second}"))?;
    } else {
        site.roost(&format!("expunge {user} mailbox {second} all"))?;
        site.roost(&format!("undelete {user} mailbox {second} all"))?;
    }
    run.audit()?;
    Ok(Step::Taken)
}

//! `roost backup`, `roost restore` and `roost undo` (`docs/recover/backup-and-restore.md`).
//!
//! The model is not told of a removal that is reversed in the same action, so the audit demands all of that mail.

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::{Result, ensure};

use super::{FIRST_USERS, Step, recovery};
use crate::operator::clients::{FOLDER, Task};
use crate::operator::model::{Account, MessageId, Person};
use crate::operator::run::{Run, Target};
use crate::operator::site::{SITES, Site, SiteId};

pub(super) fn create(run: &mut Run) -> Result<Step> {
    let site = run.pick_running_site();
    run.sites[site].back_up()?;
    Ok(Step::Taken)
}

pub(super) fn prune(run: &mut Run) -> Result<Step> {
    run_on_backups(run, "backup prune")
}

pub(super) fn check(run: &mut Run) -> Result<Step> {
    run_on_backups(run, "backup check")
}

/// Restores all accounts while they are in use. Names may have changed hands since the backup.
pub(super) fn restore_all(run: &mut Run) -> Result<Step> {
    let site = run.pick_active_site();
    if !has_saved_user(run, site) {
        return Ok(Step::NotApplicable);
    }

    run.audit()?;
    run.sites[site].roost("restore -A")?;
    run.audit()?;
    Ok(Step::Taken)
}

/// `roost restore -A` fails if all accounts of the backup have been deleted. The first users are in every backup.
fn has_saved_user(run: &Run, site: SiteId) -> bool {
    let is_live = |person: &Person| person.account == Account::Live;
    run.sites[site].has_backup && run.model().people.iter().take(FIRST_USERS).any(is_live)
}

fn run_on_backups(run: &mut Run, command: &str) -> Result<Step> {
    let site = run.pick_running_site();
    if !run.sites[site].has_backup {
        return Ok(Step::NotApplicable);
    }
    run.sites[site].roost(command)?;
    Ok(Step::Taken)
}

/// Restores an emptied site from a backup of any age. Its peer has the rest.
pub(super) fn restore_emptied_site(run: &mut Run) -> Result<Step> {
    let site = run.pick_running_site();
    if !has_saved_user(run, site) {
        return Ok(Step::NotApplicable);
    }

    run.audit_and_pause()?;
    recovery::empty_site(run, site)?;
    restore_beside_refill(&run.sites[site])?;
    run.audit()?;
    Ok(Step::Taken)
}

/// If an account is refilled first, a standby refuses to add the mail that was expunged since the backup.
fn restore_beside_refill(site: &Site) -> Result<()> {
    if site.settings.is_standby {
        site.note("roost restore -A");
        let output = site.attempt("restore -A")?;
        if output.status.success() || output.combined_output().contains("a standby adds no mail") {
            return Ok(());
        }
    }
    site.roost("restore -A").map(drop)
}

pub(super) fn restore_mail(run: &mut Run) -> Result<Step> {
    let target = run.pick_target(|person| !person.has_left);
    reverse_mistake(run, target, |site, user| {
        site.roost(&format!("backup create {user}"))?;
        site.roost(&format!("expunge {user} mailbox * all"))?;
        Ok(format!("restore {user}"))
    })
}

pub(super) fn restore_folder(run: &mut Run) -> Result<Step> {
    let target = run.pick_target(|person| !person.has_left);
    reverse_mistake(run, target, |site, user| {
        site.roost(&format!("backup create {user}"))?;
        site.roost(&format!("mailbox delete {user} {FOLDER}"))?;
        Ok(format!("restore {user} --mailbox {FOLDER}"))
    })
}

pub(super) fn restore_account(run: &mut Run) -> Result<Step> {
    let target = run.pick_target(|person| !person.has_left && !person.is_protected());
    reverse_mistake(run, target, |site, user| {
        site.roost(&format!("backup create {user}"))?;
        site.roost(&format!("account delete {user} --yes"))?;
        Ok(format!("restore {user}"))
    })
}

pub(super) fn undo(run: &mut Run) -> Result<Step> {
    let target = run.pick_target(|person| !person.has_left);
    reverse_mistake(run, target, |site, user| {
        let now = String::from_utf8(Command::new("date").args(["-u", "+%FT%T.%3NZ"]).output()?.stdout)?;
        site.roost(&format!("expunge {user} mailbox INBOX all"))?;
        site.roost(&format!("mailbox delete {user} {FOLDER}"))?;
        Ok(format!("undo {user} --include-operator --since {}", now.trim()))
    })
}

/// `mistake` removes a user's mail, and returns the command that brings it back. That command is run twice.
fn reverse_mistake(
    run: &mut Run,
    target: Option<Target>,
    mistake: fn(&Site, &str) -> Result<String>,
) -> Result<Step> {
    let Some(Target { person, site }) = target else { return Ok(Step::NotApplicable) };
    run.clients.insist(site, &person, Task::Append)?;
    run.audit_and_spare(person.id)?;
    let before = contents(run, site, &person)?;

    let remedy = mistake(&run.sites[site], &person.address())?;
    for _ in 0..2 {
        run.sites[site].roost(&remedy)?;
    }
    run.audit_and_pause()?;

    for site in SITES {
        let after = contents(run, site, &person)?;
        let name = run.sites[site].name();
        ensure!(after == before, "restored: at {name}, {} has {after:?} instead of {before:?}", person.name);
    }
    run.clients.resume();
    Ok(Step::Taken)
}

/// The sorted messages of each mailbox.
fn contents(run: &Run, site: SiteId, person: &Person) -> Result<BTreeMap<String, Vec<MessageId>>> {
    let mut contents = BTreeMap::new();
    for (name, mailbox) in run.clients.mailboxes(site, person)? {
        let mut messages: Vec<_> = mailbox.messages.into_values().collect();
        messages.sort_unstable();
        contents.insert(name, messages);
    }
    Ok(contents)
}

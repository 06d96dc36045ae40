//! Checks that removed mail leaves the volumes and the bucket, once the time for which it is kept has passed.
//!
//! The messages are too small for a comparison of sizes, so the files are searched for their texts. That leaves out an
//! encrypted site. An mdbox file is not rewritten for so little, so it may stay while it has any mail that is kept.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use testkit::wait;

use super::audit::{POLL_INTERVAL, list_accounts};
use super::clients::TEXT_PREFIX;
use super::model::{Account, MessageId};
use super::run::Run;
use super::site::{PATIENCE, Site};
use crate::site::node::faketime;

/// Longer than removed mail stays, and less than what Roost takes for a wrong clock.
pub(super) const LATER_S: u32 = 600;
/// A `mail.keep_deleted` that has passed by then.
const SHORT_PERIOD: &str = "300s";
/// What follows the local part in the name of a deleted account that is kept.
pub(super) const DELETED_MARK: &str = "~deleted-";

/// The sites' clocks stay ahead afterwards.
pub(super) fn check(run: &mut Run) -> Result<()> {
    if faketime().is_none() || run.sites.iter().all(|site| site.settings.is_encrypted) {
        return Ok(());
    }

    run.audit_and_pause()?;
    purge_later(run)?;

    for site in run.sites.iter().filter(|site| !site.settings.is_encrypted) {
        let kept = run.export_all(site)?;
        let unused = stored(site)?.into_iter().filter(|file| !file.iter().any(|id| kept.contains(*id)));

        let model = run.model();
        // What a hold has kept may stay for `mail.hold`.
        let is_due = |id: &MessageId| {
            let message = &model.messages[*id];
            let owner = &model.people[message.owner];
            let is_adopted = message.was_with_dovecot && owner.account == Account::Live;
            !owner.was_held && !is_adopted
        };
        let surplus: Vec<String> = unused.flatten().filter(is_due).map(|id| model.describe(id)).collect();
        ensure!(surplus.is_empty(), "space: {} still stores {}", site.name(), surplus.join("; "));
    }
    Ok(())
}

fn purge_later(run: &mut Run) -> Result<()> {
    for site in &mut run.sites {
        site.stop()?;
    }
    for site in &mut run.sites {
        site.clock_ahead_s = LATER_S;
        site.settings.keep_deleted = site.settings.keep_deleted.map(|_| SHORT_PERIOD);
        site.start()?;
    }

    for site in &run.sites {
        wait_for_destruction(site, DELETED_MARK)?;
    }
    run.audit_and_pause()?;
    run.sites.iter().try_for_each(|site| site.roost("purge -A").map(drop))
}

/// Waits until the site lists no account with this text in its name.
pub(super) fn wait_for_destruction(site: &Site, text: &str) -> Result<()> {
    let is_gone = || list_accounts(site).is_ok_and(|users| !users.iter().any(|user| user.contains(text)));
    wait::until_every(POLL_INTERVAL, PATIENCE, || is_gone().then_some(()))
        .with_context(|| format!("space: {} still lists an account with {text}", site.name()))
}

/// The messages in each file.
fn stored(site: &Site) -> Result<Vec<BTreeSet<MessageId>>> {
    let mut found = Vec::new();
    for volume in site.mail_volumes() {
        search(&volume, &mut found)?;
    }
    if let Some(bucket) = &site.bucket {
        search(Path::new(&bucket.path("data/mail")), &mut found)?;
    }
    Ok(found)
}

/// Skips uploads and what is set aside, which stay longer, and the files that vanish meanwhile.
fn search(directory: &Path, found: &mut Vec<BTreeSet<MessageId>>) -> Result<()> {
    for entry in fs::read_dir(directory).into_iter().flatten() {
        let path = entry?.path();
        if path.is_dir() && !path.ends_with(".roost/aside") && !path.ends_with(".roost/jmap") {
            search(&path, found)?;
        } else if let Ok(content) = fs::read(&path) {
            let content = String::from_utf8_lossy(&content);
            let numbers = content.split(TEXT_PREFIX).skip(1).filter_map(|rest| rest.split_once('.'));
            found.push(numbers.filter_map(|(number, _)| number.parse().ok()).collect());
        }
    }
    Ok(())
}

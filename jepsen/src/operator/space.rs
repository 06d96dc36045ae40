//! Checks that removed mail leaves the volumes and the bucket, once the time for which it is kept has passed.
//!
//! The messages are too small for a comparison of sizes, so the files are searched for their texts. That leaves out an
//! encrypted site. An mdbox file is not rewritten for so little, so it may stay while it has any mail that is kept.
//! A dbox file stays until the clock has passed its number, which runs ahead while more than one file a second is made.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Result, bail};
use testkit::wait;

use super::actions::{remove_copies, remove_former_stores};
use super::audit::{Exports, POLL_INTERVAL};
use super::clients::TEXT_PREFIX;
use super::model::{Account, MessageId};
use super::run::Run;
use super::site::{PATIENCE, Site};
use super::volumes::entries;
use crate::site::node::faketime;

/// Longer than removed mail and deleted accounts stay, and less than what Roost and S3 take for a wrong clock.
pub(super) const LATER_S: u32 = 720;
/// How long a body stays after its removal.
const READERS_S: u32 = 300;
pub(super) const KEEP_DELETED: &str = "600s";
/// Until a run is this old, no deleted account expires during an action.
pub(super) const UNDELETE_WITHIN: Duration = Duration::from_secs(420);

/// The sites' clocks stay ahead afterwards.
pub(super) fn check(run: &mut Run) -> Result<()> {
    if faketime().is_none() || run.sites.iter().all(|site| site.settings.is_encrypted) {
        return Ok(());
    }

    run.audit_and_pause()?;
    run.sites.iter().try_for_each(remove_copies)?;
    run.sites.iter().try_for_each(remove_former_stores)?;
    let purged_below = UNIX_EPOCH.elapsed()?.as_secs() + u64::from(LATER_S - READERS_S);
    purge_later(run)?;

    for site in run.sites.iter().filter(|site| !site.settings.is_encrypted) {
        let kept = run.export_all(site)?;

        // Deleted accounts expire in the background.
        let surplus = || surplus(run, site, &kept, purged_below);
        let is_tidy = || surplus().is_ok_and(|surplus| surplus.is_empty()).then_some(());
        if wait::until_every(POLL_INTERVAL, PATIENCE, is_tidy).is_none() {
            bail!("space: {} still stores {}", site.name(), surplus()?.join("; "));
        }
    }
    Ok(())
}

/// Describes the messages that should have left the site.
fn surplus(run: &Run, site: &Site, kept: &Exports, purged_below: u64) -> Result<Vec<String>> {
    let due =
        stored(site)?.into_iter().filter(|file| file.dbox_number.is_none_or(|number| number < purged_below));
    let unused =
        due.map(|file| file.messages).filter(|messages| !messages.iter().any(|id| kept.contains(*id)));

    let model = run.model();
    let is_due = |id: &MessageId| {
        let message = &model.messages[*id];
        let owner = &model.people[message.owner];
        let is_adopted = message.was_with_dovecot && owner.account == Account::Live;
        // What a hold has kept may stay for `mail.hold`. A hold on a name also keeps its deleted accounts.
        let is_name_held = model.people.iter().any(|person| person.is_held && person.name == owner.name);
        let is_held = owner.was_held || (site.settings.keep_deleted.is_some() && is_name_held);
        !is_held && !is_adopted
    };
    Ok(unused.flatten().filter(is_due).map(|id| model.describe(id)).collect())
}

fn purge_later(run: &mut Run) -> Result<()> {
    for site in &mut run.sites {
        site.stop()?;
    }
    for site in &mut run.sites {
        site.clock_ahead_s = LATER_S;
        site.start()?;
    }

    run.audit_and_pause()?;
    run.sites.iter().try_for_each(|site| site.roost("purge -A").map(drop))
}

struct StoredFile {
    dbox_number: Option<u64>,
    messages: BTreeSet<MessageId>,
}

fn stored(site: &Site) -> Result<Vec<StoredFile>> {
    let held = held_on_other_volumes(site);
    let mut found = Vec::new();
    for volume in site.mail_volumes() {
        search(&volume, &held, &mut found)?;
    }
    if let Some(bucket) = site.bucket.as_ref().filter(|_| !site.was_emptied) {
        search(Path::new(&bucket.path("data/mail")), &held, &mut found)?;
    }
    Ok(found)
}

/// Whether a directory's files stay for longer: uploads, and what is set aside for `mail.hold`.
fn stays_longer(directory: &Path) -> bool {
    let is_aside = directory.parent().is_some_and(|parent| parent.ends_with(".roost/aside"));
    let is_deleted_account = directory.extension().is_some_and(|extension| extension == "account");
    directory.ends_with(".roost/jmap") || (is_aside && !is_deleted_account)
}

/// The names of the directories in which what is set aside for `mail.hold` stays on its volume.
fn held_on_other_volumes(site: &Site) -> Vec<OsString> {
    let asides = site.mail_volumes().into_iter().flat_map(|volume| entries(&volume.join(".roost/aside")));
    let notes = asides.filter(|aside| stays_longer(aside)).flat_map(|aside| entries(&aside));
    notes
        .filter(|note| note.extension().is_some_and(|extension| extension == "elsewhere"))
        .filter_map(|note| note.file_stem().map(ToOwned::to_owned))
        .collect()
}

/// Skips the directories in `held`, and the files that vanish meanwhile.
fn search(directory: &Path, held: &[OsString], found: &mut Vec<StoredFile>) -> Result<()> {
    for entry in fs::read_dir(directory).into_iter().flatten() {
        let path = entry?.path();
        if path.is_dir() && !stays_longer(&path) && !held.iter().any(|name| path.ends_with(name)) {
            search(&path, held, found)?;
        } else if let Ok(content) = fs::read(&path) {
            let content = String::from_utf8_lossy(&content);
            let numbers = content.split(TEXT_PREFIX).skip(1).filter_map(|rest| rest.split_once('.'));
            let messages = numbers.filter_map(|(number, _)| number.parse().ok()).collect();
            found.push(StoredFile { dbox_number: dbox_number(&path), messages });
        }
    }
    Ok(())
}

fn dbox_number(path: &Path) -> Option<u64> {
    let name = path.file_name()?.to_str()?;
    name.strip_prefix("u.").or_else(|| name.strip_prefix("m."))?.parse().ok()
}

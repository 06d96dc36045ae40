//! Commands that rewrite the mail of all accounts (`docs/features/storage.md` and `encryption.md`).

use anyhow::Result;

use super::Step;
use crate::operator::run::Run;
use crate::operator::settings::{FILE_FORMATS, OBJECTS};

pub(super) fn convert(run: &mut Run) -> Result<Step> {
    let site = run.pick_running_site();
    let site = &run.sites[site];
    let format = if site.bucket.is_some() && run.rng.once_in(2) {
        OBJECTS
    } else {
        FILE_FORMATS[run.rng.index(FILE_FORMATS.len())]
    };

    site.roost(&format!("convert -A --to {format}"))?;
    Ok(Step::Taken)
}

pub(super) fn altmove(run: &mut Run) -> Result<Step> {
    let site = run.pick_running_site();
    run.sites[site].roost("altmove -A --before 2100-01-01")?;

    if run.rng.once_in(4) {
        run.sites[site].roost("altmove -A --reverse")?;
    }
    Ok(Step::Taken)
}

pub(super) fn purge(run: &mut Run) -> Result<Step> {
    let site = run.pick_running_site();
    run.sites[site].roost("purge -A")?;
    Ok(Step::Taken)
}

pub(super) fn replace_key(run: &mut Run) -> Result<Step> {
    let site = run.pick_running_site();
    if !run.sites[site].settings.is_encrypted {
        return Ok(Step::NotApplicable);
    }
    run.wait_for_pending_site()?;

    let has_kept_accounts = run.model().people.iter().any(|person| person.can_return);
    let site = &mut run.sites[site];
    site.stop()?;
    site.note("add a key, and encrypt with it");
    site.add_key();
    site.start()?;

    site.roost(&format!("convert -A --to {}", site.settings.format))?;
    if has_kept_accounts {
        return Ok(Step::Taken);
    }

    site.stop()?;
    site.note("remove the old keys");
    site.keys.start = site.keys.end - 1;
    site.start()?;
    Ok(Step::Taken)
}

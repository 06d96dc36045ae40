//! The operator works on the homes: tidies the volume, and moves a user to another server and back
//! (`docs/features/users.md` and `docs/migrate/switching.md`).

use std::collections::BTreeSet;
use std::fs;

use anyhow::Result;

use super::Step;
use crate::operator::audit::list_accounts;
use crate::operator::clients::Task;
use crate::operator::model::address;
use crate::operator::run::{Run, Target};
use crate::operator::settings::FILE_FORMATS;
use crate::operator::site::create_empty;

/// Removes the default homes of the names that neither a user nor an account has any more, once all is well.
pub(super) fn remove_old_directories(run: &mut Run) -> Result<Step> {
    let people = run.model().people.clone();
    let former: BTreeSet<String> =
        people.iter().flat_map(|person| &person.former_names).map(|name| address(name)).collect();
    if former.is_empty() {
        return Ok(Step::NotApplicable);
    }
    run.audit_and_pause()?;

    for site in &run.sites {
        for name in former.difference(&list_accounts(site)?) {
            let (local, domain) = name.split_once('@').unwrap_or_default();
            let home = site.dir.join("mail").join(domain).join(local);
            if home.exists() {
                site.note(&format!("rm -rf {}", home.display()));
                fs::remove_dir_all(home)?;
            }
        }
    }
    run.audit()?;
    Ok(Step::Taken)
}

/// The model is not told, so the audit demands all of the mail.
pub(super) fn hand_back_and_adopt(run: &mut Run) -> Result<Step> {
    let Some(Target { person, site }) = run.pick_target(|person| !person.has_left && !person.is_held) else {
        return Ok(Step::NotApplicable);
    };
    run.clients.insist(site, &person, Task::Append)?;
    run.audit_and_pause()?;

    let user = person.address();
    let format = FILE_FORMATS[run.rng.index(FILE_FORMATS.len())];
    create_empty(&run.sites[site].dir.join("other-server"))?;
    run.sites[site].roost(&format!("release {user} --hand-back --to {format} other-server"))?;
    run.model().people[person.id].app_password = None;

    run.clients.resume();
    run.sites[site].roost(&format!("adopt other-server --user {user}"))?;
    run.audit()?;
    Ok(Step::Taken)
}

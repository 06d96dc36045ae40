//! The operator works on the homes: tidies the volume, and moves a user to another server and back
//! (`docs/features/users.md` and `docs/migrate/several-servers.md`).

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;

use super::Step;
use crate::operator::clients::Task;
use crate::operator::model::address;
use crate::operator::run::{Run, Target};
use crate::operator::settings::FILE_FORMATS;
use crate::operator::site::{Site, create_empty};

/// How deep in a volume a user's directory can be.
const DEPTH_MAX: usize = 4;

/// Removes the directories of former names and domains on all volumes, as far as the manual allows it: all is well, and
/// `roost account list` shows no place in them.
pub(super) fn remove_old_directories(run: &mut Run) -> Result<Step> {
    let people = run.model().people.clone();
    let mut former: BTreeSet<&String> = people.iter().flat_map(|person| &person.former_names).collect();
    former.retain(|name| people.iter().all(|person| person.name != **name));
    if former.is_empty() {
        return Ok(Step::NotApplicable);
    }
    run.audit()?;

    let mut labels = BTreeSet::new();
    for name in former {
        labels.insert(address(name));
        labels.insert(name.split_once('@').map_or(name.as_str(), |(_, domain)| domain).to_owned());
    }

    for site in &run.sites {
        let places = listed_places(site)?;
        for volume in site.mail_volumes() {
            for directory in find_directories(&volume, &|name| labels.contains(name))? {
                if !places.iter().any(|place| place.starts_with(&directory)) {
                    site.note(&format!("rm -rf {}", directory.display()));
                    fs::remove_dir_all(directory)?;
                }
            }
        }
    }
    run.audit()?;
    Ok(Step::Taken)
}

fn listed_places(site: &Site) -> Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for account in site.query("account list")?.as_array().into_iter().flatten() {
        let places = account["places"].as_array().into_iter().flatten().map(|place| &place["path"]);
        paths.extend(places.chain([&account["home"]]).filter_map(|path| path.as_str().map(PathBuf::from)));
    }
    Ok(paths)
}

/// Finds the directories with a wanted name, outside Roost's own.
pub(super) fn find_directories(volume: &Path, is_wanted: &dyn Fn(&str) -> bool) -> Result<Vec<PathBuf>> {
    find_below(volume, is_wanted, DEPTH_MAX)
}

fn find_below(parent: &Path, is_wanted: &dyn Fn(&str) -> bool, depth: usize) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(parent).into_iter().flatten() {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name == ".roost" || !entry.file_type()?.is_dir() {
            continue;
        }

        if is_wanted(&name) {
            found.push(entry.path());
        } else if depth > 1 {
            found.extend(find_below(&entry.path(), is_wanted, depth - 1)?);
        }
    }
    Ok(found)
}

/// The model is not told, so the audit demands all of the mail.
pub(super) fn hand_back_and_adopt(run: &mut Run) -> Result<Step> {
    let Some(Target { person, site }) = run.pick_target(|person| !person.has_left && !person.is_protected())
    else {
        return Ok(Step::NotApplicable);
    };
    run.clients.insist(site, &person, Task::Append)?;
    run.audit_and_spare(person.id)?;

    let user = person.address();
    let format = FILE_FORMATS[run.rng.index(FILE_FORMATS.len())];
    let release = || {
        create_empty(&run.sites[site].dir.join("other-server"))?;
        run.sites[site].roost(&format!("release {user} --hand-back --to {format} other-server"))
    };
    // An interrupted export has to be removed first.
    match release() {
        Err(error) if format!("{error:#}").contains("remove that directory") => drop(release()?),
        // The restarted node has finished the hand-back by itself.
        Err(error)
            if ["after an interruption", "has no account"]
                .iter()
                .all(|it| format!("{error:#}").contains(it)) => {}
        outcome => drop(outcome?),
    }
    run.model().people[person.id].app_password = None;
    run.forget_backups();

    run.clients.resume();
    run.sites[site].roost(&format!("adopt other-server --user {user}"))?;
    run.audit()?;
    Ok(Step::Taken)
}

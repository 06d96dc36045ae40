//! Removes the backups that have expired.
//!
//! Invariants:
//! - A backup goes only after the later one that replaces it has been verified.
//! - No body goes while a manifest stays whose list of bodies cannot be read.

use std::collections::HashSet;

use crate::error::or_note;
use crate::manifest::Manifest;
use crate::names::StoredFile;
use crate::repack::Repacker;
use crate::{AccountKey, Bodies, BodyId, Error, Keep, Protection, Repository, Result};

#[derive(Clone, Copy, Debug)]
pub struct PruneRules {
    pub keep: Keep,
    pub now_us: u64,
    /// When this generation was deleted, if the catalog has a record of that.
    pub deleted_at_us: Option<u64>,
    /// What protects the account now. With `None`, its newest backup says.
    pub protection: Option<Protection>,
}

#[derive(Debug, Default)]
pub struct Pruned {
    /// A legal hold has kept everything.
    pub is_held: bool,
    pub kept_backups: u64,
    pub removed_backups: u64,
    pub removed_files: u64,
    pub removed_bytes: u64,
    pub written_bytes: u64,
    /// The size of the packs that have been replaced. A prune removes them an hour later or more, so that a running
    /// copy of the destination gets either them or their replacements.
    pub replaced_bytes: u64,
    /// Unreadable files, which stay together with whatever they may need.
    pub problems: Vec<Error>,
}

#[derive(Default)]
struct Selection<'a> {
    expired: Vec<&'a StoredFile>,
    needed: HashSet<BodyId>,
    /// The errors of manifests that stay.
    unreadable: Vec<Error>,
}

impl Repository {
    pub fn prune(&self, account: AccountKey, rules: &PruneRules) -> Result<Pruned> {
        self.require_writable()?;
        let directory = account.directory();
        let files = self.files(&directory)?;
        let mut pruned = Pruned { kept_backups: files.manifests.len() as u64, ..Pruned::default() };
        self.remove(&directory, &files.temporary, &mut pruned)?;

        let last_us = files.manifests.last().or(files.packs.last()).map_or(0, |file| file.id.time_us);
        let has_ended =
            rules.deleted_at_us.is_some_and(|at_us| !rules.keep.reaches(at_us.max(last_us), rules.now_us));

        let mut newest = None;
        if let Some(file) = files.manifests.last() {
            newest = or_note(Manifest::open_verified(self, file), &mut pruned.problems)?;
            if newest.is_none() {
                if has_ended {
                    pruned.problems.insert(0, unknown_retention(&directory));
                } else if rules.deleted_at_us.is_none() {
                    self.request_repair(account)?;
                }
                return Ok(pruned);
            }
        }
        let recorded = newest.as_ref().map(|newest| newest.summary.description.protection);
        let protection = rules.protection.or(recorded).unwrap_or_default();
        if protection.is_held {
            return Ok(Pruned { is_held: true, ..pruned });
        }

        let until_us = (!has_ended).then_some(u64::MAX);
        let selection = self.select(&files.manifests, until_us, rules, protection)?;
        pruned.removed_backups = selection.expired.len() as u64;
        pruned.kept_backups -= pruned.removed_backups;
        self.remove(&directory, selection.expired.into_iter().rev(), &mut pruned)?;

        if !selection.unreadable.is_empty() {
            pruned.problems = selection.unreadable;
        } else if has_ended && pruned.kept_backups == 0 {
            if self.needs_repair(account)? {
                self.end_repair(account)?;
            }
            self.remove(&directory, &files.packs, &mut pruned)?;
            self.tree.remove_directory(&directory)?;
        } else if let Some(newest) = newest {
            let stored = Bodies::open(self, account, &files.packs)?;
            let repacker = Repacker {
                repository: self,
                account,
                now_us: rules.now_us,
                newest,
                needed: selection.needed,
                stored,
            };
            repacker.run(&mut pruned)?;
        }
        Ok(pruned)
    }

    /// `until_us` is the end of the newest backup's time in force, or `None` if only a retention period keeps any.
    fn select<'a>(
        &self,
        manifests: &'a [StoredFile],
        mut until_us: Option<u64>,
        rules: &PruneRules,
        protection: Protection,
    ) -> Result<Selection<'a>> {
        let seconds = |time_us: u64| (time_us / 1_000_000).cast_signed();
        let retained_since = seconds(rules.now_us).saturating_sub_unsigned(protection.retention.as_secs());
        let is_retained = |date: i64| !protection.retention.is_zero() && date >= retained_since;
        let covers = |file: &StoredFile, until_us| rules.keep.covers(file.id.time_us, until_us, rules.now_us);

        let mut selection = Selection::default();
        for (number, file) in manifests.iter().enumerate().rev() {
            let is_in_force = until_us.is_some_and(|until_us| covers(file, until_us));
            // The state is most of a manifest, so it is read only if a removal depends on it.
            let ends_another =
                manifests[..number].last().is_some_and(|earlier| !covers(earlier, file.id.time_us));
            let open = if ends_another { Manifest::open_verified } else { Manifest::open };

            match open(self, file) {
                Ok(Manifest { bodies, .. }) => {
                    let mut retained = bodies.saved.iter().filter(|body| is_retained(body.save_date));
                    if is_in_force || retained.any(|body| !selection.needed.contains(&body.id)) {
                        selection.needed.extend(bodies.all().map(|body| body.id));
                    } else {
                        selection.expired.push(file);
                    }
                    until_us = until_us.and(Some(file.id.time_us));
                }
                Err(error) if !error.is_unreadable() => return Err(error),
                Err(error) if is_in_force || is_retained(seconds(file.id.time_us)) => {
                    selection.unreadable.push(error)
                }
                Err(_) => selection.expired.push(file),
            }
        }
        Ok(selection)
    }

    pub(crate) fn remove<'a>(
        &self,
        directory: &str,
        files: impl IntoIterator<Item = &'a StoredFile>,
        pruned: &mut Pruned,
    ) -> Result<()> {
        let mut names = Vec::new();
        for file in files {
            names.push(file.name().to_owned());
            pruned.removed_files += 1;
            pruned.removed_bytes += file.size;
        }

        if !names.is_empty() {
            self.tree.remove(directory, &names)?;
        }
        Ok(())
    }
}

fn unknown_retention(directory: &str) -> Error {
    let why = "the last backup of this deleted account is unreadable, so its retention period is unknown; \
               remove the directory if the mail may go";
    nfs_compat::Error::new("prune", directory.as_ref(), std::io::Error::other(why)).into()
}

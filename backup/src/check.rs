//! Reads and verifies every file. It needs no lock: a file that vanishes meanwhile has been pruned.
//!
//! If the backups were opened for writing, an account gets a note if the next backup can repair its damage.

use std::collections::{BTreeMap, BTreeSet};

use crate::error::or_note;
use crate::manifest::Manifest;
use crate::names::{MANIFEST, RUNS};
use crate::{AccountKey, BodyId, Error, FileId, Repository, Result};

#[derive(Debug, Default)]
pub struct Checked {
    pub backups: u64,
    pub files: u64,
    pub bytes: u64,
    /// Files that are damaged or missing ([`Error::is_damage`]) or lack their key, and a failure to ask for the repair.
    pub problems: Vec<Error>,
    pub lost: Vec<LostBody>,
    /// Unreadable files that later ones have replaced. A prune removes them in time.
    pub replaced: Vec<Error>,
}

/// A body that was saved, and has no sound copy.
#[derive(Debug, PartialEq, Eq)]
pub struct LostBody {
    pub body: BodyId,
    /// The newest backup that needs it.
    pub backup: FileId,
}

impl Checked {
    pub fn is_damaged(&self) -> bool {
        !self.lost.is_empty() || self.problems.iter().any(Error::is_damage)
    }

    fn ignore_pruned(&mut self) {
        for errors in [&mut self.problems, &mut self.replaced] {
            errors.retain(|error| !matches!(error, Error::Missing(_)));
        }
    }
}

impl Repository {
    pub fn check(&self, account: AccountKey) -> Result<Checked> {
        let manifests = self.files(&account.directory())?.manifests;
        let mut stored = self.bodies(account)?;
        stored.verify(|_| true)?;
        if stored.is_outdated() {
            stored = self.bodies(account)?;
            stored.verify(|_| true)?;
        }

        let mut checked = Checked { backups: manifests.len() as u64, ..Checked::default() };
        for file in manifests.iter().chain(stored.packs.iter().map(|pack| &pack.file)) {
            checked.files += 1;
            checked.bytes += file.size;
        }

        let mut lost = BTreeMap::new();
        let mut needed_packs = BTreeSet::new();
        let mut newest = None;
        for file in &manifests {
            newest = or_note(Manifest::open_verified(self, file), &mut checked.problems)?;
            for body in newest.iter().flat_map(|manifest| &manifest.bodies.saved) {
                needed_packs
                    .extend(body.id.parts().map_while(|part| stored.primary(part)).map(|copy| copy.pack()));
                if !stored.contains(body.id) {
                    lost.insert(body.id, file.id);
                }
            }
        }

        let has_all_bodies = lost.is_empty();
        for (number, pack) in stored.packs.iter().enumerate() {
            if has_all_bodies && !needed_packs.contains(&number) {
                checked.replaced.extend(pack.fault.clone());
            } else {
                checked.problems.extend(pack.fault.clone());
            }
        }
        if stored.missing_key().is_none() {
            checked.lost = lost.into_iter().map(|(body, backup)| LostBody { body, backup }).collect();
        }

        checked.ignore_pruned();
        let is_repairable = newest.is_none_or(|newest| !stored.repairable(&newest.bodies).is_empty());
        if is_repairable && (checked.is_damaged() || !has_all_bodies) {
            checked.problems.extend(self.request_repair(account).err());
        }
        Ok(checked)
    }

    /// Checks the marker and the run files, and that the backups of the last runs exist.
    pub fn check_runs(&self) -> Result<Checked> {
        let mut checked = Checked::default();
        let mut generations = BTreeMap::new();
        let mut nodes = BTreeSet::new();
        for file in self.files(RUNS)?.runs.iter().rev() {
            checked.files += 1;
            checked.bytes += file.size;
            let read = self.read_run(file, &mut |entry| {
                if entry.record.generation() > 0 {
                    generations.entry(entry.record.id()).or_insert(entry.record.generation());
                }
            });
            let is_last = nodes.insert(file.id.tag);
            or_note(read, if is_last { &mut checked.problems } else { &mut checked.replaced })?;
        }
        checked.ignore_pruned();
        checked.problems.extend(self.site().err());

        let mut seen = BTreeSet::new();
        for row in self.last_runs()?.into_iter().flat_map(|run| run.accounts) {
            let account = row.account;
            let is_deleted =
                generations.get(&account.id).is_some_and(|current| *current > account.generation);
            if !is_deleted && seen.insert(account) && self.backups(account)?.last() < Some(&row.backup) {
                checked.problems.push(Error::Missing(format!(
                    "{}/{}",
                    account.directory(),
                    row.backup.name(MANIFEST)
                )));
                checked.problems.extend(self.request_repair(account).err());
            }
        }
        Ok(checked)
    }
}

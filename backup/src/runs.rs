//! Run files: what one node knew at the end of one run. Their values are the [`Run`], the earlier runs
//! whose key the node lacked, and the catalog's entries.
//!
//! They spare the next run from looking at unchanged accounts, and record deletions. A restore works without them.

use std::collections::{BTreeMap, BTreeSet};

use catalog::{Entry, Table};
use model::ContentId;
use serde::{Deserialize, Serialize};

use crate::block::{BlockReader, BlockWriter};
use crate::error::if_readable;
use crate::keep::DAY_US;
use crate::names::{RUN, RUNS, StoredFile};
use crate::{AccountKey, Error, FileId, Keep, Pruned, Repository, Result};

/// The catalog is stored in lists of this length, and ends with an empty one.
const ENTRIES_PER_VALUE: usize = 2048;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    pub node: String,
    /// When the catalog was taken.
    pub time_us: u64,
    pub accounts: Vec<RunAccount>,
    /// Whatever else the caller wants to remember.
    pub extra: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunAccount {
    pub account: AccountKey,
    pub backup: FileId,
    /// Tells the caller whether the account has changed since.
    pub mark: Vec<u8>,
}

pub struct SavedCatalog {
    pub table: Table,
    /// [`Repository::accounts`]. Some may have no backup that is old enough.
    pub accounts: Vec<AccountKey>,
    /// Unreadable files. The table may lack what only they have.
    pub problems: Vec<Error>,
}

/// How reading the catalog from the runs went.
#[derive(Default)]
struct Gathered {
    has_run: bool,
    /// The errors of the runs after the last readable one.
    problems: Vec<Error>,
    /// The runs that must be read once their key is back.
    locked: Vec<FileId>,
}

/// The newest file of each node, newest first.
fn newest_of_nodes(runs: &[StoredFile]) -> impl Iterator<Item = &StoredFile> {
    let mut nodes = BTreeSet::new();
    runs.iter().rev().filter(move |file| nodes.insert(file.id.tag))
}

impl Repository {
    /// Also carries over the deletions and renames of the run before, which an empty site would otherwise bury.
    pub fn write_run(&self, run: &Run, catalog: impl IntoIterator<Item = Entry>) -> Result<()> {
        self.require_writable()?;
        let runs = self.files(RUNS)?.runs;
        let mut carried = BTreeMap::new();
        let gathered = self.gather(&runs, &mut |entry| {
            if !entry.record.deletions.is_empty() || !entry.record.namings.is_empty() {
                carried.entry(entry.record.key.clone()).or_insert_with(|| entry.clone()).merge(entry);
            }
        })?;

        let sequence = runs.last().map_or(1, |file| file.id.sequence.saturating_add(1));
        let hash = ContentId::of(run.node.as_bytes());
        let tag = u64::from_be_bytes(std::array::from_fn(|at| hash.as_bytes()[at]));
        let mut file =
            BlockWriter::new(self, RUNS, &FileId { sequence, time_us: run.time_us, tag }.name(RUN))?;
        file.value(run)?;
        file.value(&gathered.locked)?;

        let merged = catalog.into_iter().map(|mut entry| {
            if let Some(earlier) = carried.remove(&entry.record.key) {
                entry.merge(earlier);
            }
            entry
        });
        write_entries(&mut file, merged)?;
        write_entries(&mut file, carried.into_values())?;
        file.value(&Vec::<Entry>::new())?;

        self.tree.create_directory(RUNS)?;
        file.finish().map(drop)
    }

    /// Reads the catalog of the last readable run, and of the runs that its writer could not read.
    fn gather(&self, runs: &[StoredFile], take: &mut dyn FnMut(Entry)) -> Result<Gathered> {
        let mut gathered = Gathered::default();
        let mut wanted = BTreeSet::new();
        for file in runs.iter().rev() {
            if gathered.has_run && !wanted.contains(&file.id) {
                continue;
            }
            match self.read_run(file, take) {
                Ok(locked) => {
                    gathered.has_run = true;
                    wanted.extend(locked);
                }
                Err(error) if error.is_unreadable() => {
                    if !error.is_damage() {
                        gathered.locked.push(file.id);
                    }
                    if !gathered.has_run {
                        gathered.problems.push(error);
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Ok(gathered)
    }

    /// Returns the runs whose key the writer lacked.
    pub(crate) fn read_run(&self, file: &StoredFile, take: &mut dyn FnMut(Entry)) -> Result<Vec<FileId>> {
        let mut reader = BlockReader::new(self, file);
        reader.value::<Run>()?;
        let locked = reader.value()?;
        loop {
            let entries: Vec<Entry> = reader.value()?;
            if entries.is_empty() {
                reader.skip_rest()?;
                return Ok(locked);
            }
            for entry in entries {
                take(entry);
            }
        }
    }

    /// The last run of each node, newest first. One that is unreadable or was not written with the current key is left
    /// out, so that its accounts are saved again. See also [`Self::accounts_to_repair`].
    pub fn last_runs(&self) -> Result<Vec<Run>> {
        let mut runs = Vec::new();
        for file in newest_of_nodes(&self.files(RUNS)?.runs) {
            let mut reader = BlockReader::new(self, file);
            if let Some(run) = if_readable(reader.value())?
                && reader.key == self.cipher.key()
            {
                runs.push(run);
            }
        }
        Ok(runs)
    }

    /// The catalog of the last run that is not later than `at_us`. Manifests supply the accounts that it lacks.
    pub fn catalog_at(&self, at_us: Option<u64>) -> Result<SavedCatalog> {
        let at_us = at_us.unwrap_or(u64::MAX);
        let mut runs = self.files(RUNS)?.runs;
        runs.retain(|file| file.id.time_us <= at_us);

        let mut table = Table::default();
        let Gathered { has_run, mut problems, .. } = self.gather(&runs, &mut |entry| {
            table.merge(entry);
        })?;
        if !has_run && let Some(no_key) = problems.iter().find(|problem| !problem.is_damage()) {
            return Err(no_key.clone());
        }

        let is_outdated = !problems.is_empty();
        let accounts = self.accounts()?;
        for account in &accounts {
            let created = table.get(account.id).and_then(|entry| entry.record.created);
            if (is_outdated || created.is_none_or(|created| created.generation < account.generation))
                && let Some(entry) = self.last_entry(*account, at_us, &mut problems)?
            {
                table.merge(entry);
            }
        }
        Ok(SavedCatalog { table, accounts, problems })
    }

    /// Removes the run files that have expired. Any node may do so at any time.
    pub fn prune_runs(&self, keep: Keep, now_us: u64) -> Result<Pruned> {
        self.require_writable()?;
        let files = self.files(RUNS)?;
        let mut wanted: BTreeSet<_> = newest_of_nodes(&files.runs).map(|file| file.id).collect();
        let mut pruned = Pruned::default();
        let mut expired: Vec<_> =
            files.temporary.iter().filter(|file| file.id.time_us.abs_diff(now_us) > DAY_US).collect();

        let mut until_us = u64::MAX;
        for file in files.runs.iter().rev() {
            let time_us = file.id.time_us;
            let is_wanted = wanted.contains(&file.id) && keep.reaches(time_us, now_us);
            if !is_wanted && !keep.covers(time_us, until_us, now_us) {
                expired.push(file);
            } else if let Some(locked) = if_readable(self.read_run(file, &mut drop))? {
                wanted.extend(locked);
                until_us = time_us;
            }
        }

        self.remove(RUNS, expired, &mut pruned)?;
        Ok(pruned)
    }
}

fn write_entries(file: &mut BlockWriter<'_>, entries: impl Iterator<Item = Entry>) -> Result<()> {
    let mut entries = entries.peekable();
    while entries.peek().is_some() {
        file.value(&entries.by_ref().take(ENTRIES_PER_VALUE).collect::<Vec<_>>())?;
    }
    Ok(())
}

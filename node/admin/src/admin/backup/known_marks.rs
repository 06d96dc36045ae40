//! The change marks of all nodes' last runs, so that a restart or a new owner opens no unchanged account.
//!
//! A row's mark is the time of the run that last confirmed it, followed by the hash. After an incomplete backup it has
//! no hash. A node repeats its rows until another node has a later one.

use std::collections::BTreeMap;

use backup::{AccountKey, FileId, Repository, Run, RunAccount};
use model::ContentId;

const TIME_BYTES: usize = size_of::<u64>();

pub(super) struct KnownMarks {
    node: String,
    time_us: u64,
    rows: BTreeMap<AccountKey, KnownRow>,
}

#[derive(PartialEq, PartialOrd)]
struct KnownRow {
    backup: FileId,
    mark: Vec<u8>,
    is_own: bool,
}

impl KnownMarks {
    /// Blocking.
    pub(super) fn load(repository: &Repository, node: u8, time_us: u64) -> backup::Result<Self> {
        let node = node.to_string();
        let mut rows = BTreeMap::new();
        for run in repository.last_runs()? {
            for RunAccount { account, backup, mark } in run.accounts {
                let row = KnownRow { backup, mark, is_own: run.node == node };
                if rows.get(&account).is_none_or(|known| *known < row) {
                    rows.insert(account, row);
                }
            }
        }

        let present = repository.accounts()?;
        let damaged = repository.accounts_to_repair()?;
        for (account, row) in &mut rows {
            if damaged.contains(account) || present.binary_search(account).is_err() {
                row.mark.truncate(TIME_BYTES);
            }
        }
        Ok(Self { node, time_us, rows })
    }

    pub(super) fn has_row(&self, account: AccountKey) -> bool {
        self.rows.contains_key(&account)
    }

    /// Returns whether the account still has the mark of its last backup.
    pub(super) fn confirm(&mut self, account: AccountKey, hash: ContentId) -> bool {
        let Some(row) = self.rows.get(&account) else { return false };
        let is_unchanged = row.mark.get(TIME_BYTES..) == Some(hash.as_bytes());
        if is_unchanged {
            self.record(account, row.backup, Some(hash));
        }
        is_unchanged
    }

    pub(super) fn record(&mut self, account: AccountKey, backup: FileId, hash: Option<ContentId>) {
        let mut mark = self.time_us.to_be_bytes().to_vec();
        mark.extend(hash.iter().flat_map(|hash| hash.as_bytes()));
        self.rows.insert(account, KnownRow { backup, mark, is_own: true });
    }

    /// This node's rows, without those of deleted accounts.
    pub(super) fn into_run(self, catalog: &catalog::Catalog, time_us: u64) -> Run {
        let mut accounts = Vec::new();
        for (account, KnownRow { backup, mark, is_own }) in self.rows {
            if is_own
                && catalog
                    .read()
                    .get(account.id)
                    .is_none_or(|entry| entry.record.generation() <= account.generation)
            {
                accounts.push(RunAccount { account, backup, mark });
            }
        }
        Run { node: self.node, time_us, accounts, extra: Vec::new() }
    }
}

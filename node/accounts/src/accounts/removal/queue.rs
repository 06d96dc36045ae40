//! Mail on its way from a deleted account to another, which may have another owner or need the same home.
//!
//! A transfer is a directory in `ROOT/.roost/transfers`. It has a file for each body, in the site's encoding, and
//! two that describe the target and the messages. It appears and disappears by one rename, and never changes.

use std::path::{Path, PathBuf};
use std::time::Duration;

use auth::UserName;
use catalog::{AccountRecord, AccountRef, DeletionCause, Generation, Table, coding};
use model::{AccountId, ContentId, EntryId, Flag, MailboxName, SiteId};
use nfs_compat::{Error, Fs, Result, publish};
use nfs_compat::{IfPresent as _, remove_auxiliary_tree};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::accounts::homes::files::names;
use crate::time;

const TARGET: &str = "target";
const MESSAGES: &str = "messages";
/// The extension of a transfer that is being removed.
const DONE: &str = "done";
/// Sites that are cut off can merge two accounts into each other.
const MERGES_MAX: usize = 16;

#[derive(Serialize, Deserialize)]
pub struct TransferTarget {
    pub into: Option<AccountRef>,
    /// Gets the mail if `into` is absent or deleted.
    pub otherwise: UserName,
    pub hold: Option<Vec<u8>>,
}

#[derive(Serialize, Deserialize)]
pub struct QueuedMessage {
    /// The id in the target account. It is the same in each attempt and at each site.
    pub entry: EntryId,
    pub mailbox: MailboxName,
    pub flags: Vec<Flag>,
    pub internal_date: i64,
    pub save_date: i64,
    pub size: u64,
    pub wire_size: u64,
    pub content: ContentId,
    /// Only release 0.4.0 reads it.
    pub created_at: SiteId,
}

impl TransferTarget {
    /// The account that gets the mail now.
    pub fn resolve(&self, table: &Table) -> AccountRef {
        let mut next = self.into.clone();
        for _ in 0..MERGES_MAX {
            let Some(into) = next else { break };
            let record = table.entry(&into.key).record;
            if record.generation() <= into.generation {
                return into;
            }
            next = merged_into(&record, into.generation);
        }
        table.named(&self.otherwise).record.current()
    }
}

/// The account that a generation was merged into, if it was.
pub(super) fn merged_into(record: &AccountRecord, generation: Generation) -> Option<AccountRef> {
    record.deletions.iter().filter(|deletion| deletion.of == generation).find_map(|deletion| match &deletion
        .cause
    {
        DeletionCause::Merged { into } => Some(into.clone()),
        DeletionCause::Command | DeletionCause::MissingHome => None,
    })
}

/// All methods block.
#[derive(Clone)]
pub struct Transfer {
    pub directory: PathBuf,
}

impl Transfer {
    /// Starts a transfer outside the queue.
    pub(super) fn begin(fs: &dyn Fs, workspace: &Path, from: AccountId) -> Result<Self> {
        let directory = workspace.join(format!("{}-{:08x}-{from}", time::unix_us(), rand::random::<u32>()));
        fs.create_dir_all(&directory)?;
        Ok(Self { directory })
    }

    pub fn is_from(&self, account: AccountId) -> bool {
        self.directory.to_string_lossy().ends_with(&account.to_string())
    }

    pub fn age(&self) -> Duration {
        let name = self.directory.file_name().unwrap_or_default().to_string_lossy();
        let began_us = name.split('-').next().and_then(|time| time.parse().ok()).unwrap_or(0);
        Duration::from_micros(time::unix_us().saturating_sub(began_us))
    }

    pub fn body_path(&self, message: &QueuedMessage) -> PathBuf {
        self.directory.join(message.entry.to_string())
    }

    /// Durably moves the transfer into the queue.
    pub(super) fn submit(
        self,
        fs: &dyn Fs,
        root: &Path,
        target: &TransferTarget,
        messages: &[QueuedMessage],
    ) -> Result<()> {
        for (name, encoded) in [(TARGET, coding::encode(target)), (MESSAGES, coding::encode(messages))] {
            let encoded = encoded.map_err(|error| Error::new("write", &self.directory, error))?;
            publish(fs, &self.directory, name, &encoded)?;
        }

        let queue = store::paths::transfers(root);
        fs.create_dir_all(&queue)?;
        fs.rename(&self.directory, &queue.join(self.directory.file_name().unwrap_or_default()))?;
        fs.sync_dir(&queue)
    }

    /// The waiting transfers, oldest first.
    pub fn list(fs: &dyn Fs, root: &Path) -> Result<Vec<Self>> {
        let queue = store::paths::transfers(root);
        fs.revalidate(&queue)?;
        let mut names = names(fs, &queue)?;
        names.sort();

        let mut waiting = Vec::new();
        for name in names.iter().filter(|name| !name.starts_with('.')) {
            let directory = queue.join(name);
            if directory.extension().is_some_and(|extension| extension == DONE) {
                // Another node may be doing the same.
                let _ = remove_auxiliary_tree(fs, &directory);
            } else {
                waiting.push(Self { directory });
            }
        }
        Ok(waiting)
    }

    /// Returns `None` if the transfer has been finished.
    pub fn target(&self, fs: &dyn Fs) -> Result<Option<TransferTarget>> {
        self.read(fs, TARGET).if_present()
    }

    pub fn messages(&self, fs: &dyn Fs) -> Result<Vec<QueuedMessage>> {
        self.read(fs, MESSAGES)
    }

    fn read<T: DeserializeOwned>(&self, fs: &dyn Fs, name: &str) -> Result<T> {
        let path = self.directory.join(name);
        coding::decode(&fs.read(&path, u64::MAX)?)
            .map_err(|error| Error::new("read", &path, std::io::Error::other(error)))
    }

    /// Removes a transfer whose messages are all committed.
    pub fn finish(&self, fs: &dyn Fs) -> Result<()> {
        let done = self.directory.with_extension(DONE);
        fs.rename(&self.directory, &done)?;
        fs.sync_dir(done.parent().unwrap_or(&done))?;
        // The next listing tries again.
        let _ = remove_auxiliary_tree(fs, &done);
        Ok(())
    }
}

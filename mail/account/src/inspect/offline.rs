//! Reads an account in another Roost server's mail tree without owning it.
//!
//! Invariants:
//! - Nothing is written, synced or locked, so the other server may be stopped or running.
//! - The result is a consistent state: a checkpoint and all records after it. It may include a change in
//!   progress that is never committed.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

use journal::{JournalItem, JournalListing, ReadError};
use model::{AccountId, AccountState, Epoch, MailboxId, ModSeq};
use nfs_compat::Fs;
use store::body::Body;
use store::dovecot::StoreKind;
use store::format::maildir::base_epoch;
use store::format::{self, Format};
use store::paths::{Home, StorageOptions};

use super::other_server::JournalFacts;
use crate::owner::admin::convert::recorded_format;
use crate::owner::open::{OpenError, newest_readable, replay_after};
use crate::owner::state::AccountImage;
use crate::snapshot::{MessageView, Snapshot};

pub struct OfflineAccount {
    pub state: Arc<AccountState>,
    pub snapshot: Arc<Snapshot>,
    /// The number of files that other programs added to the Maildir since its last scan. They are not
    /// messages yet.
    pub unnamed: u64,
    pub facts: JournalFacts,
    format: Arc<dyn Format>,
}

impl OfflineAccount {
    /// Reads the account in this home directory. Returns `None` if there is no Roost account.
    pub fn read(
        fs: &Arc<dyn Fs>,
        home: &Path,
        storage: &dyn Fn(AccountId) -> StorageOptions,
    ) -> Result<Option<Self>, OpenError> {
        let home = Home::recognise(&**fs, home)?;
        let journal = home.journal();
        let Some(account) = journal::account_of(&**fs, &journal).map_err(to_open_error)? else {
            return Ok(None);
        };
        let home = home.with_storage(storage(account));

        let mut entries = Vec::new();
        for line in JournalListing::new(&**fs, &journal, account).map_err(to_open_error)? {
            if let JournalItem::Record(entry) = line.map_err(to_open_error)? {
                entries.push(entry);
            }
        }

        let up_to = entries.last().map_or(u64::MAX, |last| last.lsn);
        let called = home.home().display().to_string();
        let (image, covered) =
            match (newest_readable(&**fs, &home, (account, &called), up_to, None)?, entries.first()) {
                (Some(found), _) => found,
                // An account's first record, which creates INBOX, identifies its site.
                (None, Some(first)) => (AccountImage::new(account, first.record.dot.rid().site()), 0),
                (None, None) => return Ok(None),
            };

        let last = entries.last().map_or(covered, |last| last.lsn);
        let gap = || OpenError::Durability("records after the last readable checkpoint".into());
        let mut image = replay_after(image, covered, entries, last)?.ok_or_else(gap)?;
        let snapshot =
            image.view_builder.snapshot(&image.state, (model::Epoch::from_u64(0), last), ModSeq::default());

        // The epoch does not matter, because nothing is written.
        let format = match recorded_format(&image.state, &**fs, &home)? {
            Some(converted) => converted.open(fs, &home, Epoch::from_u64(0)),
            None => format::of_account(fs, &home, StoreKind::Maildir, Epoch::from_u64(0))?,
        };
        let unnamed = count_unscanned(&*format, &snapshot)?;
        let facts = JournalFacts::of(&image);
        Ok(Some(Self { state: Arc::new(image.state), snapshot, unnamed, facts, format }))
    }

    /// Whether new mail goes to a Maildir.
    pub fn has_maildir(&self) -> bool {
        self.format.maildir().is_some()
    }

    /// Opens a message's body.
    pub fn open(&self, mailbox: MailboxId, message: &MessageView) -> nfs_compat::Result<Body> {
        self.open_base(mailbox, &message.base)
    }

    /// Opens a body by the base in its entry's header.
    pub fn open_base(&self, mailbox: MailboxId, base: &str) -> nfs_compat::Result<Body> {
        self.format.open(mailbox, base)
    }
}

fn count_unscanned(format: &dyn Format, snapshot: &Snapshot) -> nfs_compat::Result<u64> {
    let mut unnamed = 0;
    for view in snapshot.mailboxes.values().filter_map(|entry| entry.view.as_ref()) {
        let files = match format.list(view.id) {
            // The mailbox's directory has not been created yet.
            Err(error) if error.is_not_found() => continue,
            files => files?,
        };
        let named: HashSet<_> = view.iter().map(|message| message.base.shared()).collect();
        // An unknown file that Roost named is being moved into or out of the mailbox.
        let is_unnamed = |base: &&Arc<str>| base_epoch(base).is_none() && !named.contains(&***base);
        unnamed += files.iter().filter(is_unnamed).count() as u64;
    }
    Ok(unnamed)
}

fn to_open_error(error: ReadError) -> OpenError {
    match error {
        ReadError::Fs(error) => OpenError::Fs(error),
        ReadError::Foreign { .. } => OpenError::Newer(error.to_string()),
        ReadError::Stale { .. } | ReadError::Mismatch { .. } | ReadError::Corrupt(_) => {
            OpenError::Durability(error.to_string())
        }
    }
}

//! Finds the messages of a backup that the account lacks. Blocking.
//!
//! A message is looked for by its UID, then by its text in its own mailbox, and last by its text anywhere.
//!
//! Invariant: a local message whose body is lost stands for none of the backup.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use account::{MailboxView, MessageView, ReadError, Reader, Refused, Snapshot};
use model::{EntryId, MailboxId, Uid};
use nfs_compat::Fs;
use store::body::Body;

use super::{BackupMailbox, Restore, query};
use crate::brain::messages::date_and_size;
use crate::listing::SourceMessage;
use crate::run::SyncError;
use crate::source::local_store::{READ_BYTES, ScannedStore};
use crate::unmatched::{Search, Unmatched};

/// Identifies the text of a message, whatever line ends and encoding it is stored with.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Fingerprint {
    wire_size: u64,
    hash: blake3::Hash,
}

impl Fingerprint {
    fn of(mut body: Body) -> nfs_compat::Result<Self> {
        let mut hasher = blake3::Hasher::new();
        loop {
            let piece = body.read_wire(hasher.count(), READ_BYTES)?;
            if piece.is_empty() {
                return Ok(Self { wire_size: hasher.count(), hash: hasher.finalize() });
            }
            hasher.update(&piece);
        }
    }
}

/// The local message with the same UID, date and size.
pub(super) fn with_same_uid(local: &MailboxView, message: &SourceMessage) -> Option<MessageView> {
    local.by_uid(Uid::new(message.uid)?).filter(|local| message.facts == Some(date_and_size(local)))
}

pub(super) struct Comparison {
    store: Arc<ScannedStore>,
    fs: Arc<dyn Fs>,
    reader: Reader,
    /// Unmatched local messages by wire size. They are read once the backup has a message of that size.
    unread: HashMap<u64, Vec<(MailboxId, MessageView)>>,
    read: Unmatched<Fingerprint>,
}

impl Comparison {
    pub(super) fn new(store: Arc<ScannedStore>, fs: Arc<dyn Fs>, reader: Reader) -> Self {
        Self { store, fs, reader, unread: HashMap::new(), read: Unmatched::default() }
    }

    /// Leaves in each mailbox only the messages to restore.
    pub(super) fn find_missing(
        mut self,
        mut backups: Vec<BackupMailbox>,
        snapshot: &Snapshot,
        restore: &Restore,
    ) -> Result<Vec<BackupMailbox>, SyncError> {
        let mut matched = HashSet::new();
        for backup in &mut backups {
            if let Restore::Import(options) = restore {
                query::retain_matches(backup, &*options.query, &self.store, &*self.fs)?;
            }
            // In a Maildir or an mbox, the UID of a message that no list has yet is a guess.
            if !backup.is_wanted || matches!(*self.store, ScannedStore::Ours(_)) {
                self.match_uids(backup, &mut matched);
            }
        }

        for (_, local) in snapshot.mailboxes.views() {
            for message in local.iter().filter(|message| !matched.contains(&message.entry)) {
                self.unread.entry(message.wire_size).or_default().push((local.id, message));
            }
        }
        for backup in &mut backups {
            if let Some(own) = backup.local.as_ref().map(|local| local.id) {
                self.match_texts(backup, Search::In(own))?;
            }
        }

        if matches!(restore, Restore::InPlace) {
            for backup in backups.iter_mut().filter(|backup| backup.is_wanted) {
                let before = backup.missing.len();
                self.match_texts(backup, Search::Everywhere)?;
                backup.moved = before - backup.missing.len();
            }
        }
        Ok(backups)
    }

    fn match_uids(&self, backup: &mut BackupMailbox, matched: &mut HashSet<EntryId>) {
        let mut missing = std::mem::take(&mut backup.missing);
        if let Some(local) = backup.with_same_uids() {
            missing.retain(|message| {
                let Some(same) = with_same_uid(local, message) else { return true };
                matched.insert(same.entry);
                backup.is_wanted && matches!(self.reader.open(local.id, &same), Err(ReadError::Gone))
            });
        }
        backup.missing = missing;
    }

    fn match_texts(&mut self, backup: &mut BackupMailbox, search: Search) -> Result<(), SyncError> {
        let has_unread = || self.unread.values().flatten().any(|(mailbox, _)| search.covers(*mailbox));
        if backup.missing.is_empty() || !(has_unread() || self.read.has_any(search)) {
            return Ok(());
        }

        for message in std::mem::take(&mut backup.missing) {
            // An unreadable message stays in the plan, so that the attempt to copy it reports it.
            let body = self.store.open(&*self.fs, &backup.source.path, message.uid);
            if let Some(Ok(text)) = body.map(|body| body.and_then(Fingerprint::of)) {
                self.read_local(text.wire_size)?;
                if self.read.take(&text, search) {
                    continue;
                }
            }
            backup.missing.push(message);
        }
        Ok(())
    }

    fn read_local(&mut self, wire_size: u64) -> Result<(), SyncError> {
        for (mailbox, message) in self.unread.remove(&wire_size).unwrap_or_default() {
            match self.reader.open(mailbox, &message).and_then(|body| Ok(Fingerprint::of(body)?)) {
                Ok(text) => self.read.add(text, mailbox),
                Err(ReadError::Gone | ReadError::Failed(_)) => {}
                Err(ReadError::Unavailable(why)) => return Err(Refused::Unavailable(why).into()),
            }
        }
        Ok(())
    }
}

//! Applies the search query of an import to a mailbox of the store. Blocking.

use model::MailboxName;
use nfs_compat::Fs;

use super::{BackupMailbox, MailboxQuery};
use crate::run::SyncError;
use crate::source::local_store::ScannedStore;

/// Drops the messages that do not match. An unreadable one stays, so that the attempt to copy it reports it.
pub(super) fn retain_matches(
    backup: &mut BackupMailbox,
    query: &MailboxQuery,
    store: &ScannedStore,
    fs: &dyn Fs,
) -> Result<(), SyncError> {
    let path = &backup.source.path;
    let unsearchable = || SyncError::Mailbox(format!("{path} cannot be searched"));
    let name = MailboxName::new(path).map_err(|_| unsearchable())?;
    let view = store.view(path).ok_or_else(unsearchable)?;
    let query = query(&name, &view).map_err(SyncError::Mailbox)?;

    let matches = |uid: u32| {
        let message = view.by_uid(model::Uid::new(uid)?)?;
        query.decide(&message).or_else(|| query.matches(&message, store.open(fs, path, uid)?.ok()?).ok())
    };
    backup.missing.retain(|message| matches(message.uid) != Some(false));
    Ok(())
}

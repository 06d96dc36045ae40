//! Finds the store in a Dovecot user's home, so that a home can be given as a source.

use std::collections::BTreeSet;
use std::path::Path;

use model::MailboxName;
use nfs_compat::{EntryKind, Fs};
use store::dovecot::{LegacyStore, Location, read, store_in, stores_in};

use crate::run::SyncError;

/// Names that adoption needs a mail location for.
const FURTHER_STORES: [&str; 2] = ["maildir", ".maildir"];

/// Returns the Maildir, mdbox or sdbox that `path` is or contains. Of several, that is the one with mail.
pub(super) fn find_store(fs: &dyn Fs, path: &Path) -> Result<Option<Location>, SyncError> {
    let is_store = ["cur", "mailboxes", "INBOX"].iter().any(|name| is_directory(fs, &path.join(name)));
    if is_store {
        return Ok(Location::recognise(fs, path)?);
    }

    let mut stores = stores_in(fs, path)?;
    stores.retain(|store| store.root != path);
    for name in FURTHER_STORES {
        stores.extend(store_in(fs, path, name)?);
    }
    let Some(found) = with_mail(fs, stores)? else { return Ok(Location::recognise(fs, path)?) };

    let attachments = Some(path.join("attachments")).filter(|found| is_directory(fs, found));
    Ok(Some(Location { attachments, ..found }))
}

/// The only store with mail, or else the first. As in adoption, two with mail leave it open which one was in use.
fn with_mail(fs: &dyn Fs, mut stores: Vec<Location>) -> Result<Option<Location>, SyncError> {
    if stores.len() < 2 {
        return Ok(stores.pop());
    }

    let mut used = Vec::new();
    for store in &stores {
        if read(fs, store)?.has_messages() {
            used.push(store);
        }
    }
    if let [one, other, ..] = used[..] {
        let why =
            format!("both {} and {} have mail: name one of them", one.root.display(), other.root.display());
        return Err(SyncError::Refused(why));
    }
    Ok(used.pop().or(stores.first()).cloned())
}

/// If the mbox files in `store` were read from a home, names those in its `mail` directory as Dovecot does.
pub(super) fn name_mboxes(fs: &dyn Fs, store: &mut LegacyStore) {
    let is_served = |directory: &Path| {
        [".imap", ".subscriptions", "inbox"].iter().any(|name| fs.metadata(&directory.join(name)).is_ok())
    };
    if is_served(&store.root) || !is_served(&store.root.join("mail")) {
        return;
    }

    let mut taken: BTreeSet<_> = store.mailboxes.iter().map(|mailbox| mailbox.name.clone()).collect();
    for mailbox in &mut store.mailboxes {
        if let Some(Ok(name)) = mailbox.name.as_str().strip_prefix("mail/").map(MailboxName::new)
            && taken.insert(name.clone())
        {
            mailbox.name = name;
        }
    }
}

fn is_directory(fs: &dyn Fs, path: &Path) -> bool {
    fs.metadata(path).is_ok_and(|found| found.kind == EntryKind::Directory)
}

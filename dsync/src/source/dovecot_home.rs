//! Finds the store in a Dovecot user's home, so that a home can be given as a source.

use std::collections::BTreeSet;
use std::path::Path;

use model::MailboxName;
use nfs_compat::{EntryKind, Fs, Result};
use store::dovecot::{LegacyStore, Location};

/// The usual names of a store in a home.
const STORES: [&str; 6] = ["Maildir", "mdbox", "sdbox", "mail", "maildir", ".maildir"];

/// Returns the Maildir, mdbox or sdbox that `path` is or contains.
pub(super) fn find_store(fs: &dyn Fs, path: &Path) -> Result<Option<Location>> {
    let is_store = ["cur", "mailboxes", "INBOX"].iter().any(|name| is_directory(fs, &path.join(name)));
    if is_store {
        return Location::recognise(fs, path);
    }

    for root in STORES.map(|name| path.join(name)) {
        if is_directory(fs, &root)
            && let Some(found) = Location::recognise(fs, &root)?
        {
            let attachments = Some(path.join("attachments")).filter(|found| is_directory(fs, found));
            return Ok(Some(Location { attachments, ..found }));
        }
    }
    Location::recognise(fs, path)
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

//! The part of `roost verify` that looks for mail which was not taken in. Operators remove an old store once it passes.
//!
//! The owner only notes what the account has. The files are read on another thread, so that deliveries continue.

use std::collections::HashSet;

use model::UidValidity;
use model::count::counted;
use model::state::Mailbox;
use store::dovecot::{LegacyMailbox, LegacyStore, MboxFile, MboxFingerprint};
use store::format::convert::StoreType;
use store::format::maildir::{directories_of, linked_inbox};
use store::strays::{Stray, StraySearch};

use crate::owner::admin::acl_files;
use crate::owner::admin::verify::Problem;
use crate::owner::{Owner, Setup};
use crate::snapshot::Snapshot;

/// The directories in a home whose files only the journal or Dovecot's indexes explain.
const DBOX_DIRECTORIES: [&str; 6] =
    ["mdbox", "sdbox", "mdbox.roost", "sdbox.roost", "objects", "attachments"];

pub(super) struct LeftOutCheck {
    setup: Setup,
    /// Each mbox file, with the messages that were taken from it.
    mboxes: Vec<(MboxFile, HashSet<MboxFingerprint>)>,
    /// Includes the deleted ones.
    mailboxes: Vec<Mailbox>,
}

impl Owner {
    pub(super) fn left_out_check(&self) -> LeftOutCheck {
        let mut mboxes = Vec::new();
        if let Some(store) = &self.setup.home.storage.mbox {
            // The search for strays reports a directory that cannot be listed.
            for file in store.files(&*self.setup.fs).unwrap_or_default() {
                let taken = self.taken_from(&file);
                mboxes.push((file, taken));
            }
        }
        let mailboxes = self.image.state.mailboxes().map(|(_, mailbox)| mailbox.clone()).collect();
        LeftOutCheck { setup: self.setup.without_paging(), mboxes, mailboxes }
    }
}

impl LeftOutCheck {
    /// Blocks on disk I/O.
    pub(super) fn run(&self, shown: &Snapshot) -> Vec<Problem> {
        let fs = &*self.setup.fs;
        let mut strays = Vec::new();
        for (file, taken) in &self.mboxes {
            let why = file.left_out(fs, taken).unwrap_or_else(|error| Some(error.source.to_string()));
            strays.extend(why.map(|why| Stray { path: file.path.clone(), why }));
        }

        let mut search = self.stray_search(shown);
        match self.setup.format.legacy_store() {
            Ok(None) => {}
            Ok(Some(legacy)) => {
                strays.extend(self.left_in_legacy(&legacy, shown));
                search.skipped.insert(legacy.root);
            }
            Err(error) => strays.push(Stray { why: error.source.to_string(), path: error.path }),
        }
        strays.extend(search.run(fs));

        let problem = |Stray { path, why }| Problem::LeftOut { file: path.display().to_string(), why };
        let edited = acl_files::with_new_grants(&self.setup, shown).into_iter();
        let edited = edited.map(|file| Problem::AclFile { file: file.display().to_string() });
        strays.into_iter().map(problem).chain(edited).collect()
    }

    fn stray_search(&self, shown: &Snapshot) -> StraySearch {
        let Setup { home, format, fs, .. } = &self.setup;
        let mut search = StraySearch::default();
        search.roots.push(home.maildir().to_owned());
        search.roots.extend(home.storage.mbox.as_ref().map(|store| store.root.clone()));

        search.skipped.insert(home.roost_dir());
        search.skipped.extend(DBOX_DIRECTORIES.map(|name| home.home().join(name)));
        search.skipped.extend(self.mboxes.iter().map(|(file, _)| file.path.clone()));

        if format.store_type() == StoreType::Maildir {
            let served = shown.mailboxes.iter().filter(|(_, entry)| entry.view.is_some());
            search.maildirs.extend(linked_inbox(&**fs, home.maildir()));
            search.maildirs.extend(served.flat_map(|(name, _)| directories_of(home.tree(), name)));
        } else {
            search.converted = store::format::convert::converted_names(&**fs, home).unwrap_or_default();
        }
        search
    }

    pub(super) fn left_in_legacy(&self, legacy: &LegacyStore, shown: &Snapshot) -> Vec<Stray> {
        let retaken = store::dovecot::retaken::read(&*self.setup.fs, &self.setup.home);
        let mut strays = Vec::new();
        for mailbox in &legacy.mailboxes {
            let first = mailbox.uid_validity.and_then(|validity| retaken.get(&validity));
            let count = count_unadopted(&self.mailboxes, mailbox, first.copied().unwrap_or(0), shown);
            if count > 0 {
                let why = format!(
                    "{} got {} after the account was taken over; run `roost adopt` to copy that mail",
                    mailbox.name,
                    counted(count, "message")
                );
                strays.push(Stray { path: legacy.root.clone(), why });
            }
        }
        strays
    }
}

/// Counts the messages from the UID `first` on whose UID the account has not reached, or has given to a message of its own.
pub(crate) fn count_unadopted(
    mailboxes: &[Mailbox],
    legacy: &LegacyMailbox,
    first: u32,
    shown: &Snapshot,
) -> usize {
    let Some(validity) = legacy.uid_validity.and_then(UidValidity::new) else { return 0 };
    let view = shown.by_name(&legacy.name).and_then(|entry| entry.view.as_ref());
    let view = view.filter(|view| view.uid_validity == validity);
    // A damaged mailbox may have been adopted under another UIDVALIDITY.
    if view.is_none() && !legacy.is_whole {
        return 0;
    }

    let adopted = mailboxes.iter().filter(|known| known.has_uids(validity));
    let greatest = adopted.map(|known| known.greatest_uid(validity)).max().unwrap_or(0);
    let is_own = |uid| view.and_then(|view| view.by_uid(uid)).is_some_and(|ours| !ours.entry.is_imported());
    let later = legacy.messages.iter().filter(|message| message.uid.get() >= first);
    later.filter(|message| message.uid.get() > greatest || is_own(message.uid)).count()
}

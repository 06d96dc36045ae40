//! Follows the `dovecot-acl` files of a Maildir that are edited after their adoption.
//!
//! Invariant: an edit only takes rights away. The file knows nothing of the revocations that were made in Roost, so its
//! grants could undo them.

use std::path::PathBuf;

use model::{MailboxId, MailboxName};
use store::format::convert::StoreType;
use store::format::maildir::{EditedAclFile, directory_of};

use crate::api::Refused;
use crate::api::now::Now;
use crate::owner::ops::append::refused_by_disk;
use crate::owner::{Owner, Setup};
use crate::snapshot::Snapshot;

pub const ACL_FILE_IGNORED: &str = "was edited after the adoption, and its new grants have no effect: make them with `roost acl`, and remove the file";

fn edited_file(setup: &Setup, name: &MailboxName) -> Option<EditedAclFile> {
    let is_maildir = setup.format.store_type() == StoreType::Maildir;
    is_maildir.then(|| EditedAclFile::find(&*setup.fs, &directory_of(setup.home.tree(), name)))?
}

/// The edited files that grant more than their mailboxes do. Blocks on disk I/O.
pub(super) fn with_new_grants(setup: &Setup, shown: &Snapshot) -> Vec<PathBuf> {
    let grants_more = |name: &MailboxName, mailbox: MailboxId| {
        let Ok(file) = setup.format.legacy_acl(name) else { return true };
        let present = shown.access.get(mailbox);
        file.list(&setup.user).into_iter().any(|(identifier, rights)| {
            let identifier = identifier.to_string();
            let mut entries = present.into_iter().flat_map(|list| list.iter());
            !entries.any(|(known, has)| known == identifier && rights.without(has).is_empty())
        })
    };

    let views = shown.mailboxes.views();
    let edited =
        views.filter_map(|(name, view)| edited_file(setup, name).filter(|_| grants_more(name, view.id)));
    edited.map(|file| file.path).collect()
}

impl Owner {
    pub(crate) fn follow_acl_files(&mut self, now: Now) -> Result<(), Refused> {
        self.existing_mailboxes().into_iter().try_for_each(|(id, _)| self.follow_acl_file(now, id))
    }

    /// Revokes what an edited file does not grant. A mailbox that nobody shares costs no file call.
    pub(crate) fn follow_acl_file(&mut self, now: Now, mailbox: MailboxId) -> Result<(), Refused> {
        let is_shared = self.setup.limits.is_public || self.snapshot.access.get(mailbox).is_some();
        if !is_shared || self.setup.sites.is_standby() {
            return Ok(());
        }
        let Some(name) = self.image.view_builder.name_of(&self.image.state, mailbox) else { return Ok(()) };
        let Some(file) = edited_file(&self.setup, &name).filter(|file| !file.is_seen) else { return Ok(()) };

        let listed = self.setup.format.legacy_acl(&name).map_err(|error| refused_by_disk(&error))?;
        self.narrow_access(now, mailbox, &listed);
        self.commit_now(now)?;

        let path = file.path.display();
        tracing::warn!(
            user = self.setup.user,
            "{path} was edited: the rights that it does not list are revoked"
        );
        file.mark_seen(&*self.setup.fs).map_err(|error| refused_by_disk(&error))
    }
}

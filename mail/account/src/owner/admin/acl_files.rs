//! Finds the `dovecot-acl` files of a Maildir that were edited after their adoption. They are read only once, so a user
//! whom the operator has taken out of one still has access.

use std::path::PathBuf;

use store::format::convert::StoreType;
use store::format::maildir::{directory_of, edited_acl_file};

use crate::owner::{Owner, Setup};
use crate::snapshot::Snapshot;

pub const ACL_FILE_IGNORED: &str =
    "was edited after the adoption, and has no effect: make the change with `roost acl`, and remove the file";

/// Blocks on disk I/O.
pub(super) fn edited(setup: &Setup, shown: &Snapshot) -> Vec<PathBuf> {
    if setup.format.store_type() != StoreType::Maildir {
        return Vec::new();
    }
    let directories = shown.mailboxes.views().map(|(name, _)| directory_of(setup.home.tree(), name));
    directories.filter_map(|directory| edited_acl_file(&*setup.fs, &directory)).collect()
}

impl Owner {
    /// Operators edit the files of public mailboxes by hand. For other accounts, only `roost verify` looks.
    pub(crate) fn warn_of_acl_files(&self) {
        if self.setup.limits.is_public {
            for file in edited(&self.setup, &self.snapshot()) {
                tracing::warn!(user = self.setup.user, "{} {ACL_FILE_IGNORED}", file.display());
            }
        }
    }
}

//! Passes directories to [`store::destroy`], and notes those that it has left, so that the verdict names them.
//!
//! The notes are in `ROOT/.roost/unproven`. One ends when the operator has removed its directory. All functions block.

use std::path::{Path, PathBuf};

use model::AccountId;
use nfs_compat::{Fs, Result};
use store::destroy::{Proof, Unproven};
use store::location::claim_name;
use store::paths::Home;

use super::plan::unless_missing;
use crate::accounts::homes::directory::AccountDirectory;
use crate::accounts::homes::notes::{list_notes, read_note, write_note};
use crate::accounts::homes::relocation::is_vacant;
use crate::volume;

/// A directory that stays, because it may have the only copy of a message.
pub struct UnprovenMail {
    pub directory: PathBuf,
    /// Whose move or deletion has left it.
    pub user: String,
    /// One thing in it that no proof covers.
    pub example: PathBuf,
}

impl AccountDirectory {
    fn unproven_notes(&self) -> PathBuf {
        volume::directory(self.root()).join("unproven")
    }

    pub(in crate::accounts) fn note_unproven(
        &self,
        account: AccountId,
        directory: &Path,
        Unproven(example): &Unproven,
    ) -> Result<()> {
        let user = self.holder_name(account);
        tracing::error!(
            user,
            ?directory,
            ?example,
            "nothing proves that this mail may be destroyed; it stays"
        );

        let example = example.to_string_lossy().replace('\n', " ");
        let lines = [&account.to_string(), &*directory.to_string_lossy(), &example];
        write_note(&*self.fs, &self.unproven_notes(), &claim_name(directory), &lines)
    }

    pub(in crate::accounts) fn is_noted_unproven(&self, directory: &Path) -> Result<bool> {
        Ok(!read_note(&*self.fs, &self.unproven_notes().join(claim_name(directory)))?.is_empty())
    }

    pub(in crate::accounts) fn forget_unproven(&self, directory: &Path) -> Result<()> {
        unless_missing(self.fs.unlink_auxiliary(&self.unproven_notes().join(claim_name(directory))))
    }

    pub fn unproven_mail(&self) -> Result<Vec<UnprovenMail>> {
        let mut found = Vec::new();
        for note in list_notes(&*self.fs, &self.unproven_notes())? {
            let lines = read_note(&*self.fs, &note)?;
            let [account, directory, example] = &lines[..] else { continue };
            let Some(account) = AccountId::parse_hex(account) else { continue };

            let directory = PathBuf::from(directory);
            if matches!(is_vacant(&*self.owners.fs_of(account), &directory), Ok(true)) {
                self.forget_unproven(&directory)?;
            } else {
                found.push(UnprovenMail {
                    directory,
                    user: self.holder_name(account),
                    example: example.into(),
                });
            }
        }
        Ok(found)
    }

    /// Destroys a directory with files of a deleted account. Returns false if it stays.
    pub(super) fn destroy_deleted(&self, fs: &dyn Fs, directory: &Path, account: AccountId) -> Result<bool> {
        let journal_in = |home: &Path| journal::account_of(fs, &Home::journal_in(home)).ok().flatten();
        match (Proof::Deletion { account, journal_in: &journal_in }).destroy(fs, directory)? {
            Some(unproven) => self.note_unproven(account, directory, &unproven).map(|()| false),
            None => Ok(true),
        }
    }
}

//! The marks on a mail tree that may have gone back in time while its site was stopped.
//!
//! A mark is a directory in `ROOT/.roost`. An account that has no file in it recovers when it is next opened, and gets
//! one before it is served. The site can therefore start with all its listeners.

use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use model::AccountId;
use nfs_compat::{Fs, Result, publish};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreCause {
    /// The operator has said so, and accepts all losses.
    Declared,
    /// The original may have gone on, and given out UIDs.
    CopiedTree,
    /// The witnesses may be older than the journals.
    CopiedState,
}

impl RestoreCause {
    const ALL: [Self; 3] = [Self::Declared, Self::CopiedTree, Self::CopiedState];

    fn directory(self, root: &Path) -> PathBuf {
        super::directory(root).join(match self {
            Self::Declared => "restored",
            Self::CopiedTree => "copied-tree",
            Self::CopiedState => "copied-state",
        })
    }
}

/// The marks that a tree has, usually none. All methods block.
pub struct RestoredTree {
    marks: Vec<(RestoreCause, PathBuf)>,
    /// Not before the tree was found to be a copy, or 0 if it never was.
    pub copied_unix_ms: u64,
}

impl RestoredTree {
    /// A node that is running does not notice a new mark.
    pub fn mark(fs: &dyn Fs, root: &Path, cause: RestoreCause) -> Result<()> {
        let directory = cause.directory(root);
        fs.create_dir_all(&directory)?;

        // The backup may have the files of an earlier restore. Another starting node may be removing them too.
        for entry in fs.read_dir(&directory)? {
            match fs.unlink_auxiliary(&directory.join(entry.name)) {
                Err(error) if !error.is_not_found() => return Err(error),
                Ok(()) | Err(_) => {}
            }
        }
        fs.sync_dir(&directory)?;
        fs.sync_dir(&super::directory(root))
    }

    pub fn find(fs: &dyn Fs, root: &Path) -> Result<Self> {
        let mut marks = Vec::new();
        for cause in RestoreCause::ALL {
            let directory = cause.directory(root);
            fs.revalidate(&directory)?;
            if fs.exists(&directory)? {
                marks.push((cause, directory));
            }
        }

        let mut copied_unix_ms = 0;
        if let Some((_, directory)) = marks.iter().find(|(cause, _)| *cause == RestoreCause::CopiedTree) {
            let since_1970 = fs.metadata(directory)?.changed.duration_since(UNIX_EPOCH).unwrap_or_default();
            copied_unix_ms = u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX);
        }
        Ok(Self { marks, copied_unix_ms })
    }

    /// The causes since which the account has not been opened.
    pub fn pending(&self, fs: &dyn Fs, account: AccountId) -> Result<Vec<RestoreCause>> {
        let mut pending = Vec::new();
        for (cause, directory) in &self.marks {
            if is_pending(fs, directory, account)? {
                pending.push(*cause);
            }
        }
        Ok(pending)
    }

    pub fn finish(&self, fs: &dyn Fs, account: AccountId) -> Result<()> {
        for (_, directory) in &self.marks {
            if is_pending(fs, directory, account)? {
                publish(fs, directory, &account.to_string(), b"")?;
            }
        }
        Ok(())
    }
}

fn is_pending(fs: &dyn Fs, directory: &Path, account: AccountId) -> Result<bool> {
    let file = directory.join(account.to_string());
    fs.revalidate(&file)?;
    Ok(!fs.exists(&file)? && fs.exists(directory)?)
}

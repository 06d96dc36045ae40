//! An account's own file system, which charges each call to that account on whatever thread it is made.
//!
//! Commands, replication and helper threads thus need not name the account for a home that hangs to be noticed.
//!
//! Invariant: a call is refused only in a job whose caller then gets no result, so nobody takes the refusal for a missing
//! or damaged file.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use nfs_compat::{DirEntry, Error, File, Fs, Metadata, Result, Space};
use store::volume_io::NotRun;

use crate::budgets::load::{AccountLoad, RunningJob, StuckAlarm};

pub struct AccountFs {
    pub fs: Arc<dyn Fs>,
    pub load: Arc<AccountLoad>,
    pub home: PathBuf,
}

impl AccountFs {
    /// Returns `None` if the thread works for this account already.
    fn enter(&self) -> Result<Option<RunningJob>> {
        if AccountLoad::current().is_some_and(|current| Arc::ptr_eq(&current, &self.load)) {
            return Ok(None);
        }

        if let Some(alarm) = StuckAlarm::current()
            && self.load.is_stuck()
        {
            alarm.raise();
            return Err(Error::new("use", &self.home, io::Error::other(NotRun::Stuck)));
        }
        Ok(Some(self.load.enter()))
    }
}

macro_rules! charged {
    ($($method:ident($($argument:ident: $kind:ty),*) -> $result:ty;)*) => {
        $(fn $method(&self, $($argument: $kind),*) -> Result<$result> {
            let _running = self.enter()?;
            self.fs.$method($($argument),*)
        })*
    };
}

#[expect(clippy::disallowed_methods, reason = "passes `unlink` on")]
impl Fs for AccountFs {
    charged! {
        open(path: &Path) -> Box<dyn File>;
        open_write(path: &Path) -> Box<dyn File>;
        create(path: &Path) -> Box<dyn File>;
        link(from: &Path, to: &Path) -> ();
        symlink(target: &Path, link: &Path) -> ();
        read_link(link: &Path) -> PathBuf;
        copy_permissions(from: &Path, to: &Path) -> ();
        rename(from: &Path, to: &Path) -> ();
        unlink(path: &Path) -> ();
        create_dir(path: &Path) -> ();
        remove_dir(path: &Path) -> ();
        read_dir(path: &Path) -> Vec<DirEntry>;
        sync_dir(path: &Path) -> ();
        sync_new(file: &dyn File) -> ();
        sync_linked(file: &dyn File, name: &Path) -> ();
        metadata(path: &Path) -> Metadata;
        fresh_dir_metadata(path: &Path) -> Metadata;
        space(path: &Path) -> Space;
        set_modified(path: &Path, to: SystemTime) -> ();
        revalidate(path: &Path) -> ();
    }
}

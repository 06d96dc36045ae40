//! Removes the files that the [spool](crate::spool) no longer needs, and those that earlier runs have left.

use std::path::PathBuf;
use std::sync::{Arc, mpsc};

use nfs_compat::{File, Fs, Result};

use crate::body::Body;

/// A file handle or path that needs cleanup.
pub(crate) enum Leftover {
    /// Closing a file can block on the file server. On NFS it must be closed before it is unlinked.
    File(Box<dyn File>),
    Body(Box<Body>),
    Name(PathBuf),
}

/// How leftovers are cleaned up. Any file that remains is swept at the next start.
#[derive(Clone)]
pub(crate) enum Removal {
    /// By the thread that drops the message.
    AtOnce(Arc<dyn Fs>),
    /// By a background thread that may block.
    Background(mpsc::Sender<Leftover>),
}

impl Removal {
    pub(crate) fn remove(&self, leftover: Leftover) {
        match self {
            Self::AtOnce(fs) => remove(&**fs, leftover),
            // If the thread has exited, the file remains.
            Self::Background(remover) => drop(remover.send(leftover)),
        }
    }
}

fn remove(fs: &dyn Fs, leftover: Leftover) {
    match leftover {
        Leftover::File(file) => drop(file),
        Leftover::Body(body) => drop(body),
        Leftover::Name(path) => {
            if let Err(error) = fs.unlink_auxiliary(&path) {
                tracing::debug!(%error, "cannot remove a spool file; it stays until the next start");
            }
        }
    }
}

/// Cleans up spool files on a dedicated thread, because messages are dropped on threads that must not block.
pub struct Remover {
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) leftovers: mpsc::Receiver<Leftover>,
    pub(crate) unswept: Option<EarlierRuns>,
}

impl Remover {
    /// Runs until the spool and all its messages have been dropped.
    pub fn run(mut self) {
        while let Ok(leftover) = self.leftovers.recv() {
            remove(&*self.fs, leftover);
            // A leftover shows that the volume was writable recently, so retry the startup sweep.
            self.unswept.take_if(|earlier| earlier.sweep(&*self.fs).is_ok());
        }
    }
}

/// Identifies the spool files left by earlier runs.
pub(crate) struct EarlierRuns {
    pub(crate) directory: PathBuf,
    /// The file name prefix of the current run.
    pub(crate) ours: String,
}

impl EarlierRuns {
    pub(crate) fn sweep(&self, fs: &dyn Fs) -> Result<()> {
        fs.create_dir_all(&self.directory)?;
        for entry in fs.read_dir(&self.directory)? {
            if !entry.name.as_encoded_bytes().starts_with(self.ours.as_bytes()) {
                fs.unlink_auxiliary(&self.directory.join(entry.name))?;
            }
        }
        Ok(())
    }
}

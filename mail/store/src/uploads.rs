//! The files that JMAP clients have uploaded. Many are copies of messages, so they must not outlast the user's use of JMAP.

use std::path::Path;
use std::time::{Duration, SystemTime};

use nfs_compat::publish::is_temporary;
use nfs_compat::{Fs, Result};

use crate::paths::Home;

pub const PREFIX: &str = "upload-";
pub const KEPT_FOR: Duration = Duration::from_secs(24 * 3600);

/// Removes a home's expired uploads, and those that were never finished. Blocking.
pub fn remove_expired(fs: &dyn Fs, home: &Path, now: SystemTime) -> Result<()> {
    let directory = Home::jmap_in(home);
    let entries = match fs.read_dir(&directory) {
        Err(error) if error.is_not_found() => return Ok(()),
        entries => entries?,
    };

    for entry in entries {
        let name = entry.name.to_string_lossy();
        let path = directory.join(&entry.name);
        if (name.starts_with(PREFIX) || is_temporary(&name))
            && fs.metadata(&path).is_ok_and(|found| found.modified + KEPT_FOR < now)
            && let Err(error) = fs.unlink_auxiliary(&path)
            // A new upload may have removed it.
            && !error.is_not_found()
        {
            return Err(error);
        }
    }
    Ok(())
}

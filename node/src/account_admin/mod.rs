//! Deletes and renames whole accounts at one site. Replication notifies the peer sites.
//!
//! The node that owns an account makes the change while the account is closed.

pub mod deletion;
pub mod files;
pub mod rename;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use auth::UserRecord;
use nfs_compat::Fs;

use crate::accounts::Account;
use crate::accounts::homes::account_id;
use crate::frontend::backend::Services;

const NOTE_BYTES_MAX: u64 = 4096;
const RENAMED: &str = "this account has another name now: log in again";

impl Services {
    /// Returns the registry entry of a user's account without opening the account.
    pub async fn unopened(&self, record: &UserRecord) -> Result<Arc<Account>, String> {
        let place = self.homes.location(record).map_err(|error| error.to_string())?;
        let (id, user) = (account_id(&record.account), record.user.as_str());
        if let Some(before) = self.registry.rename(id, user, &place).await {
            self.live.kick(&before, RENAMED);
        }
        self.registry.get(id, user, place)
    }
}

/// Runs blocking work on the mail volume.
pub(crate) async fn on_volume<T: Send + 'static>(
    services: &Services,
    work: impl FnOnce() -> nfs_compat::Result<T> + Send + 'static,
) -> Result<T, String> {
    let done = services.threads.run_for_site(work).await;
    done.map_err(|why| why.to_string())?.map_err(|error| error.to_string())
}

/// Reads the lines of a small file, bypassing the NFS client cache. A missing file has no lines.
pub(crate) fn read_note(fs: &dyn Fs, path: &Path) -> nfs_compat::Result<Vec<String>> {
    fs.revalidate(path)?;
    match fs.read(path, NOTE_BYTES_MAX) {
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        bytes => Ok(String::from_utf8_lossy(&bytes?).lines().map(str::to_owned).collect()),
    }
}

pub(crate) fn write_note(
    fs: &dyn Fs,
    directory: &Path,
    name: &str,
    lines: &[&str],
) -> nfs_compat::Result<()> {
    fs.create_dir_all(directory)?;
    nfs_compat::publish(fs, directory, name, format!("{}\n", lines.join("\n")).as_bytes())
}

/// Lists the files in a directory, except temporary ones. A missing directory is treated as empty.
pub(crate) fn list_notes(fs: &dyn Fs, directory: &Path) -> nfs_compat::Result<Vec<PathBuf>> {
    fs.revalidate(directory)?;
    let names =
        files::names(fs, directory)?.into_iter().filter(|name| !nfs_compat::publish::is_temporary(name));
    Ok(names.map(|name| directory.join(name)).collect())
}

//! Lists the deleted accounts that `account undelete` can bring back at this site.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use serde::Serialize;

use super::{AdminContext, AdminError};
use crate::accounts::homes::directory::AccountDirectory;
use crate::accounts::removal::aside::{Periods, Remains, RemainsKind};
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

#[derive(Serialize)]
pub struct DeletedEntry {
    pub user: String,
    pub account: String,
    pub deleted: String,
    /// When the files are destroyed, unless the name is under a legal hold then.
    pub kept_until: Option<String>,
    /// The volume that has the files. If several do, one beside `mail.root`.
    pub volume: PathBuf,
    /// The size of the files. Null if they cannot be read.
    pub bytes: Option<u64>,
}

/// In the order of the users' names. A name's last account comes first, as it does for an undelete.
pub async fn list(context: &AdminContext) -> Result<Vec<DeletedEntry>, AdminError> {
    let services = &context.running.services;
    services.lifecycle.refresh_catalog().await.map_err(AdminError::try_again)?;

    let directory = Arc::clone(&services.directory);
    let periods = Periods::of(services.registry.context());
    let read = move || -> nfs_compat::Result<_> {
        let mut entries = Vec::new();
        for remains in Remains::list(&*directory.fs, directory.root())? {
            match describe(&directory, &remains, periods) {
                // They have just been destroyed.
                Err(error) if error.is_not_found() => {}
                described => entries.extend(described?),
            }
        }
        Ok(entries)
    };

    let mut entries = services.threads.run(Whose::Node, IoClass::Command, read).await??;
    entries.sort_by(|one, other| one.user.cmp(&other.user).then(other.deleted.cmp(&one.deleted)));
    Ok(entries)
}

/// Blocking.
fn describe(
    directory: &AccountDirectory,
    remains: &Remains,
    periods: Periods,
) -> nfs_compat::Result<Option<DeletedEntry>> {
    let Some(key) = remains.account.filter(|_| remains.kind == RemainsKind::Account) else { return Ok(None) };
    let Some(record) = directory.catalog.read().get(key.id).map(|entry| entry.record) else {
        return Ok(None);
    };
    let Some(deletion) = record.deletions.iter().find(|deletion| deletion.of == key.generation) else {
        return Ok(None);
    };

    let text = |unix_s: u64| time::format::rfc3339(i64::try_from(unix_s).unwrap_or(i64::MAX));
    let expiry = remains.expiry(&*directory.fs, periods)?.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    let places = remains.places(&*directory.fs)?;
    let elsewhere = places.iter().find(|place| !place.starts_with(&remains.directory));
    let volume = directory.volume_of(elsewhere.unwrap_or(&remains.directory));

    Ok(Some(DeletedEntry {
        user: record.name().to_string(),
        account: key.id.to_string(),
        deleted: text(deletion.at_us / 1_000_000),
        kept_until: expiry.map(|expiry| text(expiry.as_secs())),
        volume: volume.path.clone(),
        bytes: remains.size(&directory.fs).ok().map(|size| size.bytes),
    }))
}

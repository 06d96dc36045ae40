//! A dictionary with a file for each key, like Dovecot's `fs:posix`: `shared/NAME` is the file `NAME`, and
//! `priv/NAME` is `USER/NAME`.

use std::path::PathBuf;

use auth::Unavailable;
use auth::passdb::decode_text;
use nfs_compat::{DiskFs, EntryKind, Fs as _};

use super::{Dict, DictUser};
use crate::pool::unavailable;

const VALUE_BYTES_MAX: u64 = 8 << 20;

pub(super) struct DirectoryDict(pub(super) PathBuf);

impl DirectoryDict {
    fn path(&self, user: &DictUser, key: &str) -> Result<PathBuf, Unavailable> {
        let below = match key.split_once('/') {
            Some(("priv", name)) if !user.name.contains('/') => format!("{}/{name}", user.name),
            Some(("shared", name)) => name.to_owned(),
            Some(_) | None => String::new(),
        };
        if below.split('/').any(|level| level.is_empty() || level.starts_with('.')) {
            return Err(unavailable(
                "a key starts with shared/ or priv/, and no level is empty or starts with a dot",
            ));
        }
        Ok(self.0.join(below))
    }
}

impl Dict for DirectoryDict {
    fn ping(&self) -> Result<(), Unavailable> {
        DiskFs::new().metadata(&self.0).map(drop).map_err(unavailable)
    }

    /// As in Dovecot, the value is the first line.
    fn get(&self, user: &DictUser, key: &str) -> Result<Option<String>, Unavailable> {
        match DiskFs::new().read(&self.path(user, key)?, VALUE_BYTES_MAX) {
            Ok(bytes) => {
                let text = decode_text(&bytes);
                Ok(Some(text.trim_start_matches('\u{feff}').lines().next().unwrap_or_default().to_owned()))
            }
            Err(error) if error.is_not_found() => self.ping().map(|()| None),
            Err(error) => Err(unavailable(error)),
        }
    }

    fn set(&self, user: &DictUser, pairs: &[(String, String)]) -> Result<(), Unavailable> {
        let fs = DiskFs::new();
        for (key, value) in pairs {
            let path = self.path(user, key)?;
            let directory = path.parent().unwrap_or(&self.0);
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            fs.create_dir_all(directory).map_err(unavailable)?;
            nfs_compat::publish(&fs, directory, &name, value.as_bytes()).map_err(unavailable)?;
        }
        Ok(())
    }

    fn unset(&self, user: &DictUser, key: &str) -> Result<(), Unavailable> {
        let fs = DiskFs::new();
        let path = self.path(user, key)?;
        match fs.unlink_auxiliary(&path) {
            Err(error) if error.is_not_found() => self.ping(),
            removed => {
                removed.and_then(|()| fs.sync_dir(path.parent().unwrap_or(&self.0))).map_err(unavailable)
            }
        }
    }

    fn keys(&self, prefix: &str) -> Result<Vec<String>, Unavailable> {
        let (parent, _) = prefix.rsplit_once('/').unwrap_or((prefix, ""));
        let directory =
            if parent == "shared" { self.0.clone() } else { self.path(&DictUser::default(), parent)? };
        let entries = match DiskFs::new().read_dir(&directory) {
            Err(error) if error.is_not_found() => self.ping().map(|()| Vec::new())?,
            entries => entries.map_err(unavailable)?,
        };

        let files = entries.into_iter().filter(|entry| entry.kind == EntryKind::File);
        let names =
            files.filter_map(|entry| entry.name.into_string().ok()).filter(|name| !name.starts_with('.'));
        Ok(names.map(|name| format!("{parent}/{name}")).filter(|key| key.starts_with(prefix)).collect())
    }
}

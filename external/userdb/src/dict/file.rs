//! A dictionary in a text file, with one line for each key and one for its value. A write replaces the file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use auth::Unavailable;
use auth::passdb::decode_text;
use config::UserPath;
use nfs_compat::{DiskFs, Fs, IdentityFs};

use super::{Dict, DictUser, escape, unescape};
use crate::pool::unavailable;

const FILE_BYTES_MAX: usize = 64 << 20;

pub(super) struct FileDict(UserPath);

impl FileDict {
    pub(super) fn new(path: UserPath) -> Self {
        Self(path)
    }

    /// Users who share a file would also share their private keys.
    fn path(&self, user: &DictUser, key: &str) -> Result<PathBuf, Unavailable> {
        let needs_own_file =
            || Unavailable(format!("{key} needs a file for each user: use ~ or %u in the path"));
        if self.0.fixed().is_some() && key.starts_with("priv/") {
            return Err(needs_own_file());
        }
        self.0.expand(&user.home, &user.name).ok_or_else(needs_own_file)
    }

    fn fs(&self, user: &DictUser) -> Arc<dyn Fs> {
        let identity = user.identity.clone().filter(|_| self.0.fixed().is_none());
        IdentityFs::wrap(Arc::new(DiskFs::new()), identity)
    }
}

impl Dict for FileDict {
    fn get(&self, user: &DictUser, key: &str) -> Result<Option<String>, Unavailable> {
        Ok(read(&*self.fs(user), &self.path(user, key)?)?.remove(key))
    }

    fn set(&self, user: &DictUser, pairs: &[(String, String)]) -> Result<(), Unavailable> {
        self.change(user, pairs.first().map_or("", |(key, _)| key), |all| all.extend(pairs.iter().cloned()))
    }

    fn unset(&self, user: &DictUser, key: &str) -> Result<(), Unavailable> {
        self.change(user, key, |all| drop(all.remove(key)))
    }

    fn keys(&self, prefix: &str) -> Result<Vec<String>, Unavailable> {
        let path =
            self.0.fixed().ok_or_else(|| unavailable("each user has a file, so it has no shared keys"))?;
        Ok(read(&DiskFs::new(), &path)?.into_keys().filter(|key| key.starts_with(prefix)).collect())
    }
}

impl FileDict {
    fn change(
        &self,
        user: &DictUser,
        key: &str,
        change: impl FnOnce(&mut BTreeMap<String, String>),
    ) -> Result<(), Unavailable> {
        // A command can write at the same time as the queue.
        static WRITING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
        let _one = WRITING.lock();

        let path = self.path(user, key)?;
        let fs = self.fs(user);
        let mut all = read(&*fs, &path)?;
        change(&mut all);

        let text: String =
            all.iter().map(|(key, value)| format!("{}\n{}\n", escape(key), escape(value))).collect();
        let directory = path.with_file_name(".");
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        nfs_compat::publish(&*fs, &directory, &name, text.as_bytes()).map_err(unavailable)
    }
}

fn read(fs: &dyn Fs, path: &Path) -> Result<BTreeMap<String, String>, Unavailable> {
    let text = match fs.read(path, FILE_BYTES_MAX as u64) {
        Err(error) if error.is_not_found() => String::new(),
        Ok(bytes) if bytes.len() == FILE_BYTES_MAX => {
            return Err(Unavailable(format!("{} is too large", path.display())));
        }
        bytes => decode_text(&bytes.map_err(unavailable)?),
    };
    let mut lines = text.trim_start_matches('\u{feff}').lines().map(unescape);
    Ok(std::iter::from_fn(|| lines.next().zip(lines.next())).collect())
}

//! The site's settings, as files `settings/TIME-CHECKSUM`. A run adds one if they have changed, and none is pruned.
//!
//! They are not encrypted, because they say which keys the rest needs.

use crate::error::if_readable;
use crate::{Error, Repository, Result};

const SETTINGS: &str = "settings";

fn checksum(bytes: &[u8]) -> String {
    blake3::hash(bytes).to_hex()[..32].to_owned()
}

struct SettingsFile {
    time_us: u64,
    checksum: String,
    name: String,
    size: u64,
}

impl Repository {
    /// Oldest first.
    fn settings_files(&self) -> Result<Vec<SettingsFile>> {
        let parse = |(name, size): (String, u64)| {
            let (time, checksum) = name.split_once('-')?;
            Some(SettingsFile { time_us: time.parse().ok()?, checksum: checksum.to_owned(), size, name })
        };
        let mut files: Vec<_> = self.tree.list(SETTINGS)?.files.into_iter().filter_map(parse).collect();
        files.sort_by_key(|file| file.time_us);
        Ok(files)
    }

    fn read_settings_file(&self, file: &SettingsFile) -> Result<Vec<u8>> {
        let path = format!("{SETTINGS}/{}", file.name);
        let bytes = if file.size == 0 { Vec::new() } else { self.tree.read(&path, 0, file.size as usize)? };
        if checksum(&bytes) == file.checksum { Ok(bytes) } else { Err(Error::Damaged(path)) }
    }

    /// The newest settings. A backup of release 0.3.0 has none.
    pub fn settings(&self) -> Result<Option<Vec<u8>>> {
        self.settings_files()?.pop().map(|file| self.read_settings_file(&file)).transpose()
    }

    /// What `read` finds in the newest sound settings in which it finds anything.
    pub fn find_settings<T>(&self, read: impl Fn(&[u8]) -> Option<T>) -> Result<Option<T>> {
        for file in self.settings_files()?.iter().rev() {
            if let Some(found) = if_readable(self.read_settings_file(file))?.and_then(|bytes| read(&bytes)) {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    pub fn write_settings(&self, settings: Vec<u8>, now_us: u64) -> Result<()> {
        let newest = self.settings_files()?.pop();
        if newest
            .as_ref()
            .is_some_and(|file| self.read_settings_file(file).is_ok_and(|saved| saved == settings))
        {
            return Ok(());
        }

        self.require_writable()?;
        let time_us = newest.map_or(now_us, |file| now_us.max(file.time_us + 1));
        self.tree.create_directory(SETTINGS)?;
        Ok(self.tree.write(SETTINGS, &format!("{time_us}-{}", checksum(&settings)), settings)?)
    }
}

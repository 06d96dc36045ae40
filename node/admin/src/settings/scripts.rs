//! The Sieve and Lua scripts that a site's settings name. They travel with the settings, and each node keeps copies.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use config::{FileKind, Key, ValueKind};
use nfs_compat::{DiskFs, EntryKind, Fs, publish};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use toml::Table;

use super::keys::visit_strings;
use crate::delivery::global_scripts::script_files;

/// By the path as the settings have it.
pub type Scripts = BTreeMap<String, Script>;

/// The texts are in Base64, because a script need not be UTF-8.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Script {
    File(String),
    /// By file name.
    Directory(BTreeMap<String, String>),
}

pub struct NamedScript {
    pub key: &'static str,
    /// The path as the settings have it.
    pub name: String,
}

/// The scripts without which a node does not start. Optional ones stay on each node.
pub fn named_in(table: &Table) -> Vec<NamedScript> {
    // Without a directory, paths stay as they were written.
    let config = config::parse(&table.to_string(), Path::new("")).unwrap_or_default();
    let scripts = config.named_files().into_iter().filter(|file| file.kind == FileKind::Script);
    scripts.map(|file| NamedScript { key: file.key, name: file.path.display().to_string() }).collect()
}

impl Script {
    pub fn read(path: &Path) -> nfs_compat::Result<Self> {
        let fs = DiskFs::new();
        let read =
            |file: &Path| fs.read(file, super::BYTES_MAX as u64).map(|text| BASE64_STANDARD.encode(text));
        if fs.metadata(path)?.kind != EntryKind::Directory {
            return read(path).map(Self::File);
        }

        let mut files = BTreeMap::new();
        for file in script_files(&fs, path)? {
            files.insert(file.file_name().unwrap_or_default().to_string_lossy().into_owned(), read(&file)?);
        }
        Ok(Self::Directory(files))
    }

    /// The text of each file, by its path.
    pub fn files(&self, path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
        let decode = |text: &String| BASE64_STANDARD.decode(text).unwrap_or_default();
        match self {
            Self::File(text) => [(path.to_owned(), decode(text))].into(),
            Self::Directory(files) => {
                files.iter().map(|(name, text)| (path.join(name), decode(text))).collect()
            }
        }
    }

    /// The place of the copy. It depends only on the name, so that a running node sees each new text.
    fn place(&self, directory: &Path, name: &str) -> PathBuf {
        let own = directory.join(hex::encode(&Sha256::digest(name)[..8]));
        match self {
            Self::File(_) => own.join(Path::new(name).file_name().unwrap_or("script".as_ref())),
            Self::Directory(_) => own.with_extension("d"),
        }
    }

    fn install(&self, place: &Path) -> Result<()> {
        let fs = DiskFs::new();
        let is_directory = matches!(self, Self::Directory(_));
        let directory = if is_directory { place } else { place.parent().unwrap_or(place) };
        fs.create_dir_all(directory)?;

        let files = self.files(place);
        for (path, text) in &files {
            let name = path.file_name().filter(|_| path.parent() == Some(directory));
            ensure!(name.is_some(), "{} is not the name of a script", path.display());
            if fs.read(path, super::BYTES_MAX as u64).ok().as_ref() != Some(text) {
                publish(&fs, directory, &name.unwrap_or_default().to_string_lossy(), text)?;
            }
        }

        for entry in fs.read_dir(directory)? {
            let path = directory.join(entry.name);
            if !files.contains_key(&path) {
                fs.unlink_auxiliary(&path)?;
            }
        }
        Ok(())
    }
}

/// Writes the copies. Those of other scripts stay, because a running node may still use them.
pub fn install(scripts: &Scripts, directory: &Path) -> Result<()> {
    scripts.iter().try_for_each(|(name, script)| script.install(&script.place(directory, name)))
}

/// Makes the settings name the copies in `directory`.
pub fn redirect(table: &mut Table, scripts: &Scripts, directory: &Path) {
    visit_strings(table, &mut |key, text| {
        if let Some(script) = scripts.get(text).filter(|_| Key::named(key).value_kind() == ValueKind::Script)
        {
            *text = script.place(directory, text).display().to_string();
        }
    });
}

/// Puts the scripts' own names back into a message.
pub fn with_own_names(message: &str, scripts: &Scripts, directory: &Path) -> String {
    scripts.iter().fold(message.to_owned(), |message, (name, script)| {
        message.replace(&script.place(directory, name).display().to_string(), name)
    })
}

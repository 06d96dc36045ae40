//! A node's copy of its site's settings, in `STATE_DIR/settings`. Commands that run without a node read it too.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use nfs_compat::{DiskFs, ErrorKind, Fs, publish};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use toml::Value;

use super::history::Revision;
use super::keys::{self, Leaves};
use super::node_file::NodeFile;
use super::{SiteSettings, scripts};

const FILE: &str = "taken.json";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TakenSettings {
    pub version: u64,
    pub settings: SiteSettings,
    /// A digest of each value in the node's file that the site's settings have replaced. A node cannot edit its file,
    /// and this tells what is left over there from what the operator has written since.
    superseded: BTreeMap<String, String>,
}

pub fn directory(state_dir: &Path) -> PathBuf {
    state_dir.join("settings")
}

pub fn scripts_directory(state_dir: &Path) -> PathBuf {
    let directory = directory(state_dir).join("scripts");
    std::path::absolute(&directory).unwrap_or(directory)
}

fn digest(value: &Value) -> String {
    hex::encode(Sha256::digest(value.to_string()))
}

impl TakenSettings {
    /// `None` also for a user who may not look into the state directory.
    pub fn read(state_dir: &Path) -> Result<Option<Self>> {
        let path = directory(state_dir).join(FILE);
        match DiskFs::new().read(&path, 2 * super::BYTES_MAX as u64) {
            Err(error) if error.is_not_found() || error.kind == ErrorKind::NotPermitted => Ok(None),
            json => serde_json::from_slice(&json?)
                .with_context(|| format!("{} is damaged: remove it", path.display())),
        }
    }

    /// What the node has once it takes these settings. The first ones supersede all of the site's keys in its file.
    pub fn next(file: &NodeFile, earlier: Option<&Self>, version: u64, settings: SiteSettings) -> Self {
        let given = keys::leaves(&settings.table().unwrap_or_default());
        let overrides = earlier.map(|earlier| earlier.overrides(file)).unwrap_or_default();

        let mut superseded = file.site_keys();
        superseded.retain(|key, value| !overrides.contains_key(key) || given.get(key) == Some(value));
        let superseded = superseded.into_iter().map(|(key, value)| (key, digest(&value))).collect();
        Self { version, settings, superseded }
    }

    /// Stores a version and its scripts. Blocking.
    pub fn take(file: &NodeFile, revision: Revision) -> Result<Self> {
        let state_dir = &file.own.node.state_dir;
        let earlier = Self::read(state_dir)?;
        let taken = Self::next(file, earlier.as_ref(), revision.version, revision.settings);

        scripts::install(&taken.settings.scripts, &scripts_directory(state_dir))?;
        if earlier.as_ref() != Some(&taken) {
            let fs = DiskFs::new();
            fs.create_dir_all(&directory(state_dir))?;
            publish(&fs, &directory(state_dir), FILE, &serde_json::to_vec(&taken)?)?;
        }
        Ok(taken)
    }

    /// The site's keys to which the node's file has given another value since.
    pub fn overrides(&self, file: &NodeFile) -> Leaves {
        let given = keys::leaves(&self.settings.table().unwrap_or_default());
        let mut written = file.site_keys();
        written.retain(|key, value| {
            self.superseded.get(key) != Some(&digest(value)) && given.get(key) != Some(value)
        });
        written
    }

    /// Those of [`Self::overrides`] that all nodes must agree on.
    pub fn conflicts(&self, file: &NodeFile) -> Vec<String> {
        self.overrides(file).into_keys().filter(|key| keys::must_agree(key)).collect()
    }
}

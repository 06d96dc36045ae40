//! The versions of a site's settings, as [`SignedVersions`] in `ROOT/.roost/settings`.
//!
//! Version 0 is what one node's file said before the first `roost config apply`. It is only a way back.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Result;
use nfs_compat::Fs;
use serde::{Deserialize, Serialize};

use super::SiteSettings;
use crate::signed_versions::{SignedVersions, Versioned};
use crate::volume;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Revision {
    pub version: u64,
    pub unix_s: i64,
    /// The name of the node that got the command.
    pub node: String,
    pub settings: SiteSettings,
}

impl Versioned for Revision {
    const LABEL: &str = "settings\n";

    fn version(&self) -> u64 {
        self.version
    }
}

pub fn directory(root: &Path) -> PathBuf {
    volume::directory(root).join("settings")
}

/// All calls block.
#[derive(Clone)]
pub struct History(SignedVersions);

impl History {
    pub fn new(fs: Arc<dyn Fs>, root: &Path, ca_key: &str) -> Self {
        Self(SignedVersions::new(fs, directory(root), ca_key))
    }

    /// `None` while each node keeps its whole file.
    pub fn current(&self) -> Result<Option<Revision>> {
        self.newer_than(None)
    }

    /// The newest version, if it is above `known`.
    pub fn newer_than(&self, known: Option<u64>) -> Result<Option<Revision>> {
        let newest = self.0.newest(known)?;
        (newest > known.unwrap_or(0)).then(|| self.0.read(newest)).transpose()
    }

    pub fn get(&self, version: u64) -> Result<Option<Revision>> {
        self.0.has(version)?.then(|| self.0.read(version)).transpose()
    }

    /// Returns false if the version exists.
    pub fn publish(&self, revision: &Revision) -> Result<bool> {
        self.0.publish(revision)
    }
}

//! A record on the mail volume that all full nodes can change, and that outlives their state directories.
//!
//! Each version is a file with its number as the name: a line with an HMAC, then JSON. Creating the next file is the
//! compare-and-swap.
//!
//! Invariant: the HMAC is keyed with the CA's key, so that access to the file server alone forges no version.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow};
use hmac::{Hmac, KeyInit, Mac};
use nfs_compat::{Fs, publish_new};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::Sha256;

const BYTES_MAX: u64 = 4 << 20;

pub(crate) trait Versioned: Serialize + DeserializeOwned {
    /// Enters the HMAC, so that no record passes for one of another kind.
    const LABEL: &str;

    fn version(&self) -> u64;
}

/// All calls block.
#[derive(Clone)]
pub(crate) struct SignedVersions {
    fs: Arc<dyn Fs>,
    directory: PathBuf,
    key: String,
}

impl SignedVersions {
    pub(crate) fn new(fs: Arc<dyn Fs>, directory: PathBuf, ca_key: &str) -> Self {
        Self { fs, directory, key: ca_key.split_whitespace().collect() }
    }

    /// The highest version, or 0 if there is none. `known` spares the listing.
    pub(crate) fn newest(&self, known: Option<u64>) -> Result<u64> {
        let mut newest = known.map_or_else(|| self.highest_listed(), Ok)?;
        while self.has(newest + 1)? {
            newest += 1;
        }
        Ok(newest)
    }

    pub(crate) fn has(&self, version: u64) -> Result<bool> {
        let path = self.path(version);
        Ok(self.fs.revalidate(&path).and_then(|()| self.fs.exists(&path)).or_else(absent)?)
    }

    pub(crate) fn read<T: Versioned>(&self, version: u64) -> Result<T> {
        let path = self.path(version);
        let text = String::from_utf8_lossy(&self.fs.read(&path, BYTES_MAX)?).into_owned();
        let (tag, json) = text.split_once('\n').unwrap_or_default();

        let is_authentic = self.mac::<T>(json)?.verify_slice(&hex::decode(tag).unwrap_or_default()).is_ok();
        let record =
            serde_json::from_str(json).ok().filter(|record: &T| is_authentic && record.version() == version);
        record.with_context(|| {
            format!(
                "{} is damaged, or was written with the key of another CA. Give this node the site's \
                 cluster.tls.ca_key, or remove that file to go back to the version before it",
                path.display()
            )
        })
    }

    /// Returns false if the version exists.
    pub(crate) fn publish<T: Versioned>(&self, record: &T) -> Result<bool> {
        let json = serde_json::to_string_pretty(record)?;
        let text = format!("{}\n{json}", hex::encode(self.mac::<T>(&json)?.finalize().into_bytes()));

        self.fs.create_dir_all(&self.directory)?;
        match publish_new(&*self.fs, &self.directory, &record.version().to_string(), text.as_bytes()) {
            Err(error) if error.is_exists() => Ok(false),
            published => Ok(published.map(|()| true)?),
        }
    }

    fn path(&self, version: u64) -> PathBuf {
        self.directory.join(version.to_string())
    }

    fn highest_listed(&self) -> Result<u64> {
        let entries = self.fs.read_dir(&self.directory).or_else(absent)?;
        let versions = entries.iter().filter_map(|entry| entry.name.to_str()?.parse::<u32>().ok());
        Ok(versions.max().unwrap_or(0).into())
    }

    fn mac<T: Versioned>(&self, json: &str) -> Result<Hmac<Sha256>> {
        let mac = Hmac::<Sha256>::new_from_slice(self.key.as_bytes()).map_err(|error| anyhow!("{error}"))?;
        Ok(mac.chain_update(T::LABEL).chain_update(json))
    }
}

pub(crate) fn absent<T: Default>(error: nfs_compat::Error) -> nfs_compat::Result<T> {
    if error.is_not_found() { Ok(T::default()) } else { Err(error) }
}

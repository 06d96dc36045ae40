//! Which copy of a site may delete its objects. All functions block.
//!
//! A test copy of a site has the live site's settings, and would delete the objects that it does not know. So the
//! object `PREFIX/SITE/claim` names a file on the mail volume, and that file's inode. A copy of the files has other
//! inodes. A snapshot has the same, but lacks the file once the live site has renewed the claim.
//!
//! Invariants:
//! - The file is durable before the claim names it, and is removed only after the claim has been replaced.
//! - Only an operator takes a claim from another copy, or a free claim to objects that exist. Those may belong to a live site
//!   whose release makes no claim.
//! - A site looks for the claim before its first upload, so its own objects never keep it from a free one.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::TryStreamExt as _;
use nfs_compat::{Error, ErrorKind, Result, publish};
use object_store::ObjectStoreExt as _;

use crate::{HEALTH, Key, SiteBucket, TIMEOUT};

const FOREIGN_CLAIM: &str = "another copy of this site has claimed its objects, so none is deleted here. If that copy \
    is gone, as after a restore or a reset, run `roost objects claim --yes`";
const MISSING_CLAIM: &str = "the site's objects have no claim, and may belong to another copy of this site, so none is \
    deleted here. If this is the live site, run `roost objects claim --yes`";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    Own,
    Foreign {
        renewed_unix_s: i64,
    },
    /// There are objects, and nobody has claimed them.
    Missing,
}

impl Claim {
    /// Says why nothing is deleted, and what to do. `None` if this site may delete.
    pub fn refusal(self) -> Option<&'static str> {
        match self {
            Self::Own => None,
            Self::Foreign { .. } => Some(FOREIGN_CLAIM),
            Self::Missing => Some(MISSING_CLAIM),
        }
    }
}

/// The claim as the bucket has it.
#[derive(PartialEq, Eq)]
struct StoredClaim {
    /// The name of the file, and its inode.
    text: String,
    renewed_unix_s: i64,
}

impl StoredClaim {
    fn token(&self) -> Option<(&str, u64)> {
        let (name, inode) = self.text.trim_end().split_once(' ')?;
        u128::from_str_radix(name, 16).ok()?;
        Some((name, inode.parse().ok()?))
    }
}

enum Holder {
    Nobody,
    ThisSite(StoredClaim),
    Other(StoredClaim),
}

impl SiteBucket {
    /// Says who has the claim. Takes it if nobody has, and the site has no object.
    pub fn claim(&self) -> Result<Claim> {
        match self.holder_after_taking()? {
            Holder::Nobody => Ok(Claim::Missing),
            Holder::ThisSite(_) => Ok(Claim::Own),
            Holder::Other(StoredClaim { renewed_unix_s, .. }) => Ok(Claim::Foreign { renewed_unix_s }),
        }
    }

    /// Like [`Self::claim`], and makes the claim foreign to all snapshots of the volume so far.
    pub fn renew_claim(&self) -> Result<Claim> {
        match self.holder_after_taking()? {
            Holder::Nobody => Ok(Claim::Missing),
            Holder::ThisSite(own) => self.replace_claim(Some(&own)),
            Holder::Other(StoredClaim { renewed_unix_s, .. }) => Ok(Claim::Foreign { renewed_unix_s }),
        }
    }

    /// Takes the claim, whoever has it.
    pub fn take_claim(&self) -> Result<()> {
        self.replace_claim(self.read_claim()?.as_ref()).map(drop)
    }

    pub(crate) fn check_may_delete(&self) -> Result<()> {
        let Some(why) = self.claim()?.refusal() else { return Ok(()) };
        let path = self.connection.path(&self.prefix.as_str().into());
        Err(Error { kind: ErrorKind::NotPermitted, ..Error::new("delete in", &path, io::Error::other(why)) })
    }

    /// Takes a free claim while that is still possible. Sends no request once any has been answered.
    pub(crate) fn prepare_upload(&self) -> Result<()> {
        if !self.is_claim_known.load(Ordering::Relaxed) {
            self.claim()?;
        }
        Ok(())
    }

    fn holder_after_taking(&self) -> Result<Holder> {
        let mut holder = self.holder()?;
        if matches!(holder, Holder::Nobody) {
            if !self.has_objects()? {
                self.replace_claim(None)?;
            }
            // The objects may be those of another node, which has taken the claim meanwhile.
            holder = self.holder()?;
        }
        self.is_claim_known.store(true, Ordering::Relaxed);
        Ok(holder)
    }

    /// Whether the site's prefix has anything but test writes.
    fn has_objects(&self) -> Result<bool> {
        let prefix = Key::from(self.prefix.as_str());
        let health = Key::from(format!("{}/{HEALTH}", self.prefix));
        let mut objects = self.connection.store.list(Some(&prefix));
        let request = async move {
            while let Some(object) = objects.try_next().await? {
                if !object.location.prefix_matches(&health) {
                    return Ok(true);
                }
            }
            Ok(false)
        };
        self.connection.start("list", &prefix, TIMEOUT, request)?()
    }

    fn claim_key(&self) -> Key {
        format!("{}/claim", self.prefix).into()
    }

    fn holder(&self) -> Result<Holder> {
        let mut lacking = None;
        while let Some(stored) = self.read_claim()? {
            if self.has_token(&stored)? {
                return Ok(Holder::ThisSite(stored));
            }
            // Another node may just have renewed the claim, and removed the file.
            if lacking.as_ref() == Some(&stored) {
                return Ok(Holder::Other(stored));
            }
            lacking = Some(stored);
        }
        Ok(Holder::Nobody)
    }

    fn read_claim(&self) -> Result<Option<StoredClaim>> {
        let store = Arc::clone(&self.connection.store);
        let key = self.claim_key();
        let request = async move {
            let response = store.get(&key).await?;
            let renewed_unix_s = response.meta.last_modified.timestamp();
            Ok(StoredClaim {
                text: String::from_utf8_lossy(&response.bytes().await?).into_owned(),
                renewed_unix_s,
            })
        };

        match self.connection.start("read", &self.claim_key(), TIMEOUT, request)?() {
            Err(error) if error.is_not_found() => Ok(None),
            stored => stored.map(Some),
        }
    }

    fn has_token(&self, stored: &StoredClaim) -> Result<bool> {
        let Some((name, inode)) = stored.token() else { return Ok(false) };
        let path = self.claim_directory.join(name);
        self.fs.revalidate(&self.claim_directory)?;
        self.fs.revalidate(&path)?;
        match self.fs.metadata(&path) {
            Err(error) if error.is_not_found() => Ok(false),
            found => Ok(found?.inode == inode),
        }
    }

    fn replace_claim(&self, previous: Option<&StoredClaim>) -> Result<Claim> {
        let fs = &*self.fs;
        let directory = &self.claim_directory;
        let name = format!("{:032x}", rand::random::<u128>());
        fs.create_dir_all(directory)?;
        publish(fs, directory, &name, b"")?;

        // The file stays after a failure, because the request may still arrive.
        let text = format!("{name} {}\n", fs.metadata(&directory.join(&name))?.inode);
        self.connection.upload(&self.claim_key(), text.into())?()?;

        if let Some((name, _)) = previous.and_then(StoredClaim::token) {
            // A file that stays does no harm.
            let _ = fs.unlink_auxiliary(&directory.join(name));
        }
        Ok(Claim::Own)
    }
}

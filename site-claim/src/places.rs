//! The claim to a place outside the mail tree: the bucket, or the backups.
//!
//! The claim names a file on the mail volume, and that file's inode. An empty or a restored tree lacks the file. So does a
//! snapshot, once the live site has renewed the claim.
//!
//! Invariants:
//! - The file is durable before the claim names it, and is removed only after the claim has been replaced.
//! - Only an operator takes a claim from another tree.
//! - A tree that knows that it is a copy sends no request.

use std::path::Path;

use nfs_compat::{Fs, Result, publish};

use crate::SiteClaim;

/// The directory of the files that claims name. Release 0.4.0 had only the bucket's.
const TOKENS: &str = "bucket";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    Own,
    /// Another tree has it.
    Foreign,
    /// Nobody has it, and the place is not free.
    Missing,
    /// This tree is a copy.
    Copy,
}

/// Stores one short text.
pub trait ClaimedPlace {
    fn read_claim(&self) -> Result<Option<StoredClaim>>;
    fn write_claim(&self, text: String) -> Result<()>;
    /// Whether a site may take the claim without an operator, if nobody has it.
    fn is_free(&self) -> Result<bool>;
}

/// The name of the file, and its inode.
#[derive(PartialEq, Eq)]
pub struct StoredClaim(String);

impl StoredClaim {
    pub fn new(bytes: &[u8]) -> Self {
        Self(String::from_utf8_lossy(bytes).into_owned())
    }

    fn token(&self) -> Option<(&str, u64)> {
        let (name, inode) = self.0.trim_end().split_once(' ')?;
        u128::from_str_radix(name, 16).ok()?;
        Some((name, inode.parse().ok()?))
    }
}

enum Holder {
    ThisSite(StoredClaim),
    Not(Claim),
}

impl SiteClaim {
    /// Says who has the claim. Takes it if the place is free.
    pub fn check(&self, place: &dyn ClaimedPlace) -> Result<Claim> {
        match self.holder_after_taking(place)? {
            Holder::ThisSite(_) => Ok(Claim::Own),
            Holder::Not(claim) => Ok(claim),
        }
    }

    /// Like [`Self::check`], and makes the claim foreign to all snapshots of the volume so far.
    pub fn renew(&self, place: &dyn ClaimedPlace) -> Result<Claim> {
        match self.holder_after_taking(place)? {
            Holder::ThisSite(own) => self.replace(place, Some(&own)).map(|()| Claim::Own),
            Holder::Not(claim) => Ok(claim),
        }
    }

    /// Takes the claim, whoever has it.
    pub fn take(&self, place: &dyn ClaimedPlace) -> Result<Claim> {
        self.replace(place, place.read_claim()?.as_ref()).map(|()| Claim::Own)
    }

    fn holder_after_taking(&self, place: &dyn ClaimedPlace) -> Result<Holder> {
        if self.is_still_copy()? {
            return Ok(Holder::Not(Claim::Copy));
        }

        let holder = self.holder(place)?;
        if !matches!(holder, Holder::Not(Claim::Missing)) {
            return Ok(holder);
        }
        if place.is_free()? {
            self.replace(place, None)?;
        }
        // What is there may be from another node, which has taken the claim meanwhile.
        self.holder(place)
    }

    fn holder(&self, place: &dyn ClaimedPlace) -> Result<Holder> {
        let mut lacking = None;
        while let Some(stored) = place.read_claim()? {
            if self.has_token(&stored)? {
                return Ok(Holder::ThisSite(stored));
            }
            // Another node may just have renewed the claim, and removed the file.
            if lacking.as_ref() == Some(&stored) {
                return Ok(Holder::Not(Claim::Foreign));
            }
            lacking = Some(stored);
        }
        Ok(Holder::Not(Claim::Missing))
    }

    fn has_token(&self, stored: &StoredClaim) -> Result<bool> {
        let Some((name, inode)) = stored.token() else { return Ok(false) };
        let directory = self.directory.join(TOKENS);
        let path = directory.join(name);
        self.fs.revalidate(&directory)?;
        self.fs.revalidate(&path)?;
        match self.fs.metadata(&path) {
            Err(error) if error.is_not_found() => Ok(false),
            found => Ok(found?.inode == inode),
        }
    }

    fn replace(&self, place: &dyn ClaimedPlace, previous: Option<&StoredClaim>) -> Result<()> {
        let fs = &*self.fs;
        let directory = self.directory.join(TOKENS);
        let name = format!("{:032x}", rand::random::<u128>());
        fs.create_dir_all(&directory)?;
        publish(fs, &directory, &name, b"")?;

        // The file stays after a failure, because the request may still arrive.
        place.write_claim(format!("{name} {}\n", fs.metadata(&directory.join(&name))?.inode))?;

        if let Some((name, _)) = previous.and_then(StoredClaim::token) {
            discard(fs, &directory.join(name));
        }
        Ok(())
    }
}

/// For a file that does no harm if it stays.
pub(crate) fn discard(fs: &dyn Fs, file: &Path) {
    let _ = fs.unlink_auxiliary(file);
}

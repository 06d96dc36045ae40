//! The backups as a place that one copy of a site claims, in the file `claim`. Any other copy would bury the live site's
//! backups under its own.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use backup::{FileTree, Repository};
use nfs_compat::{IfPresent as _, Result};
use site_claim::{Claim, ClaimedPlace, SiteClaim, StoredClaim};

use super::{BackupError, Backups};

const FILE: &str = "claim";
const BYTES_MAX: usize = 256;

struct Destination(Arc<dyn FileTree>);

impl ClaimedPlace for Destination {
    fn read_claim(&self) -> Result<Option<StoredClaim>> {
        let Some(bytes) = self.0.read(FILE, 0, BYTES_MAX).if_present()? else { return Ok(None) };
        Ok(Some(StoredClaim::new(&bytes)))
    }

    fn write_claim(&self, text: String) -> Result<()> {
        self.0.write("", FILE, text.into_bytes())
    }

    /// Backups without a claim are from an earlier release of this site.
    fn is_free(&self) -> Result<bool> {
        Ok(true)
    }
}

impl Backups {
    /// Whether this site is a copy, or lacked the claim when this node last looked.
    pub fn is_unclaimed(&self) -> bool {
        self.claim.is_copy() || self.is_foreign.load(Ordering::Relaxed)
    }

    /// Checks, renews or takes the claim. Does nothing unless the destination has this site's backups.
    pub async fn with_claim(
        &self,
        act: fn(&SiteClaim, &dyn ClaimedPlace) -> Result<Claim>,
    ) -> Result<(), BackupError> {
        let claim = Arc::clone(&self.claim);
        let site = self.site.clone();
        let found = self.on_destination(move |tree, encoding| {
            if claim.is_still_copy()? {
                return Ok(None);
            }
            match Repository::open(Arc::clone(&tree), encoding).and_then(|backups| backups.site()) {
                Ok(writer) if writer == site => Ok(Some(act(&claim, &Destination(tree))?)),
                Err(error @ backup::Error::Destination(_)) => Err(error),
                Ok(_) | Err(_) => Ok(None),
            }
        });

        self.is_foreign.store(found.await? == Some(Claim::Foreign), Ordering::Relaxed);
        Ok(())
    }

    pub(super) async fn require_claim(&self) -> Result<(), BackupError> {
        match self.with_claim(SiteClaim::check).await {
            // Nobody has the claim, and only a prune can make room for it.
            Err(BackupError::Repository(backup::Error::Destination(cause))) if cause.is_unwritable() => {}
            checked => checked?,
        }
        if self.is_unclaimed() { Err(BackupError::Unclaimed) } else { Ok(()) }
    }
}

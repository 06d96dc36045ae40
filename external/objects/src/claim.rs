//! The bucket as a place that one copy of a site claims, in the object `PREFIX/SITE/claim`. All functions block.
//!
//! Any other copy would delete the objects that it does not know.
//!
//! Invariants:
//! - Only an operator takes a free claim to objects that exist. Those may belong to a live site whose release makes no claim.
//! - A site looks for the claim before its first upload, so its own objects never keep it from a free one.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::TryStreamExt as _;
use nfs_compat::{Error, ErrorKind, IfPresent as _, Result};
use object_store::ObjectStoreExt as _;
use site_claim::{Claim, ClaimedPlace, StoredClaim};

use crate::{HEALTH, Key, SiteBucket, TIMEOUT};

const UNCLAIMED: &str = "the site's objects may belong to another copy of this site, so none is deleted here. If this is \
    the live site, run `roost site claim --yes`";

impl SiteBucket {
    /// Says who has the claim. Takes it if nobody has, and the site has no object.
    pub fn claim(&self) -> Result<Claim> {
        let claim = self.site_claim.check(self)?;
        self.is_claim_known.store(claim != Claim::Copy, Ordering::Relaxed);
        Ok(claim)
    }

    pub(crate) fn check_may_delete(&self) -> Result<()> {
        if self.claim()? == Claim::Own {
            return Ok(());
        }
        let path = self.connection.path(&self.prefix.as_str().into());
        Err(Error {
            kind: ErrorKind::NotPermitted,
            ..Error::new("delete in", &path, io::Error::other(UNCLAIMED))
        })
    }

    /// Takes a free claim while that is still possible. Sends no request once any has been answered.
    pub(crate) fn prepare_upload(&self) -> Result<()> {
        if !self.is_claim_known.load(Ordering::Relaxed) {
            self.claim()?;
        }
        Ok(())
    }

    fn claim_key(&self) -> Key {
        format!("{}/claim", self.prefix).into()
    }
}

impl ClaimedPlace for SiteBucket {
    fn read_claim(&self) -> Result<Option<StoredClaim>> {
        let store = Arc::clone(&self.connection.store);
        let key = self.claim_key();
        let request = async move { Ok(StoredClaim::new(&store.get(&key).await?.bytes().await?)) };

        self.connection.start("read", &self.claim_key(), TIMEOUT, request)?().if_present()
    }

    fn write_claim(&self, text: String) -> Result<()> {
        self.connection.upload(&self.claim_key(), text.into())?()?;
        self.is_claim_known.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Whether the site's prefix has nothing but test writes.
    fn is_free(&self) -> Result<bool> {
        let prefix = Key::from(self.prefix.as_str());
        let health = Key::from(format!("{}/{HEALTH}", self.prefix));
        let mut objects = self.connection.store.list(Some(&prefix));
        let request = async move {
            while let Some(object) = objects.try_next().await? {
                if !object.location.prefix_matches(&health) {
                    return Ok(false);
                }
            }
            Ok(true)
        };
        self.connection.start("list", &prefix, TIMEOUT, request)?()
    }
}

//! Removes the files of a deleted account. Nothing else takes mail from an account's places.
//!
//! The plan is saved first, because a partly removed account no longer says where its files are.
//!
//! Invariants:
//! - A plan has only files for which there is [proof](super::proof).
//! - Nothing is moved or destroyed before the witness is forgotten under this node's epoch.
//! - A file is renamed into a bin before it is removed. Bins are created before that fence, and are gone before the
//!   next generation starts. A node that was paused meanwhile therefore cannot take the next generation's files.

use std::collections::BTreeSet;
use std::path::PathBuf;

use backup::AccountKey;
use catalog::coding;
use model::AccountId;
use nfs_compat::{Error, ErrorKind, Fs, IfPresent as _, Result, publish};
use serde::{Deserialize, Serialize};
use store::body::Body;
use store::destroy::DELETED_PREFIX;

use super::aside::{OWNER, Periods, Remains, RemainsKind};
use super::kept_account::KeptAccount;
use super::proof::{LeftPlace, OwnFiles};
use super::{Found, Removal};
use crate::accounts::error::AccountError;
use crate::accounts::homes::storage::SiteStorage;
use crate::accounts::homes::{files, owners};
use crate::time;

const PLAN: &str = "plan";

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Disposal {
    Destroy,
    /// The files may have mail that must survive, but cannot be read.
    KeepAside,
    /// They belong to a user who was handed back, or to a missing home, which may only have been moved. They are kept
    /// for `mail.hold`.
    KeepForHold,
    /// They are kept for `mail.keep_deleted`, and the objects stay in the bucket.
    KeepForUndelete,
}

#[derive(Serialize, Deserialize)]
pub(super) struct RemovalPlan {
    pub(super) disposal: Disposal,
    pub(super) uid_validity: u32,
    pub(super) objects: Vec<String>,
    pub(super) paths: Vec<PathBuf>,
    /// The name of the bin beside each path.
    bin: String,
    /// The places that the account may have claimed. Empty directories among them are removed.
    roots: Vec<PathBuf>,
    #[serde(skip)]
    pub(super) left: Vec<LeftPlace>,
}

impl RemovalPlan {
    pub(super) fn has_files(&self) -> bool {
        !self.paths.is_empty()
    }

    fn bins(&self) -> BTreeSet<PathBuf> {
        self.paths.iter().map(|path| path.with_file_name(&self.bin)).collect()
    }

    /// Creates the bins, which also shows that the files can be removed.
    pub(super) fn prepare(&self, fs: &dyn Fs) -> Result<()> {
        for bin in self.bins() {
            match fs.create_dir(&bin) {
                Err(error) if error.is_exists() => {}
                created => unless_missing(created)?,
            }
        }
        Ok(())
    }
}

impl Removal<'_> {
    /// Names this removal. It stays the same until the removal is finished.
    fn label(&self) -> String {
        format!("{}-{}", self.account.id, self.entry.applied)
    }

    /// The directory for the plan, and for transfers that are not complete yet.
    pub(super) fn workspace(&self) -> PathBuf {
        store::paths::removals(self.account.shared.directory.root()).join(self.label())
    }

    pub(super) fn saved_plan(&self) -> Result<Option<RemovalPlan>> {
        let path = self.workspace().join(PLAN);
        self.site_fs().revalidate(&self.workspace())?;
        self.site_fs().revalidate(&path)?;
        let Some(bytes) = self.site_fs().read(&path, u64::MAX).if_present()? else { return Ok(None) };
        Ok(coding::decode(&bytes).ok())
    }

    pub(super) fn survey(&self, found: Found) -> std::result::Result<RemovalPlan, AccountError> {
        let account = self.account;
        let OwnFiles { mut paths, roots, left } = self.own_files(found)?;
        let bin = format!("roost-removing-{}", self.label());
        paths.retain(|path| !path.ends_with(&bin));

        let listed = account.files().own_bucket().map(|bucket| bucket.list()).transpose()?;
        Ok(RemovalPlan {
            disposal: Disposal::Destroy,
            uid_validity: account.greatest_uid_validity()?,
            objects: listed.into_iter().flatten().map(|(name, _)| name).collect(),
            paths,
            bin,
            roots,
            left,
        })
    }

    /// Carries out a prepared plan.
    pub(super) fn execute(&self, plan: &RemovalPlan) -> std::result::Result<(), AccountError> {
        let account = self.account;
        let fs = &*account.fs;
        let site_fs = &**self.site_fs();
        let workspace = self.workspace();
        self.check_identity(&plan.paths)?;
        let encoded = coding::encode(plan).map_err(|error| Error::new("write", &workspace, error))?;
        site_fs.create_dir_all(&workspace)?;
        publish(site_fs, &workspace, PLAN, &encoded)?;

        account.forget_witness(self.epoch)?;
        unless_missing(site_fs.unlink_auxiliary(&account.files().hold_file()))?;
        for path in &plan.paths {
            let name = path.file_name().unwrap_or_default();
            unless_missing(fs.rename(path, &path.with_file_name(&plan.bin).join(name)))?;
        }

        if plan.disposal != Disposal::Destroy && (plan.has_files() || !plan.objects.is_empty()) {
            self.keep_aside(plan)?;
        }
        if plan.disposal != Disposal::KeepForUndelete {
            delete_objects(&account.shared.storage, account.id, &plan.objects)?;
        }
        for bin in plan.bins() {
            account.shared.directory.destroy_deleted(fs, &bin, account.id)?;
            unless_missing(fs.sync_dir(bin.parent().unwrap_or(&bin)))?;
        }

        for root in plan.roots.iter().rev() {
            account.shared.directory.release_claim(root, account.id)?;
            account.shared.volumes.forget_own_mount(fs, root)?;
            // A directory that still holds other files stays.
            let _ = fs.remove_dir(root);
        }
        Ok(())
    }

    /// Moves the bins out of the next user's way, and keeps the objects too.
    fn keep_aside(&self, plan: &RemovalPlan) -> Result<()> {
        let account = self.account;
        let directory = &account.shared.directory;
        let fs = &**self.site_fs();
        let kind = match plan.disposal {
            Disposal::KeepForHold => RemainsKind::Removed,
            Disposal::KeepForUndelete => RemainsKind::Account,
            Disposal::KeepAside | Disposal::Destroy => RemainsKind::Unreadable,
        };
        let remains = Remains::new(
            directory.root(),
            AccountKey { id: account.id, generation: self.entry.applied },
            kind,
        );
        let aside = &remains.directory;
        fs.create_dir_all(aside)?;
        remains.set_expiry(fs, Periods::of(&account.shared))?;
        if let Some(identity) = directory.owners.of_account(account.id)? {
            owners::write_owner(fs, aside, OWNER, &identity)?;
        }

        let mut kept_in = vec![aside.clone()];
        for (number, bin) in plan.bins().iter().enumerate() {
            // An earlier attempt has taken the files of a bin that is empty.
            if !files::names(&*account.fs, bin)?.is_empty() {
                let name = format!("{DELETED_PREFIX}{}-{number}", time::unix_us());
                kept_in.extend(remains.take(fs, &*account.fs, bin, &name)?);
            }
        }
        fs.sync_dir(aside)?;

        if kind == RemainsKind::Account {
            return remains.describe(
                fs,
                &KeptAccount { home: account.home().to_owned(), objects: plan.objects.clone() },
            );
        }
        if let Some(bucket) = account.files().own_bucket() {
            for name in &plan.objects {
                let stored =
                    bucket.open(name, false).and_then(|file| Body::new(file, true).read_all(usize::MAX));
                unless_missing(stored.and_then(|stored| publish(fs, aside, name, &stored)))?;
            }
        }

        if kind == RemainsKind::Removed {
            tracing::info!(
                user = account.user,
                ?kept_in,
                "the remains of the account are kept for mail.hold"
            );
            return Ok(());
        }
        tracing::error!(
            user = account.user,
            ?kept_in,
            "cannot tell whether a deleted account has mail that must survive; its files are kept until you remove them"
        );
        Ok(())
    }
}

pub(super) fn delete_objects(storage: &SiteStorage, account: AccountId, names: &[String]) -> Result<()> {
    let Some(bucket) = &storage.bucket else { return Ok(()) };
    match bucket.of_account(account).delete(names) {
        // The site that takes the claim removes them.
        Err(error) if error.kind == ErrorKind::NotPermitted => {
            tracing::warn!(%account, %error, "the objects of a deleted account stay in the bucket");
            Ok(())
        }
        deleted => deleted,
    }
}

/// An earlier attempt may have done the step.
pub(super) fn unless_missing(step: Result<()>) -> Result<()> {
    match step {
        Err(error) if error.is_not_found() => Ok(()),
        step => step,
    }
}

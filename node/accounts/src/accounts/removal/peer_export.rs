//! Gives Dovecot this site's own copy of an account that another site has handed back. All functions block.
//!
//! If no Dovecot ever opens that export, it misses what users do at the other server. Its adoption would bring expunged
//! mail back, so it is set aside once another site has adopted the account again.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use account::reader::Reader;
use account::{MessageView, Owner};
use anyhow::{Context as _, ensure};
use backup::AccountKey;
use catalog::{Entry, coding};
use model::{MailboxId, MailboxName};
use nfs_compat::{EntryKind, Error, IfPresent as _, Metadata, publish};
use store::destroy::DELETED_PREFIX;
use store::dovecot::Guids;
use store::paths::Home;

use super::Removal;
use super::aside::{OWNER, Periods, Remains, RemainsKind};
use crate::accounts::Account;
use crate::accounts::error::AccountError;
use crate::accounts::homes::account_files::AccountFiles;
use crate::accounts::homes::other_server::export::{ReleaseBodies, ReleasedBody, write_contents};
use crate::accounts::homes::other_server::handover::Staging;
use crate::accounts::homes::owners;
use crate::time;
use crate::volume::tree_copy;

/// A file in the home, which is newer than the export and lists what that has put into the store's root.
const EXPORTED: &str = "roost-exported";

struct OwnBodies(Reader);

impl ReleaseBodies for OwnBodies {
    type Error = anyhow::Error;

    fn open(
        &mut self,
        name: &MailboxName,
        mailbox: MailboxId,
        message: &MessageView,
    ) -> anyhow::Result<ReleasedBody> {
        let body = self.0.open(mailbox, message).with_context(|| format!("{name}, UID {}", message.uid))?;
        Ok(ReleasedBody::Found(Box::new(body)))
    }

    fn progress(&mut self, _: u64, _: u64) -> anyhow::Result<()> {
        Ok(())
    }
}

impl Removal<'_> {
    pub(super) fn is_peers_hand_back(&self) -> bool {
        self.is_hand_back()
            && self.deletions().all(|deletion| deletion.site != Some(self.account.shared.site))
    }

    fn exported_files(&self) -> AccountFiles<'_> {
        AccountFiles { generation: self.on_disk, ..self.account.files() }
    }

    /// If there can be no export, the site only sets its copy aside.
    pub(super) fn export_own_copy(&self, owner: Option<&Owner>) -> Result<(), AccountError> {
        let files = self.exported_files();
        files.discard_handover()?;
        let Some(owner) = owner.filter(|_| self.entry.record.is_handed_back()) else { return Ok(()) };

        let exported = files.stage().map_err(anyhow::Error::from).and_then(|staging| {
            self.export(owner, &staging).inspect_err(|_| staging.discard(&*self.account.fs))
        });
        if let Err(error) = exported {
            tracing::error!(
                user = self.account.user,
                error = format!("{error:#}"),
                "cannot write this site's store for Dovecot; copy the one of the site that has handed the user back"
            );
        }
        Ok(())
    }

    fn export(&self, owner: &Owner, staging: &Staging) -> anyhow::Result<()> {
        let account = self.account;
        let snapshot = owner.snapshot();
        ensure!(owner.absent_bodies() == 0, "this site lacks some messages");

        let release = staging.destination().begin(
            Arc::clone(&account.fs),
            &snapshot,
            account.shared.storage.name_escape,
        )?;
        let release = release.with_encoding(self.spool.encoding().clone());
        let guids = Guids::read(&*account.fs, account.home())?;
        let written = write_contents(release, &snapshot, &guids, &mut OwnBodies(owner.reader()))?;

        let files = self.exported_files();
        Ok(files.save_handover(&files.plan_handover(staging, written.active_script.as_deref())?)?)
    }

    /// Call it when the removal is finished.
    pub(super) fn install_own_copy(&self) -> nfs_compat::Result<()> {
        let Some(installed) = self.exported_files().install_handover()? else { return Ok(()) };
        let home = self.account.home();
        let note = coding::encode(&installed).map_err(|error| Error::new("write", home, error))?;
        publish(&*self.account.fs, home, EXPORTED, &note)
    }
}

impl Account {
    /// Call it before a new account that follows a hand-back looks for its store.
    pub(in crate::accounts) fn set_unused_export_aside(
        &self,
        entry: &Entry,
        home: &Home,
    ) -> Result<(), AccountError> {
        let fs = &*self.fs;
        let note = self.home().join(EXPORTED);
        let Some(exported) = fs.metadata(&note).if_present()? else { return Ok(()) };

        if let Some(store) = self.files().dovecot_store(home)?
            && let Some(hand_back) = entry.record.deletions.last()
            && entry.record.exists()
        {
            let places = [Some(&store.at.root), store.index.as_ref(), store.control.as_ref()];
            if !places.into_iter().flatten().any(|place| self.may_have_changed(place, exported)) {
                let names: Vec<OsString> = coding::decode(&fs.read(&note, u64::MAX)?)
                    .map_err(|error| Error::new("read", &note, std::io::Error::other(error)))?;
                let paths: Vec<_> = names.iter().map(|name| store.at.root.join(name)).collect();
                self.keep_for_hold(
                    AccountKey { id: self.id, generation: hand_back.of },
                    &store.at.root,
                    &paths,
                )?;
            }
        }
        Ok(fs.unlink_auxiliary(&note)?)
    }

    /// Message files do not count, because their other links expire.
    fn may_have_changed(&self, place: &Path, since: Metadata) -> bool {
        let mut has_changed = !self.fs.metadata(place).is_ok_and(|top| top.changed <= since.changed);
        let walked = tree_copy::walk(&*self.fs, place, &mut |path, found| {
            let is_dovecots =
                path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"dovecot"));
            has_changed |= found.is_some_and(|found| {
                found.changed > since.changed && (is_dovecots || found.kind == EntryKind::Directory)
            });
            Ok(())
        });
        has_changed || walked.is_err()
    }

    fn keep_for_hold(&self, account: AccountKey, root: &Path, paths: &[PathBuf]) -> nfs_compat::Result<()> {
        let directory = &self.shared.directory;
        let site_fs = &*self.shared.fs;
        let remains = Remains::new(directory.root(), account, RemainsKind::Removed);
        site_fs.create_dir_all(&remains.directory)?;
        remains.set_expiry(site_fs, Periods::of(&self.shared))?;
        if let Some(identity) = directory.owners.of_account(self.id)? {
            owners::write_owner(site_fs, &remains.directory, OWNER, &identity)?;
        }

        let bin = root.join(format!("roost-removing-{account}"));
        self.fs.create_dir_all(&bin)?;
        for path in paths {
            self.fs.rename(path, &bin.join(path.file_name().unwrap_or_default()))?;
        }
        remains.take(site_fs, &*self.fs, &bin, &format!("{DELETED_PREFIX}{}-0", time::unix_us()))?;
        self.fs.sync_dir(root)?;

        // A directory that has other files stays.
        let _ = self.fs.remove_dir(root);
        Ok(())
    }
}

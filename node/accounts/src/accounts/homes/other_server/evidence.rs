//! Notices that Dovecot has served an account whose journal is still in the home.
//!
//! Suppose that an operator exports ada@, puts the export in the store's place, and starts Dovecot. Weeks later Roost
//! starts again. Its journal names files that are gone, and knows nothing of the folders that Ada has renamed.
//!
//! Roost never writes Dovecot's indexes, so an open only compares their times with that of the last comparison. If
//! one is newer, the whole store is compared with the journal. All functions block.
//!
//! Invariants:
//! - Times alone defer nobody, because a copy of the tree or a run of `dovecot-lda` changes them too.
//! - Unless the store was replaced, an account is not deferred if Roost has changed it after Dovecot did.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use account::inspect::offline::OfflineAccount;
use account::inspect::other_server::Comparison;
use catalog::home_copy;
use nfs_compat::publish::replace_unsynced;
use store::dovecot::{StoreKind, legacy_scripts, mailbox_log, retaken};
use store::format::maildir::ID_FILE;
use store::paths::Home;

use super::place::DovecotStore;
use crate::accounts::error::AccountError;
use crate::accounts::homes::account_files::AccountFiles;
use crate::accounts::homes::location::has_never_had_mail;
use crate::accounts::homes::side_files::with_ending;

/// An empty file in `.roost`, with the time that Dovecot's newest file had when the store last passed.
const COMPARED: &str = "compared";
const SCRIPT_BYTES_MAX: u64 = 16 << 20;

/// Why the journal does not describe the store any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Evidence {
    #[error("other files have taken the place of its messages")]
    Replaced,
    #[error("messages were added, removed or flagged there")]
    Messages,
    #[error("folders were renamed, deleted or unsubscribed there")]
    Folders,
    #[error("mail was delivered there, and a Sieve script was changed")]
    Scripts,
    #[error("the journal is from before the user went back")]
    FormerJournal,
}

/// What Dovecot has done to an account's store since the last comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DovecotsUse {
    None,
    /// Nothing that Roost cannot follow, until this time.
    Harmless(SystemTime),
    TakenOver(Evidence),
}

impl DovecotStore {
    fn mailbox_log(&self) -> PathBuf {
        self.index.as_ref().unwrap_or(&self.at.root).join(mailbox_log::FILE)
    }

    /// Dovecot writes one of these for each change, and an export has one.
    fn logs(&self) -> Vec<PathBuf> {
        let top = self.index.as_ref().unwrap_or(&self.at.root);
        let list = self.list_index.clone().unwrap_or_else(|| top.join("dovecot.list.index"));

        let inbox = self.inbox_directory();
        let apart = self.index.as_ref().map(|index| index.join(self.side_directory(&inbox)));
        let inboxes = apart.into_iter().chain([self.at.root.join(inbox)]);
        inboxes
            .map(|inbox| inbox.join("dovecot.index.log"))
            .chain([with_ending(&list, ".log"), self.mailbox_log()])
            .collect()
    }
}

impl AccountFiles<'_> {
    /// Fails if the journal must not be used.
    pub(in crate::accounts) fn check_other_server(&self, home: &Home) -> Result<(), AccountError> {
        match self.dovecots_use(home)? {
            DovecotsUse::None => {}
            DovecotsUse::Harmless(until) => {
                // Without the file, the next open compares again.
                let note = home.roost_dir().join(COMPARED);
                let _ = replace_unsynced(&**self.fs, &note, b"")
                    .and_then(|()| self.fs.set_modified(&note, until));
            }
            DovecotsUse::TakenOver(why) => {
                return Err(AccountError::OtherServer { user: self.user.to_owned(), why });
            }
        }
        Ok(())
    }

    /// For a home with a journal. It changes nothing.
    pub fn dovecots_use(&self, home: &Home) -> Result<DovecotsUse, AccountError> {
        let entry = self.shared.directory.catalog.read().entry(self.key);
        if entry.record.follows_hand_back()
            && home_copy::read(&**self.fs, home.home())?
                .is_some_and(|copy| copy.record.key == *self.key && copy.applied < entry.applied)
        {
            return Ok(DovecotsUse::TakenOver(Evidence::FormerJournal));
        }

        // An unusable location does not affect an account that has a store.
        let logs = self.likely_store(home).ok().flatten().map(|store| store.logs()).unwrap_or_default();
        let written = logs.iter().filter_map(|log| self.modified(log)).max();
        self.facts.has_dovecots_files.store(written.is_some(), Ordering::Relaxed);
        let Some(written) = written else { return Ok(DovecotsUse::None) };

        // The adoption has written the copy of the catalog entry.
        let in_roost = |name| self.modified(&home.roost_dir().join(name));
        if in_roost("account") > Some(written) || in_roost(COMPARED) >= Some(written) {
            return Ok(DovecotsUse::None);
        }

        Ok(match self.compare(home, written) {
            Ok(Some(why)) => DovecotsUse::TakenOver(why),
            Ok(None) => DovecotsUse::Harmless(written),
            // The open reports or repairs what cannot be read.
            Err(error) => {
                tracing::debug!(user = self.user, %error, "cannot compare Dovecot's files with the journal");
                DovecotsUse::None
            }
        })
    }

    fn modified(&self, path: &Path) -> Option<SystemTime> {
        self.fs.metadata(path).ok().map(|found| found.modified)
    }

    /// The account as the journal in its home has it.
    pub(in crate::accounts) fn read_journal(&self) -> Result<Option<OfflineAccount>, AccountError> {
        let read = OfflineAccount::read(self.fs, self.home(), &|id| self.storage_of_copy(id))?;
        Ok(read.filter(|read| read.snapshot.account == self.id))
    }

    fn compare(&self, home: &Home, written: SystemTime) -> Result<Option<Evidence>, AccountError> {
        let fs = &**self.fs;
        let (Some(store), Some(ours)) = (self.dovecot_store(home)?, self.read_journal()?) else {
            return Ok(None);
        };
        if !self.is_own_place(home, &store)? || self.adopts_anyway(home, &store, &ours)? {
            return Ok(None);
        }
        let Some(theirs) = self.read_as_dovecot(&store)? else { return Ok(None) };

        let comparison = Comparison::new(&ours, &theirs, fs, home)?;
        let is_shared = ours.has_maildir() && store.is_maildir_plus_plus() && store.at.root == home.maildir();
        if (is_shared && !fs.exists(&store.at.root.join(ID_FILE))?) || comparison.is_replaced() {
            return Ok(Some(Evidence::Replaced));
        }

        let changed = SystemTime::UNIX_EPOCH + Duration::from_millis(ours.facts.changed_unix_ms);
        let is_later = |path: &Path| self.modified(path) > Some(changed);
        let log = store.mailbox_log();
        if is_later(&log)
            && mailbox_log::last_change_by_user(fs, &log)?
                .is_some_and(|unix_s| u64::from(unix_s) >= ours.facts.changed_unix_ms / 1000)
        {
            return Ok(Some(Evidence::Folders));
        }

        if written <= changed {
            return Ok(None);
        }
        if is_shared {
            let has_script = comparison.has_higher_uids() && self.has_other_script(&ours, &is_later)?;
            return Ok(has_script.then_some(Evidence::Scripts));
        }
        let copied = retaken::read(fs, home);
        let has_mail = comparison.has_other_mail(|validity| copied.get(&validity).copied().unwrap_or(0));
        Ok(has_mail.then_some(Evidence::Messages))
    }

    /// Whether the account has the store at this place, or may take it.
    pub(in crate::accounts) fn is_own_place(
        &self,
        home: &Home,
        store: &DovecotStore,
    ) -> Result<bool, AccountError> {
        let root = &store.at.root;
        if self.shared.directory.other_holder(root, self.id)?.is_some() {
            return Ok(false);
        }
        Ok(root.starts_with(home.home())
            || home.configured_store().is_some_and(|own| own.root == *root)
            || self.claimant().claim(root)?)
    }

    /// An account that never had mail takes in a store that has appeared.
    fn adopts_anyway(
        &self,
        home: &Home,
        store: &DovecotStore,
        ours: &OfflineAccount,
    ) -> Result<bool, AccountError> {
        if !has_never_had_mail(&ours.snapshot) {
            return Ok(false);
        }
        let named = self.location.configured_store(self.shared.location.as_ref(), self.user)?;
        let is_unused = named.map(|named| named.is_unused(&**self.fs, home, &self.claimant())).transpose()?;
        Ok(store.at.kind == StoreKind::Maildir || is_unused == Some(true))
    }

    fn has_other_script(
        &self,
        ours: &OfflineAccount,
        is_later: &dyn Fn(&Path) -> bool,
    ) -> nfs_compat::Result<bool> {
        for (_, file) in legacy_scripts(&**self.fs, self.script_paths())?.scripts {
            if is_later(&file) {
                let text = self.fs.read(&file, SCRIPT_BYTES_MAX)?;
                if !ours.snapshot.scripts.all.iter().any(|script| *script.text == *text) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

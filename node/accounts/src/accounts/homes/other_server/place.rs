//! The store that Dovecot would open for a user, whether or not it exists. All functions block.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use nfs_compat::{Fs, Result};
use store::dovecot::{self, Layout, LegacyStore, Location, StoreKind, stores_in};
use store::paths::Home;

use crate::accounts::error::AccountError;
use crate::accounts::homes::account_files::AccountFiles;

pub(super) const DBOX_MAILS: &str = "dbox-Mails";

pub struct DovecotStore {
    pub at: Location,
    /// `INDEX=`, unless that is the root.
    pub(crate) index: Option<PathBuf>,
    /// `CONTROL=`, unless that is the root.
    pub(crate) control: Option<PathBuf>,
    pub(super) list_index: Option<PathBuf>,
    /// The directory in the root that `INBOX=` names.
    pub(super) inbox: Option<String>,
}

impl DovecotStore {
    fn plain(at: Location) -> Self {
        Self { at, index: None, control: None, list_index: None, inbox: None }
    }

    pub fn is_maildir_plus_plus(&self) -> bool {
        self.at.layout == Layout::MaildirPlusPlus
    }

    /// The directory of INBOX, relative to the root.
    pub(super) fn inbox_directory(&self) -> PathBuf {
        match self.at.kind {
            StoreKind::Maildir => self.inbox.clone().unwrap_or_default().into(),
            StoreKind::Mdbox | StoreKind::Sdbox => Path::new("mailboxes/INBOX").join(DBOX_MAILS),
        }
    }

    /// The directory below `INDEX=` or `CONTROL=` that belongs to this one below the root.
    pub(super) fn side_directory(&self, below: &Path) -> PathBuf {
        if self.at.kind == StoreKind::Maildir && below == self.inbox_directory() {
            return if self.is_maildir_plus_plus() { ".INBOX" } else { "INBOX" }.into();
        }
        below.parent().filter(|_| below.ends_with(DBOX_MAILS)).unwrap_or(below).to_owned()
    }

    /// The form of `mail_location`, without the options.
    pub fn described(&self) -> String {
        let format = match self.at.kind {
            StoreKind::Maildir => "maildir",
            StoreKind::Mdbox => "mdbox",
            StoreKind::Sdbox => "sdbox",
        };
        format!("{format}:{}", self.at.root.display())
    }
}

/// Whether moving `path` would move `place`.
pub(in crate::accounts) fn holds(fs: &dyn Fs, path: &Path, place: &Path) -> bool {
    let identity = |path| fs.metadata(path).ok().map(|found| (found.inode, found.changed));
    place.starts_with(path)
        || (fs.read_link(path).is_err() && identity(path).is_some_and(|found| Some(found) == identity(place)))
}

fn usual(kind: StoreKind, root: PathBuf) -> Location {
    let layout = if kind == StoreKind::Maildir { Layout::MaildirPlusPlus } else { Layout::Directories };
    Location { kind, layout, root, alternative: None, attachments: None }
}

impl AccountFiles<'_> {
    /// The store that the user's mail location names, or else the one in the home. `None` for mbox files.
    pub fn dovecot_store(&self, home: &Home) -> std::result::Result<Option<DovecotStore>, AccountError> {
        if let Some(named) = self.named_store(home)? {
            return Ok(Some(named));
        }
        if self.location.mbox(self.shared.location.as_ref(), self.user).is_some() {
            return Ok(None);
        }

        if let Some(found) = stores_in(&**self.fs, home.home())?.into_iter().next() {
            return Ok(Some(DovecotStore::plain(found)));
        }
        // Without indexes, an sdbox is not recognized.
        let is_sdbox = self.fs.exists(&home.home().join("sdbox"))?;
        let (kind, name) = match self.shared.format {
            _ if is_sdbox => (StoreKind::Sdbox, "sdbox"),
            StoreKind::Maildir => (StoreKind::Maildir, "Maildir"),
            StoreKind::Mdbox => (StoreKind::Mdbox, "mdbox"),
            StoreKind::Sdbox => (StoreKind::Sdbox, "sdbox"),
        };
        Ok(Some(DovecotStore::plain(usual(kind, home.home().join(name)))))
    }

    /// Like [`Self::dovecot_store`], but it lists no directory, and may therefore mistake a dbox's kind.
    pub(super) fn likely_store(
        &self,
        home: &Home,
    ) -> std::result::Result<Option<DovecotStore>, AccountError> {
        if let Some(named) = self.named_store(home)? {
            return Ok(Some(named));
        }
        if home.has_maildir() {
            return Ok(Some(DovecotStore::plain(usual(StoreKind::Maildir, home.maildir().to_owned()))));
        }

        for name in ["mdbox", "sdbox", "mail", "mailboxes"] {
            if self.fs.exists(&home.home().join(name))? {
                let root = if name == "mailboxes" { home.home().to_owned() } else { home.home().join(name) };
                return Ok(Some(DovecotStore::plain(usual(StoreKind::Mdbox, root))));
            }
        }
        Ok(None)
    }

    fn named_store(&self, home: &Home) -> std::result::Result<Option<DovecotStore>, AccountError> {
        let default = self.shared.location.as_ref();
        let (Some(named), Some(location)) = (
            self.location.configured_store(default, self.user)?,
            self.location.effective(default, self.user)?,
        ) else {
            return Ok(home.configured_store().cloned().map(DovecotStore::plain));
        };

        let adopted = home.configured_store().filter(|at| at.root == named.root && at.kind == named.kind);
        let mut at = usual(named.kind, named.root);
        at.layout = named.layout.or(adopted.map(|adopted| adopted.layout)).unwrap_or(at.layout);
        at.alternative = named.alternative;

        let side = |path: &Option<config::UserPath>| {
            path.as_ref()?.expand(home.home(), self.user).filter(|path| *path != at.root)
        };
        let index = side(&location.index);
        let control = side(&location.control);
        let list_index = side(&location.list_index);
        Ok(Some(DovecotStore { at, index, control, list_index, inbox: location.inbox_directory }))
    }

    /// Reads the store as Dovecot would, or returns `None` if there is none.
    pub(in crate::accounts) fn read_as_dovecot(&self, store: &DovecotStore) -> Result<Option<LegacyStore>> {
        let fs = &**self.fs;
        let Some(found) = Location::recognise(fs, &store.at.root)? else { return Ok(None) };
        let layout = if found.kind == store.at.kind { store.at.layout } else { found.layout };
        let alternative = store.at.alternative.clone().or(found.alternative);
        let at = Location { layout, alternative, ..found };

        // If Dovecot has never used its other directories, the files beside the mail count.
        let sides = self.location.side_files(fs, self.shared.location.as_ref(), self.user, &at);
        dovecot::read(&sides.unwrap_or_default().view(Arc::clone(self.fs)), &at).map(Some)
    }
}

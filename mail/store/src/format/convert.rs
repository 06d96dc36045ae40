//! Lets an account use several stores while its messages move from one format to another.
//!
//! New messages go into the current store. The former stores are only read. A message leaves them when the owner
//! journals a new base for it, and their files are removed once no message needs them.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

use model::{Epoch, MailboxId};
use nfs_compat::{Fs, Result, publish};

use super::adopted::{AdoptedStore, Reference};
use super::dbox::{Dbox, DboxKind, Origin};
use super::maildir::{Maildir, base_epoch};
use super::{BodyStore, Format, Source, found};
use crate::body::Body;
use crate::paths::Home;

/// Shows that this home was converted. It lists the converted Maildir files that other programs named.
const MARKER: &str = "converted";
const DBOXES: [DboxKind; 3] = [DboxKind::OfMany, DboxKind::OfOne, DboxKind::Objects];

/// One of the stores that a home can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreType {
    Maildir,
    Dbox(DboxKind, Origin),
}

impl StoreType {
    /// `None` for a Maildir.
    pub fn dbox(self) -> Option<DboxKind> {
        if let Self::Dbox(kind, _) = self { Some(kind) } else { None }
    }

    pub(super) fn open(
        self,
        fs: &Arc<dyn Fs>,
        home: &Home,
        epoch: Epoch,
        former: Option<Arc<FormerStores>>,
    ) -> Arc<dyn Format> {
        match self {
            Self::Maildir => {
                let mut store = AdoptedStore::new(Arc::clone(fs), home);
                store.former = former;
                Arc::new(store)
            }
            Self::Dbox(kind, origin) => {
                Arc::new(Dbox::new(Arc::clone(fs), home, (kind, origin), epoch).with_former(former))
            }
        }
    }
}

/// The format that an account was converted to, as the journal records it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConvertedFormat {
    /// `None` for a Maildir.
    pub dbox: Option<DboxKind>,
    /// It never changes, because it decides whether `mdbox` is Dovecot's directory or Roost's.
    pub origin: Origin,
}

impl ConvertedFormat {
    /// Describes an account that was never converted.
    pub fn initial(fs: &Arc<dyn Fs>, home: &Home, current: StoreType) -> Result<Self> {
        let origin = match current {
            StoreType::Dbox(_, origin) => origin,
            StoreType::Maildir if AdoptedStore::new(Arc::clone(fs), home).location()?.is_some() => {
                Origin::Adopted
            }
            StoreType::Maildir => Origin::Ours,
        };
        Ok(Self { dbox: current.dbox(), origin })
    }

    pub fn name(self) -> &'static str {
        match (self.dbox, self.origin) {
            (Some(kind), origin) => kind.directory(origin),
            (None, Origin::Ours) => "maildir",
            (None, Origin::Adopted) => "maildir.roost",
        }
    }

    /// Returns `None` if this home was never converted. A site that is rebuilt from a peer gets the record back, but
    /// stores the messages anew.
    pub fn recorded(fs: &dyn Fs, home: &Home, name: &[u8]) -> Result<Option<Self>> {
        let marker = home.roost_dir().join(MARKER);
        let is_marked = fs.exists(&marker)? || fs.revalidate(&marker).and_then(|()| fs.exists(&marker))?;
        let kinds = DBOXES.map(Some).into_iter().chain([None]);
        let mut all =
            kinds.flat_map(|dbox| [Origin::Ours, Origin::Adopted].map(|origin| Self { dbox, origin }));
        Ok(all.find(|format| is_marked && format.name().as_bytes() == name))
    }

    /// Writes the marker. Call it before the format is journaled, with the bases of all messages.
    pub fn prepare(fs: &dyn Fs, home: &Home, bases: &[Arc<str>]) -> Result<()> {
        let mut list = read_marker(fs, home)?;
        list.extend(
            bases
                .iter()
                .filter(|base| base_epoch(base).is_none() && Reference::of(base).is_none())
                .flat_map(|base| [base, "\n"]),
        );
        publish(fs, &home.roost_dir(), MARKER, list.as_bytes())
    }

    pub fn open(self, fs: &Arc<dyn Fs>, home: &Home, epoch: Epoch) -> Arc<dyn Format> {
        let current = self.dbox.map_or(StoreType::Maildir, |kind| StoreType::Dbox(kind, self.origin));
        current.open(fs, home, epoch, Some(Arc::new(self.former(fs, home, epoch))))
    }

    fn former(self, fs: &Arc<dyn Fs>, home: &Home, epoch: Epoch) -> FormerStores {
        let others = DBOXES.into_iter().filter(|kind| Some(*kind) != self.dbox);
        FormerStores {
            maildir: self.dbox.map(|_| Maildir::new(Arc::clone(fs), home)),
            dboxes: others.map(|kind| Dbox::new(Arc::clone(fs), home, (kind, self.origin), epoch)).collect(),
        }
    }

    /// Removes the former stores, except for Dovecot's dbox. No message may still need them.
    /// Returns the number of unknown files that remain in the Maildir.
    pub fn remove_former(self, fs: &Arc<dyn Fs>, home: &Home, epoch: Epoch, now_unix_s: i64) -> Result<u64> {
        let former = self.former(fs, home, epoch);
        for dbox in &former.dboxes {
            dbox.remove_unused_files(&[], now_unix_s)?;
            dbox.remove_directories()?;
        }

        let Some(maildir) = former.maildir else {
            return former.dboxes[0].remove_unused_objects(&[]).map(|()| 0);
        };
        let remaining = maildir.remove_converted(epoch, &read_marker(&**fs, home)?.lines().collect())?;
        // An empty directory at a configured location looks like an unmounted volume. Dovecot takes `tmp` as proof
        // that the other two exist.
        if home.configured_store().is_some_and(|at| at.root == home.maildir()) {
            for name in ["cur", "new", "tmp"] {
                fs.create_dir_all(&home.maildir().join(name))?;
            }
        }
        publish(&**fs, &home.roost_dir(), MARKER, b"").map(|()| remaining)
    }
}

fn read_marker(fs: &dyn Fs, home: &Home) -> Result<String> {
    match fs.read(&home.roost_dir().join(MARKER), u64::MAX) {
        Err(error) if error.is_not_found() => Ok(String::new()),
        list => Ok(String::from_utf8_lossy(&list?).into_owned()),
    }
}

/// Removes the lists and indexes of a store or mailbox without messages, and the directory if it is then empty.
pub(super) fn remove_metadata(fs: &dyn Fs, directory: &Path) -> Result<()> {
    const PREFIXES: [&str; 10] = [
        "dovecot-uid",
        "dovecot-keywords",
        "dovecot.index",
        "dovecot.list",
        "dovecot.mailbox",
        "maildirfolder",
        "maildirsize",
        "roost-mailbox",
        "subscriptions",
        "counted",
    ];
    for name in crate::dovecot::names(fs, directory)? {
        if PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
            found(fs.unlink_auxiliary(&directory.join(name)))?;
        }
    }
    let _ = fs.remove_dir(directory);
    Ok(())
}

/// All stores that the home can have, except the current one.
pub(super) struct FormerStores {
    maildir: Option<Maildir>,
    dboxes: Vec<Dbox>,
}

impl FormerStores {
    pub(super) fn has_maildir(&self) -> bool {
        self.maildir.is_some()
    }

    pub(super) fn open(&self, mailbox: MailboxId, base: &str) -> Result<Body> {
        if let Some(maildir) = &self.maildir
            && Reference::of(base).is_none()
        {
            return maildir.open_anywhere(mailbox, base);
        }

        let mut attempts =
            self.dboxes.iter().filter(|dbox| dbox.can_resolve(base)).map(|dbox| dbox.open(mailbox, base));
        attempts
            .find(|opened| !opened.as_ref().is_err_and(|error| error.is_not_found()))
            .unwrap_or_else(|| Err(super::missing("find message", Path::new(base))))
    }

    /// Durably stores a repaired body under a base of a former store.
    pub(super) fn stage(&self, mailbox: MailboxId, base: &str, source: Source<'_>) -> Result<()> {
        let store: &dyn BodyStore =
            match (self.dboxes.iter().find(|dbox| dbox.can_resolve(base)), &self.maildir) {
                (Some(dbox), _) => dbox,
                (None, Some(maildir)) => maildir,
                (None, None) => return Err(super::missing("find the store of", Path::new(base))),
            };
        store.stage(mailbox, base, source).and_then(|()| store.sync_staged(&[mailbox]))
    }
}

/// The converted Maildir files that other programs named, or `None` if this home was never converted.
pub fn converted_names(fs: &dyn Fs, home: &Home) -> Result<Option<HashSet<String>>> {
    if !fs.exists(&home.roost_dir().join(MARKER))? {
        return Ok(None);
    }
    Ok(Some(read_marker(fs, home)?.lines().map(str::to_owned).collect()))
}

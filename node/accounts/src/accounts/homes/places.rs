//! The one list of the places in which an account has mail. All functions block.
//!
//! The list comes from what the account has recorded: the catalog has its home, and notes and links in the home name the
//! rest. Settings only say where a place belongs ([`super::relocation`]), because they go by a name that can change.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use catalog::Entry;
use nfs_compat::{Fs, Result};
use store::dovecot::MboxStore;
use store::format::dbox::altmove::{marker, record_alternative, recorded_alternative};
use store::paths::Home;

use super::AccountLocation;
use super::directory::AccountDirectory;
use super::linked_store::{self, STORE_LINKS};
use crate::accounts::error::AccountError;

/// The stores in a home whose files can move to `mail.alternative`.
const MOVABLE_STORES: [&str; 4] = ["mdbox", "sdbox", "mdbox.roost", "sdbox.roost"];
/// The link in which one of Dovecot's stores records `ALT=`.
const ALTERNATIVE_LINK: &str = "dbox-alt-root";
const ATTACHMENTS_LINK: &str = "attachments";
/// The links from an mdbox and an sdbox to their [separate indexes](super::side_files).
const INDEX_LINKS: [&str; 2] =
    ["storage/dovecot.map.index.log", "mailboxes/INBOX/dbox-Mails/dovecot.index.log"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlaceKind {
    Home,
    /// A store that a mail location names.
    Store,
    /// A store to which the operator has linked from the home. It stays where it is when the account moves.
    LinkedStore,
    /// The `ALT=` of an adopted store. It need not exist.
    AdoptedAlternative,
    /// A store's directory on `mail.alternative`.
    Alternative,
    MboxFolders,
    MboxInbox,
    /// `mail.attachment_dir`.
    Attachments,
    /// The part of `INDEX=` from which an adopted dbox can get a lost journal back.
    Indexes,
}

impl PlaceKind {
    /// Whether the account only reads the place, and cannot claim it. It is then neither moved nor removed.
    pub fn is_borrowed(self) -> bool {
        matches!(self, Self::Attachments | Self::Indexes)
    }

    /// Whether the place follows the account's name and settings.
    pub fn can_move(self) -> bool {
        !self.is_borrowed() && self != Self::LinkedStore
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Home => "home",
            Self::Store | Self::LinkedStore => "store",
            Self::AdoptedAlternative | Self::Alternative => "alternative",
            Self::MboxFolders | Self::MboxInbox => "mbox",
            Self::Attachments => "attachments",
            Self::Indexes => "indexes",
        }
    }

    /// What a sentence calls it.
    pub fn description(self) -> &'static str {
        match self {
            Self::AdoptedAlternative | Self::Alternative => "alternative storage",
            Self::Home
            | Self::Store
            | Self::LinkedStore
            | Self::MboxFolders
            | Self::MboxInbox
            | Self::Attachments
            | Self::Indexes => self.name(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    pub kind: PlaceKind,
    pub path: PathBuf,
}

impl AccountDirectory {
    /// The places of an account at this site, with the home first. There are none if it is not stored here.
    pub fn places(&self, entry: &Entry) -> std::result::Result<Vec<Place>, AccountError> {
        if entry.stored().is_none() {
            return Ok(Vec::new());
        }
        Ok(self.places_at(entry, &self.homes.location(&self.recorded_user(entry))?)?)
    }

    /// [`Self::places`] without a look at the volume, unless a setting or a rename gives reason for one.
    pub fn known_places(&self, entry: &Entry) -> Option<Vec<Place>> {
        let Some(placement) = entry.stored() else { return Some(Vec::new()) };
        let has_only_home = self.location.is_none()
            && self.alternative.is_none()
            && placement.store.is_none()
            && placement.mail.is_none()
            && entry.record.named_at_us() == 0;
        has_only_home.then(|| vec![Place { kind: PlaceKind::Home, path: self.absolute(&placement.home) }])
    }

    /// Like [`Self::places`], for an account that is at `location` whatever the catalog says.
    pub(in crate::accounts) fn places_at(
        &self,
        entry: &Entry,
        location: &AccountLocation,
    ) -> Result<Vec<Place>> {
        let fs = self.owners.fs_of(entry.record.id());
        let home = &location.home;
        let noted = Home::recognise(&*fs, home)?.configured_store().cloned();
        let mut places = Vec::new();
        let mut add = |kind, path: PathBuf| {
            if !places.iter().any(|place: &Place| place.path == path) {
                places.push(Place { kind, path });
            }
        };

        add(PlaceKind::Home, home.clone());
        // The catalog still has the store of a home that is lost.
        let store = match &noted {
            Some(noted) => Some(noted.root.clone()),
            None if fs.exists(&Home::journal_in(home))? => None,
            None => {
                entry.stored().and_then(|placement| placement.store.as_ref()).map(|store| home.join(store))
            }
        };
        for root in store.iter().cloned().chain(linked_store::in_home(&*fs, home)) {
            add(PlaceKind::Store, root);
        }
        for link in linked_store::by_operator(&*fs, home, entry.record.id()) {
            let root = self.volumes.real_path(&*fs, &link);
            if root != self.volumes.real_path(&*fs, home) {
                add(PlaceKind::LinkedStore, root);
            }
        }

        let alternative =
            noted.and_then(|noted| noted.alternative).filter(|path| !path.ends_with(ALTERNATIVE_LINK));
        let linked = || alternative_links(home, store.as_deref()).find_map(|link| target_of(&*fs, &link));
        if let Some(directory) = alternative.or_else(linked) {
            add(PlaceKind::AdoptedAlternative, directory);
        }
        for directory in recorded_alternatives(&fs, home)? {
            add(PlaceKind::Alternative, directory);
        }

        for mbox in self.mbox_stores(entry, location)? {
            add(PlaceKind::MboxFolders, mbox.root);
            if let Some(inbox) = mbox.inbox {
                add(PlaceKind::MboxInbox, inbox);
            }
        }
        if let Some(directory) = target_of(&*fs, &home.join(ATTACHMENTS_LINK)) {
            add(PlaceKind::Attachments, directory);
        }
        let index =
            store.and_then(|root| INDEX_LINKS.iter().find_map(|link| target_of(&*fs, &root.join(link))));
        if let Some(directory) = index.as_deref().and_then(Path::parent) {
            add(PlaceKind::Indexes, directory.to_owned());
        }
        Ok(places)
    }

    /// The mbox files that the account has in its home, or has claimed under any of its names.
    pub(in crate::accounts) fn mbox_stores(
        &self,
        entry: &Entry,
        location: &AccountLocation,
    ) -> Result<Vec<MboxStore>> {
        let is_own = |path: &Path| -> Result<bool> {
            Ok(path.starts_with(&location.home) || self.claimant_of(path)? == Some(entry.record.id()))
        };

        let mut stores = Vec::new();
        for name in entry.record.former_names(entry.applied).chain([entry.user()]) {
            let Some(mut store) = location.mbox(self.location.as_ref(), name.as_str()) else { continue };
            if let Some(inbox) = &store.inbox
                && !is_own(inbox)?
            {
                store.inbox = None;
            }
            if is_own(&store.root)? {
                stores.push(store);
            }
        }
        Ok(stores)
    }
}

/// The directories on `mail.alternative` that the stores in a home have recorded, except those of another store.
pub(super) fn recorded_alternatives(fs: &Arc<dyn Fs>, home: &Path) -> Result<Vec<PathBuf>> {
    let mut directories = Vec::new();
    for root in MOVABLE_STORES.map(|name| home.join(name)) {
        if let Some(own) = marker(&**fs, &root)?
            && let Some(directory) = recorded_alternative(fs, &root)?
            && (marker(&**fs, &directory)? == Some(own) || !fs.exists(&directory)?)
        {
            directories.push(directory);
        }
    }
    Ok(directories)
}

/// Changes each note and link in a home to what `moved` returns for its path. It can be repeated.
pub(super) fn record_move(fs: &Arc<dyn Fs>, home: &Path, moved: &dyn Fn(&Path) -> PathBuf) -> Result<()> {
    store::location::rewrite(&**fs, home, moved)?;

    let store = Home::recognise(&**fs, home)?.configured_store().map(|store| store.root.clone());
    let in_home = STORE_LINKS.iter().chain([&ATTACHMENTS_LINK]).map(|name| home.join(name));
    for link in in_home.chain(alternative_links(home, store.as_deref())) {
        if let Some(target) = target_of(&**fs, &link)
            && moved(&target) != target
        {
            replace_link(&**fs, &link, &moved(&target))?;
        }
    }

    for root in MOVABLE_STORES.map(|name| home.join(name)) {
        if let Some(directory) = recorded_alternative(fs, &root)?
            && moved(&directory) != directory
        {
            record_alternative(&**fs, &root, &moved(&directory))?;
        }
    }
    Ok(())
}

/// Where an adopted store can have its link to the alternative storage.
fn alternative_links(home: &Path, store: Option<&Path>) -> impl Iterator<Item = PathBuf> {
    let roots = match store {
        Some(root) => vec![root.to_owned()],
        None => ["mdbox", "sdbox", "mail", ""].map(|name| home.join(name)).into(),
    };
    roots.into_iter().map(|root| root.join(ALTERNATIVE_LINK))
}

fn target_of(fs: &dyn Fs, link: &Path) -> Option<PathBuf> {
    Some(link.with_file_name(fs.read_link(link).ok()?))
}

fn replace_link(fs: &dyn Fs, link: &Path, target: &Path) -> Result<()> {
    let temporary = link.with_extension("roost-new");
    // An interrupted attempt may have left it.
    let _ = fs.unlink_auxiliary(&temporary);

    super::side_files::link(fs, target, &temporary)?;
    fs.rename(&temporary, link)?;
    fs.sync_dir(link.parent().unwrap_or(link))
}

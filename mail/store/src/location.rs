//! Stores whose location is set by `mail.location` instead of being detected.
//!
//! A location file in the home records the choice, with one line each for the kind, layout, root and
//! alternative storage. Paths inside the home are stored as relative paths.
//!
//! Invariants:
//! - An account that has had mail keeps its store, even if the configuration changes. Only `ALT=` follows the
//!   configuration.
//! - A store outside a home belongs to the first account that claims it. Other accounts start without it.
//! - The location file is durable before the account's first journal record.

use std::io::ErrorKind::InvalidData;
use std::path::{Path, PathBuf};

use model::AccountId;
use nfs_compat::publish::publish_new;
use nfs_compat::{Error, ErrorKind, Fs, IfPresent as _, Result, publish};

use crate::dovecot::{HOME_STORES, Layout, Location, StoreKind};
use crate::paths::{Home, LOCATION};

const NOTE_BYTES_MAX: u64 = 16 << 10;
const KINDS: [(StoreKind, &str); 3] =
    [(StoreKind::Maildir, "maildir"), (StoreKind::Mdbox, "mdbox"), (StoreKind::Sdbox, "sdbox")];
const LAYOUTS: [(Layout, &str); 3] =
    [(Layout::MaildirPlusPlus, "maildir++"), (Layout::Directories, "fs"), (Layout::Guids, "index")];

/// The `mail.location` setting, expanded for one account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfiguredLocation {
    pub kind: StoreKind,
    pub layout: Option<Layout>,
    pub root: PathBuf,
    pub alternative: Option<PathBuf>,
}

impl ConfiguredLocation {
    /// Returns the legacy store at this location, if there is one.
    pub fn find(&self, fs: &dyn Fs) -> Result<Option<Location>> {
        let found = match Location::recognise(fs, &self.root) {
            Err(error) if error.kind == ErrorKind::NotADirectory => None,
            found => found?,
        };
        let Some(found) = found else { return Ok(None) };

        // An mdbox without mailboxes or a map is Roost's own.
        if found.kind == StoreKind::Mdbox
            && !fs.exists(&self.root.join("mailboxes"))?
            && !fs.exists(&self.root.join("storage/dovecot.map.index.log"))?
        {
            return Ok(None);
        }

        let layout = if found.kind == self.kind { self.layout.unwrap_or(found.layout) } else { found.layout };
        let alternative = self.alternative.clone().or(found.alternative);
        Ok(Some(Location { layout, alternative, ..found }))
    }

    /// Binds the account at `home` to this store, unless it already uses another. Only the owner may call
    /// this.
    pub fn apply(&self, fs: &dyn Fs, home: &Path, claimant: &Claimant<'_>) -> Result<Home> {
        let before = Home::recognise(fs, home)?;
        let Some(wanted) = self.new_binding(fs, &before, claimant)? else { return Ok(before) };

        write(fs, &before, &wanted)?;
        Home::recognise(fs, home)
    }

    /// Like [`Self::apply`], but writes nothing into the home until [`record`] is called.
    pub fn presume(&self, fs: &dyn Fs, home: &Path, claimant: &Claimant<'_>) -> Result<Home> {
        let before = Home::recognise(fs, home)?;
        match self.new_binding(fs, &before, claimant)? {
            Some(wanted) => Home::with_store(fs, home, Some(wanted)),
            None => Ok(before),
        }
    }

    fn new_binding(&self, fs: &dyn Fs, before: &Home, claimant: &Claimant<'_>) -> Result<Option<Location>> {
        let home = before.home();
        let wanted = match before.configured_store() {
            Some(noted) if noted.root == self.root && self.alternative.is_some() => {
                Some(Location { alternative: self.alternative.clone(), ..noted.clone() })
            }
            None if !before.has_journal(fs)? => match self.find(fs)? {
                Some(found) if found.root.starts_with(home) || claimant.claim(&found.root)? => Some(found),
                Some(_) | None => None,
            },
            Some(_) | None => None,
        };
        Ok(wanted.filter(|wanted| before.configured_store() != Some(wanted)))
    }

    /// Creates an empty Maildir at this location, if that is its format and it has no store.
    pub fn create(&self, fs: &dyn Fs) -> Result<()> {
        let is_maildir = self.kind == StoreKind::Maildir
            && self.layout.is_none_or(|layout| layout == Layout::MaildirPlusPlus);
        if is_maildir && self.find(fs)?.is_none() {
            for name in ["tmp", "new", "cur"] {
                fs.create_dir_all(&self.root.join(name))?;
            }
        }
        Ok(())
    }

    /// True if this location has a store that the account does not use, but would use if it were created now.
    pub fn is_unused(&self, fs: &dyn Fs, home: &Home, claimant: &Claimant<'_>) -> Result<bool> {
        let is_usual = HOME_STORES.iter().any(|name| home.home().join(name) == self.root);
        if is_usual || home.configured_store().is_some() || self.find(fs)?.is_none() {
            return Ok(false);
        }
        Ok(self.root.starts_with(home.home()) || claimant.claim(&self.root)?)
    }
}

/// An account that claims stores outside its home.
pub struct Claimant<'a> {
    pub account: AccountId,
    /// The file system of `claims`.
    pub fs: &'a dyn Fs,
    /// A directory shared by all accounts.
    pub claims: &'a Path,
}

impl Claimant<'_> {
    /// Claims the store. Returns false if another account has it, such as a user with the same
    /// local part or a previous holder of the name.
    pub fn claim(&self, root: &Path) -> Result<bool> {
        let Self { account, fs, claims } = *self;
        let name = claim_name(root);
        let text = format!("{account}\n");
        fs.create_dir_all(claims)?;
        let file = claims.join(name.as_str());
        match publish_new(fs, claims, &name, text.as_bytes()) {
            Err(error) if error.is_exists() => fs.revalidate(&file)?,
            published => drop(published?),
        }

        let is_ours = fs.read(&file, NOTE_BYTES_MAX)? == text.as_bytes();
        if !is_ours {
            let store = root.display();
            let claim = file.display();
            tracing::warn!(%account, %store, %claim, "mail.location names the store of another account; this account starts without it");
        }
        Ok(is_ours)
    }
}

/// Changes the paths in a home's location file to what `moved` returns for them.
pub fn rewrite(fs: &dyn Fs, home: &Path, moved: &dyn Fn(&Path) -> PathBuf) -> Result<()> {
    let found = Home::recognise(fs, home)?;
    let Some(before) = found.configured_store() else { return Ok(()) };

    let alternative = before.alternative.as_deref().map(moved);
    let after = Location { root: moved(&before.root), alternative, ..before.clone() };
    if after == *before {
        return Ok(());
    }
    publish(fs, &found.roost_dir(), LOCATION, text(home, &after).as_bytes())
}

/// Records the store that [`ConfiguredLocation::presume`] has chosen, unless the home has it already.
pub fn record(fs: &dyn Fs, home: &Home) -> Result<()> {
    let Some(store) = home.configured_store() else { return Ok(()) };
    if Home::recognise(fs, home.home())?.configured_store() == Some(store) {
        return Ok(());
    }
    write(fs, home, store)
}

fn write(fs: &dyn Fs, home: &Home, store: &Location) -> Result<()> {
    fs.create_dir_all(&home.roost_dir())?;
    publish(fs, &home.roost_dir(), LOCATION, text(home.home(), store).as_bytes())
}

/// Removes a home's location file, if it has one.
pub fn remove(fs: &dyn Fs, home: &Home) -> Result<()> {
    match fs.unlink_auxiliary(&home.roost_dir().join(LOCATION)) {
        Err(error) if error.is_not_found() => Ok(()),
        removed => removed,
    }
}

/// The name of the file that holds the claim to a store.
pub fn claim_name(root: &Path) -> String {
    blake3::hash(root.as_os_str().as_encoded_bytes()).to_string()
}

fn text(home: &Path, at: &Location) -> String {
    let kind = KINDS.iter().filter(|(kind, _)| *kind == at.kind).map(|(_, name)| format!("{name}\n"));
    let layout =
        LAYOUTS.iter().filter(|(layout, _)| *layout == at.layout).map(|(_, name)| format!("{name}\n"));
    let paths = std::iter::once(&at.root).chain(&at.alternative);
    let paths = paths.map(|path| format!("{}\n", path.strip_prefix(home).unwrap_or(path).display()));
    kind.chain(layout).chain(paths).collect()
}

/// Reads a home's location file, if it has one. A corrupt file is an error, because the mail cannot be found
/// without it.
pub(crate) fn read_location(fs: &dyn Fs, home: &Path, note: &Path) -> Result<Option<Location>> {
    let Some(text) = fs.read(note, NOTE_BYTES_MAX).if_present()? else { return Ok(None) };
    let what = "the file is corrupt: copy the location file of another account and edit its paths";
    let corrupt = || Error::new("read the store location from", note, std::io::Error::new(InvalidData, what));
    parse(home, &text).map(Some).ok_or_else(corrupt)
}

fn parse(home: &Path, text: &[u8]) -> Option<Location> {
    let mut lines = std::str::from_utf8(text).ok()?.strip_suffix('\n')?.split('\n');
    let kind = lines.next()?;
    let layout = lines.next()?;
    let (kind, _) = KINDS.into_iter().find(|(_, name)| *name == kind)?;
    let (layout, _) = LAYOUTS.into_iter().find(|(_, name)| *name == layout)?;
    let mut paths = lines.map(|path| home.join(path).components().collect());
    Some(Location { kind, layout, root: paths.next()?, alternative: paths.next(), attachments: None })
}

#[cfg(test)]
mod tests {
    use nfs_compat::SimFs;

    use super::*;

    #[test]
    fn the_first_account_to_claim_an_external_store_gets_it() {
        let (fs, root) = (SimFs::new(1), PathBuf::from("/var/mail/ada"));
        ["cur", "new", "tmp"].iter().for_each(|part| fs.create_dir_all(&root.join(part)).unwrap());
        let configured = ConfiguredLocation {
            kind: StoreKind::Maildir,
            layout: None,
            root: root.clone(),
            alternative: None,
        };
        let has_it = |home: &str, account| {
            let claimant = Claimant {
                account: AccountId::from_bytes([account; 16]),
                fs: &fs,
                claims: "/claims".as_ref(),
            };
            let home = configured.apply(&fs, home.as_ref(), &claimant);
            home.unwrap().maildir() == root
        };
        assert_eq!(
            [has_it("/a.org/ada", 1), has_it("/b.org/ada", 2), has_it("/moved/ada", 1)],
            [true, false, true]
        );
    }
}

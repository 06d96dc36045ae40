//! Decides which files a deletion may take. A name or a path is not enough.
//!
//! A file is the account's if it is in one of its [places](crate::accounts::homes::places), and no other account
//! [holds](crate::accounts::homes::claims) it. The list of places starts at the home, so the home needs proof too: the
//! account's journal, the catalog's record, or the user's entry in the user database.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};

use store::paths::Home;

use super::{Found, Removal};
use crate::accounts::error::AccountError;
use crate::accounts::homes::claims::{HeldPlace, SortedFiles};
use crate::accounts::homes::places::{Place, PlaceKind};

/// Why a deletion looks in a home.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum HomeSource {
    Catalog,
    UserDatabase,
    /// The name has no user, so there is only `mail.account_dir`.
    Name,
}

/// Mail that a deletion has found and left.
pub struct LeftPlace {
    pub path: PathBuf,
    /// The user whose account holds it, if there is one.
    pub holder: Option<String>,
}

impl fmt::Display for LeftPlace {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path.display();
        match &self.holder {
            Some(holder) => write!(formatter, "{path} stays, because it belongs to {holder}"),
            None => write!(
                formatter,
                "the mail in {path} stays, because only the name says whose it is. Remove it yourself, or add the user \
                 and delete the account again"
            ),
        }
    }
}

#[derive(Default)]
pub(super) struct OwnFiles {
    /// None lies inside another.
    pub(super) paths: Vec<PathBuf>,
    /// The places that the account may have claimed.
    pub(super) roots: Vec<PathBuf>,
    pub(super) left: Vec<LeftPlace>,
}

impl Removal<'_> {
    pub(super) fn has_proof_of_home(&self, found: Found) -> Result<bool, AccountError> {
        let is_named = self.entry.stored().is_some() || self.home_source != HomeSource::Name;
        Ok(match found {
            Found::Journal => true,
            Found::Lost | Found::Unopened if is_named => match self.account.home_for_removal() {
                Err(AccountError::PlaceTaken { .. }) => false,
                found => found.map(|_| true)?,
            },
            Found::Lost | Found::Unopened | Found::Foreign => false,
        })
    }

    pub(super) fn own_files(&self, found: Found) -> Result<OwnFiles, AccountError> {
        let account = self.account;
        let mut files = OwnFiles::default();
        if self.has_proof_of_home(found)? {
            self.add_places(&mut files)?;
        } else if found != Found::Foreign {
            self.note_unproven(&mut files)?;
        }

        #[cfg(feature = "seeded-bugs")]
        if crate::seeded_bugs::has(crate::seeded_bugs::Bug::DeleteWrongHome) {
            let wrong = account.home().with_file_name("bystander");
            files.paths = [".roost", "Maildir"].map(|name| wrong.join(name)).into();
        }

        for directory in account.files().claimed_alternatives()? {
            files.add_alternative(directory);
        }
        Ok(files)
    }

    /// Asks the files themselves whose they are, whatever has led the plan to them. It fails for a path in the home of
    /// another account, and for a plan that leaves this account's journal behind.
    pub(super) fn check_identity(&self, paths: &[PathBuf]) -> Result<(), AccountError> {
        let account = self.account;
        let directory = &account.shared.directory;
        let journal_in =
            |home: &Path| journal::account_of(&*account.fs, &Home::journal_in(home)).ok().flatten();

        let parents: BTreeSet<&Path> = paths.iter().filter_map(|path| path.parent()).collect();
        let foreign: Vec<&Path> = parents
            .into_iter()
            .filter(|home| journal_in(home).is_some_and(|found| found != account.id))
            .collect();
        for path in paths.iter().filter(|path| path.parent().is_some_and(|home| foreign.contains(&home))) {
            if directory.claimant_of(path)? != Some(account.id) {
                return Err(AccountError::NotCovered { path: path.clone() });
            }
        }

        let Some(placement) = self.entry.stored() else { return Ok(()) };
        let home = directory.absolute(&placement.home);
        let is_taken = |path: &PathBuf| directory.is_inside(&Home::journal_in(&home), path);
        match paths.first() {
            Some(path) if !paths.iter().any(is_taken) && journal_in(&home) == Some(account.id) => {
                Err(AccountError::NotCovered { path: path.clone() })
            }
            Some(_) | None => Ok(()),
        }
    }

    fn add_places(&self, files: &mut OwnFiles) -> Result<(), AccountError> {
        let account = self.account;
        let directory = &account.shared.directory;
        let fs = &*account.fs;
        // This claims the mbox files of the present name.
        account.files().storage_options()?;

        let mut stores = Vec::new();
        let mut alternatives = Vec::new();
        for Place { kind, path } in directory.places_at(&self.entry, &account.location)? {
            match kind {
                PlaceKind::Home
                | PlaceKind::Store
                | PlaceKind::LinkedStore
                | PlaceKind::AdoptedAlternative => stores.push(path),
                PlaceKind::Alternative => alternatives.push(path),
                PlaceKind::MboxFolders | PlaceKind::MboxInbox => files.roots.push(path),
                PlaceKind::Attachments | PlaceKind::Indexes => {}
            }
        }

        let SortedFiles { free, held } = directory.sort_files(fs, &stores, account.id)?;
        files.paths = free;
        files.left = held.into_iter().map(|held| self.left_to(held)).collect();
        files.roots.splice(0..0, stores);

        for mbox in directory.mbox_stores(&self.entry, &account.location)? {
            for path in mbox.mailbox_paths(fs)? {
                files.add(path);
            }
        }
        for path in alternatives {
            match directory.other_holder(&path, account.id)? {
                Some(holder) => files.left.push(self.left_to(HeldPlace { path, holder })),
                None if fs.exists(&path)? => files.add_alternative(path),
                None => {}
            }
        }
        Ok(())
    }

    /// Lists the mail that is where the name leads.
    fn note_unproven(&self, files: &mut OwnFiles) -> Result<(), AccountError> {
        let account = self.account;
        let store = account.location.configured_store(account.shared.location.as_ref(), &account.user);
        let mut roots = vec![account.home().to_owned()];
        roots.extend(store.ok().flatten().map(|store| store.root));

        let SortedFiles { free, held } =
            account.shared.directory.sort_files(&*account.fs, &roots, account.id)?;
        files.left = held.into_iter().map(|held| self.left_to(held)).collect();
        let has_mail = |root: &&PathBuf| free.iter().any(|path| path.parent() == Some(root));
        files
            .left
            .extend(roots.iter().filter(has_mail).map(|root| LeftPlace { path: root.clone(), holder: None }));
        Ok(())
    }

    fn left_to(&self, HeldPlace { path, holder }: HeldPlace) -> LeftPlace {
        LeftPlace { path, holder: Some(self.account.shared.directory.holder_name(holder)) }
    }
}

impl OwnFiles {
    fn add(&mut self, path: PathBuf) {
        if !self.paths.iter().any(|outer| path.starts_with(outer)) {
            self.paths.push(path);
        }
    }

    fn add_alternative(&mut self, directory: PathBuf) {
        self.roots.extend(directory.parent().into_iter().chain([directory.as_path()]).map(Path::to_owned));
        self.add(directory);
    }
}

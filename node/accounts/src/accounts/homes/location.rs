//! Locates an account's store: in its home, or at the location given by the user database or `mail.location`.
//!
//! Invariants:
//! - Only the owner resolves the location. The first result is recorded in the home (`store::location`).
//! - An account is not opened while its recorded store is missing.
//! - An account never begins with a store that another one [holds](super::claims).
//! - An account that has had mail keeps its store. One that never had any is reinitialized when the location
//!   names another store.

use std::path::Path;
use std::sync::atomic::Ordering;

use account::{Owner, Request, Scan, Setup, Snapshot};
use catalog::Entry;
use model::{Epoch, Uid};
use nfs_compat::EntryKind;
use store::dovecot::{HOME_STORES, Location};
use store::location::ConfiguredLocation;
use store::paths::Home;

use crate::accounts::error::AccountError;
use crate::accounts::homes::claims::HeldPlace;
use crate::accounts::homes::files::{ROOST_DIRS, SetAside, is_store_name};
use crate::accounts::homes::placement::HomeState;
use crate::accounts::homes::relocation::is_vacant;
use crate::accounts::homes::{caches, linked_store};
use crate::accounts::{Account, now};
use crate::time;

impl Account {
    pub(in crate::accounts) fn find_home(&self) -> Result<Home, AccountError> {
        let fs = &*self.fs;
        let mut home = self.follow_store_around(Home::recognise(fs, &self.location.home)?)?;
        let mut state = self.home_state(&home)?;
        if state == HomeState::New {
            self.location.revalidate_stores(fs, self.shared.location.as_ref(), &self.user);
            home = Home::recognise(fs, self.home())?;
            state = self.home_state(&home)?;
        }

        self.enter_volumes(&home, state)?;
        let is_new = state == HomeState::New;
        if state == HomeState::Used {
            self.files().check_other_server(&home)?;
        }
        let entry = self.checked_entry(&home, state)?;
        if is_new && entry.record.is_handed_back() && !self.home_facts.may_adopt.load(Ordering::Acquire) {
            return Err(AccountError::NotAdopted);
        }
        if is_new && entry.record.follows_hand_back() {
            self.set_unused_export_aside(&entry, &home)?;
            home = Home::recognise(fs, self.home())?;
        }
        if is_new {
            self.shared.directory.check_not_returning(&entry)?;
            self.check_home_unheld()?;
            if let Err(error) = self.free_former_home(&entry) {
                tracing::warn!(user = self.user, %error, "cannot remove .roost/account from the former home");
            }
        }
        self.shares.is_new.fetch_or(is_new && entry.applied == 0, Ordering::Relaxed);
        let foreign = if is_new { self.files().store_to_adopt()? } else { None };
        if state != HomeState::Used {
            self.rollback_check.known.exceed_uid_validity(entry.record.uid_validity);
        }

        match self.configured_location() {
            Ok(Some(configured)) if is_new && self.is_held_elsewhere(&configured)? => {}
            Ok(Some(mut configured)) => {
                if self.awaits_relocation(&entry, &home, &configured)? {
                    configured.alternative = None;
                }
                if (self.location.mail.is_some() || self.shared.create_at_location)
                    && home.configured_store().is_none()
                    && is_new
                {
                    configured.create(fs)?;
                    if self.location.mail.is_some() {
                        self.files().create_dbox(&configured)?;
                    }
                }
                // A note in a missing home would bind the next user of that place.
                let bind = match state {
                    HomeState::Missing => ConfiguredLocation::presume,
                    HomeState::New | HomeState::Used => ConfiguredLocation::apply,
                };
                home = bind(&configured, fs, &self.location.home, &self.files().claimant())?;
            }
            Err(why) if is_new => return Err(why),
            // An unsupported location does not affect an account that already has a store.
            Ok(None) | Err(_) => {}
        }

        home.check_mounted(fs)?;
        self.claim_new_store(&entry, &home, state)?;
        // A deleted user's indexes and lists outlive the store, and are not for the name's next user.
        if let Some(store) = foreign.filter(|_| entry.applied == 0 || entry.record.follows_hand_back()) {
            self.files().attach_side_files(&store, &home)?;
        }
        self.generation.store(entry.applied, Ordering::Release);
        // Another home than the recorded one has to prove itself first.
        if state != HomeState::Used || self.shared.directory.other_home(&entry, self.home()).is_none() {
            self.record_placement(entry, &home, state)?;
        }
        Ok(home)
    }

    /// Corrects the location file after the operator has moved a store with the home inside, as with `maildir:~/..`.
    fn follow_store_around(&self, home: Home) -> nfs_compat::Result<Home> {
        let fs = &*self.fs;
        let Some(former) = home.configured_store().map(|store| store.root.clone()) else { return Ok(home) };
        let entry = self.shared.directory.catalog.read().entry(&self.key);
        let Some(recorded) = self.shared.directory.other_home(&entry, self.home()) else { return Ok(home) };
        let Ok(inner) = recorded.strip_prefix(&former) else { return Ok(home) };

        let around = self.home().ancestors().nth(inner.iter().count());
        let Some(around) = around.filter(|around| around.join(inner) == self.home()) else { return Ok(home) };
        if fs.exists(&former)? || Location::recognise(fs, around)?.is_none() {
            return Ok(home);
        }
        self.shared.volumes.require_mounted(fs, &former)?;

        let moved = |path: &Path| if path == former { around.to_owned() } else { path.to_owned() };
        store::location::rewrite(fs, self.home(), &moved)?;
        Home::recognise(fs, self.home())
    }

    /// Finds the volumes of the home and the store. Fails if one must not be used.
    pub(super) fn enter_volumes(&self, home: &Home, state: HomeState) -> nfs_compat::Result<()> {
        let fs = &*self.fs;
        let volumes = &self.shared.volumes;
        let store = match home.configured_store() {
            Some(noted) => Some(noted.root.clone()),
            None if state != HomeState::Used => {
                self.configured_location().ok().flatten().map(|store| store.root)
            }
            None if self.location.mail.is_some() => linked_store::in_home(fs, self.home()).next(),
            None => None,
        };

        let store = store.filter(|store| !store.starts_with(self.home()));
        let real_home = volumes.real_path(fs, self.home());
        let real_store = store.as_ref().map(|store| volumes.real_path(fs, store));
        self.volumes
            .set(volumes.of_place(&real_home), real_store.as_ref().map(|store| volumes.of_place(store)));

        let named = home.configured_store().and_then(|noted| noted.root.strip_prefix(self.home()).ok());
        let inner = ["", "Maildir", "mdbox", "sdbox"].map(Path::new).into_iter().chain(named);
        volumes.enter_own_mounts(
            fs,
            inner.map(|below| real_home.iter().chain(below).collect()).chain(real_store),
        )?;

        if state == HomeState::Used {
            return self.volumes.confirm();
        }
        for place in store.as_deref().into_iter().chain([self.home()]) {
            volumes.require_mounted(fs, place)?;
        }
        Ok(())
    }

    /// Fails if the home is or has the store of another account, as it can after that one was renamed.
    pub(in crate::accounts) fn check_home_unheld(&self) -> Result<(), AccountError> {
        let is_store = |name: &str| name != ".roost" && is_store_name(name);
        self.shared.directory.check_unheld(&*self.fs, self.home(), self.id, &is_store)
    }

    /// Whether another account holds the configured store, so that this one starts without it.
    fn is_held_elsewhere(&self, configured: &ConfiguredLocation) -> Result<bool, AccountError> {
        let root = &configured.root;
        if HOME_STORES.iter().any(|name| self.home().join(name) == *root) {
            return Ok(false);
        }

        // A store whose folders are plain directories would show any other that lies in it.
        let may_be_folder = |name: &str| !name.starts_with('.') && !is_store_name(name);
        let directory = &self.shared.directory;
        let held = match directory.other_holder(root, self.id)? {
            Some(holder) => Some(HeldPlace { path: root.clone(), holder }),
            None => directory.held_in(&*self.fs, root, self.id, &may_be_folder)?,
        };
        let Some(HeldPlace { path, holder }) = held else { return Ok(false) };

        tracing::warn!(
            user = self.user,
            store = %path.display(),
            holder = directory.holder_name(holder),
            "mail.location names the store of another account; this account starts without it"
        );
        Ok(true)
    }

    /// Whether `ALT=` names another directory only because of a rename, which has yet to move the files.
    fn awaits_relocation(
        &self,
        entry: &Entry,
        home: &Home,
        configured: &ConfiguredLocation,
    ) -> Result<bool, AccountError> {
        let Some(noted) = home.configured_store().and_then(|store| store.alternative.as_ref()) else {
            return Ok(false);
        };
        Ok(configured.alternative.as_ref().is_some_and(|wanted| wanted != noted)
            && entry.record.former_names(entry.applied).next().is_some()
            && !is_vacant(&*self.fs, noted)?)
    }

    /// Claims the store of a new account, and one that the operator has moved and written into the location file.
    fn claim_new_store(&self, entry: &Entry, home: &Home, state: HomeState) -> Result<(), AccountError> {
        let directory = &self.shared.directory;
        let Some(store) = home.configured_store() else { return Ok(()) };
        let before =
            entry.stored().and_then(|placement| placement.store.as_ref()).map(|root| self.home().join(root));
        // A user with a uid of her own can write the location file.
        let has_moved =
            before.as_ref().is_some_and(|before| *before != store.root) && !directory.owners.is_per_user();
        if state != HomeState::New && !has_moved {
            return Ok(());
        }

        let places = std::iter::once(&store.root).chain(&store.alternative);
        for path in places.filter(|path| !path.starts_with(self.home())) {
            if let Some(holder) = directory.other_holder(path, self.id)? {
                return Err(directory.place_taken(HeldPlace { path: path.clone(), holder }));
            }
            self.files().claimant().claim(path)?;
        }

        if let Some(before) = before.filter(|_| has_moved) {
            directory.release_claim(&before, self.id)?;
        }
        Ok(())
    }

    fn configured_location(&self) -> Result<Option<ConfiguredLocation>, AccountError> {
        self.location.configured_store(self.shared.location.as_ref(), &self.user).map_err(AccountError::from)
    }

    pub fn home(&self) -> &Path {
        &self.location.home
    }

    /// The directory of a mailbox, if the account's store is a Maildir. Blocking.
    pub fn directory_of(
        &self,
        mailbox: &model::MailboxName,
    ) -> nfs_compat::Result<Option<std::path::PathBuf>> {
        let home = Home::recognise(&*self.fs, self.home())?.with_storage(self.files().storage_options()?);
        let is_maildir = self.fs.exists(&home.maildir().join("cur"))?;
        is_maildir
            .then(|| store::format::maildir::usable_directory_of(&*self.fs, home.tree(), mailbox))
            .transpose()
    }

    /// Whether the account has never had mail and its location now names a different store. Otherwise warns
    /// if an empty account has an unconfigured store nearby.
    pub(in crate::accounts) fn should_switch_store(&self, home: &Home, owner: &mut Owner) -> bool {
        if home.configured_store().is_some() || !has_never_had_mail(&owner.snapshot()) {
            return false;
        }

        let fs = &*self.fs;
        let claimant = self.files().claimant();
        match self.configured_location() {
            Ok(Some(configured))
                if configured.find(fs).is_ok_and(|found| found.is_some())
                    && !self.is_held_elsewhere(&configured).unwrap_or(true)
                    && configured.is_unused(fs, home, &claimant).unwrap_or(false) =>
            {
                // Another program may have delivered into the old store.
                owner
                    .commit(now(), vec![Request::Scan(Scan::Messages { mailbox: None })])
                    .iter()
                    .all(Result::is_ok)
                    && has_never_had_mail(&owner.snapshot())
            }
            Ok(_) | Err(_) => {
                self.warn_of_nearby_store();
                false
            }
        }
    }

    fn warn_of_nearby_store(&self) {
        let fs = &*self.fs;
        let home = &self.location.home;
        let is_known = |name: &std::ffi::OsStr| {
            ROOST_DIRS.iter().chain(&["mail", "sieve", "cur", "new", "tmp"]).any(|known| name == *known)
        };
        let inside = fs.read_dir(home).unwrap_or_default().into_iter().filter(|entry| {
            entry.kind != EntryKind::File
                && !is_known(&entry.name)
                && !entry.name.as_encoded_bytes().starts_with(b".")
        });
        let mut inside = inside
            .map(|entry| home.join(entry.name))
            .filter(|path| matches!(Location::recognise(fs, path), Ok(Some(_))));

        // Probe the parent instead of listing it, because it may hold many homes.
        let parent = || {
            home.parent().filter(|parent| {
                ["cur", "new"].iter().all(|name| fs.exists(&parent.join(name)).unwrap_or(false))
            })
        };

        if let Some(store) = inside.next().or_else(|| parent().map(ToOwned::to_owned)) {
            tracing::warn!(
                user = self.user,
                store = %store.display(),
                "the account is empty, but there is a mail store beside it. If that is this user's mail, name it in mail.location or \
                 userdb_mail before the account gets a message"
            );
        }
    }

    /// Moves the journal and the empty store aside, so that the next open adopts the configured store.
    pub(in crate::accounts) fn reinitialize(&self, setup: &Setup) -> Result<(), AccountError> {
        self.forget_witness(setup.fencing.epoch)?;
        // Move the journal last, so that an earlier crash leaves the same empty account.
        let paths: Vec<_> = ROOST_DIRS.iter().rev().map(|name| self.location.home.join(name)).collect();
        let aside = SetAside::of(&*self.fs, &paths, &format!("roost-unused-{}", time::unix_s()));
        let kept_in = aside?.directories;
        tracing::info!(
            user = self.user,
            ?kept_in,
            "the account never had mail; reinitializing it with the store that its location names"
        );
        Ok(())
    }

    /// The epoch under which this node owns the account. Blocking.
    pub fn granted_epoch(&self) -> Result<Epoch, AccountError> {
        self.shared.epochs.epoch(self.id)
    }

    /// The greatest UIDVALIDITY that the account has assigned at this site. Blocking.
    pub fn greatest_uid_validity(&self) -> Result<u32, AccountError> {
        let witness = self.shared.witness.read(self.id)?;
        Ok(witness.map_or(0, |witness| witness.high_water.uid_validity))
    }

    /// The home of an account that is to be deleted. Its store may be gone. Blocking.
    pub fn home_for_removal(&self) -> Result<Home, AccountError> {
        let fs = &*self.fs;
        let home = &self.location.home;
        let account = journal::account_of(fs, &Home::journal_in(home))?;
        if let Some(other) = account.filter(|account| *account != self.id) {
            return Err(AccountError::ForeignHome { home: home.clone(), other });
        }
        if account.is_none() {
            self.check_home_unheld()?;
        }

        let found = match self.configured_location() {
            Ok(Some(configured)) if account.is_none() && !self.is_held_elsewhere(&configured)? => {
                configured.apply(fs, home, &self.files().claimant())
            }
            Ok(_) | Err(_) => Home::recognise(fs, home),
        };
        found.map_err(AccountError::from)
    }

    /// Removes the account's witness and this node's caches of it. Blocking.
    pub fn forget_witness(&self, epoch: Epoch) -> Result<(), AccountError> {
        self.shared.epochs.forget(self.id, epoch)?;
        caches::remove(&*self.shared.fs, &self.shared.caches, self.id);
        self.remove_text_index();
        // A note that stays is older than any later witness.
        let _ = self.shared.fs.unlink_auxiliary(&self.version_file());
        Ok(())
    }
}

pub fn has_never_had_mail(snapshot: &Snapshot) -> bool {
    let mut views = snapshot.mailboxes.values().filter_map(|entry| entry.view.as_ref());
    let has_hidden_mail = snapshot.pending_uids > 0 || !snapshot.unadopted.is_empty();
    snapshot.messages == 0 && !has_hidden_mail && views.all(|view| view.uid_next == Uid::FIRST)
}

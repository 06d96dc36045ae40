//! Leads from a user's database entry to its store, and from there to the account that is in the store.
//!
//! Invariants:
//! - Nothing here touches the volume if the account is where its user's entry and the catalog both say.
//! - A name that a rename has freed reaches the renamed account only as an alias of its current name.
//! - A name with a stored account of its own becomes an alias only by a command.
//! - When in doubt, the entry is left as it is. Opening then refuses a home that has another account's journal.

use std::path::{Path, PathBuf};

use auth::passdb::{FindEntry, PassdbEntry, Secret};
use auth::{Unavailable, UserName};
use catalog::{Entry, NamingCause, Placement};
use model::user::account_id;
use store::dovecot::{Layout, StoreKind};
use store::location::ConfiguredLocation;
use store::volume_io::NotRun;

use super::AccountLocation;
use super::changed_home::{HomeChoice, NEW_HOME_FIELD};
use super::directory::AccountDirectory;
use crate::time;

/// The directory below `mail.root` for accounts that have no user and cannot have the default home.
pub const KEPT_HOMES: &str = "kept";

/// Where an entry says that the mail is.
struct Place {
    home: PathBuf,
    configured: Option<ConfiguredLocation>,
    /// Identifies the store: its root, the mbox INBOX, or the home if the store has the default place.
    store: PathBuf,
}

pub(super) struct Resolver<'a> {
    pub(super) directory: &'a AccountDirectory,
    pub(super) find: FindEntry<'a>,
}

type Result<T> = std::result::Result<T, Unavailable>;

fn unavailable(error: impl std::fmt::Display) -> Unavailable {
    Unavailable(error.to_string())
}

/// Whether only root can create the account's files in a home, as in one that is also an SFTP jail.
fn is_roots_alone(home: &Path) -> bool {
    let is_closed =
        nix::sys::stat::stat(home).is_ok_and(|found| found.st_uid == 0 && found.st_mode & 0o022 == 0);
    is_closed && !nix::unistd::geteuid().is_root() && !home.join(".roost").exists()
}

impl Resolver<'_> {
    /// Returns the entry of the user whose account `user` reaches, with the home that the account is in.
    pub(super) fn resolve(&self, user: PassdbEntry) -> Result<PassdbEntry> {
        let directory = self.directory;
        let Some(place) = self.place(&user) else { return Ok(user) };
        let recorded = self.recorded_occupant(&place.home);
        if recorded.as_ref().is_some_and(|occupant| occupant.record.key == user.account) {
            return Ok(user);
        }

        let inner = place.inner_store();
        if let Some(inner) = inner
            && self.recorded_occupant(&inner.root).is_some()
        {
            return self.resolve(self.at_home_in(inner, user));
        }
        if let Some(occupant) = &recorded
            && let Some(holder) = self.holder(occupant, &user, &place)?
        {
            return Ok(holder);
        }

        if let Err(why) = directory.check_volume(&place.home) {
            return self.without_volume(user, &place, why);
        }
        let load = directory.loads.of(account_id(&user.account), user.user.as_str(), &place.home);
        if load.is_stuck() {
            return Err(unavailable(NotRun::Stuck));
        }

        let _running = load.enter();
        if let Some(inner) = inner
            && (self.occupant(&inner.root).is_some() || (recorded.is_none() && is_roots_alone(&place.home)))
        {
            return self.resolve(self.at_home_in(inner, user));
        }

        let occupant = self.occupant(&place.home);
        // The read may have found the trouble, and then says nothing about the home.
        if let Err(why) = directory.check_volume(&place.home) {
            return self.without_volume(user, &place, why);
        }
        match occupant {
            Some(occupant) if occupant.record.key == user.account => self.avoid_copy(user, &place),
            Some(occupant) if !self.has_store(&occupant, &place) => match inner {
                Some(inner) => self.resolve(self.at_home_in(inner, user)),
                None => self.find_own(user, &place),
            },
            Some(occupant) => match self.join(&occupant, &user, &place)? {
                Some(joined) => Ok(joined),
                None => self.find_own(user, &place),
            },
            None => self.find_own(user, &place),
        }
    }

    /// Fails unless the account is still in another home.
    fn without_volume(&self, user: PassdbEntry, place: &Place, why: Unavailable) -> Result<PassdbEntry> {
        let own = self.directory.catalog.read().entry(&user.account);
        self.directory.other_home(&own, &place.home).map(|_| self.as_recorded(&own, user, place)).ok_or(why)
    }

    /// The entry for a name that no user database has.
    pub(super) fn departed(&self, name: &UserName) -> Result<PassdbEntry> {
        let entry = self.directory.catalog.read().named(name);
        if entry.user() != name
            && let Some(alias) = (self.find)(entry.user())?
        {
            let alias = self.resolve(alias)?;
            if alias.account == entry.record.key {
                return Ok(alias);
            }
        }

        let mut user = self.recorded_user(&entry);
        let is_arriving = entry.stored().is_none() && entry.record.exists();
        if is_arriving && self.place(&user).is_none() {
            user.home = Some(Path::new(KEPT_HOMES).join(entry.record.key.as_str()));
        }
        if entry.stored().is_none() {
            user = self.without_guessed_store(user);
        }
        if !is_arriving && !entry.is_rename_pending() {
            return Ok(user);
        }
        match self.place(&user) {
            Some(place) => self.find_own(user, &place),
            None => Ok(user),
        }
    }

    /// A store around the home is meant for the homes that the user database names. Around a default home there may be
    /// a whole domain, so the account gets a store inside.
    fn without_guessed_store(&self, user: PassdbEntry) -> PassdbEntry {
        let Some(Place { home, configured: Some(store), .. }) = self.place(&user) else { return user };
        if !home.starts_with(&store.root) || home == store.root {
            return user;
        }

        let mail = match store.kind {
            StoreKind::Maildir => "maildir:~/Maildir",
            StoreKind::Mdbox => "mdbox:~/mdbox",
            StoreKind::Sdbox => "sdbox:~/sdbox",
        };
        PassdbEntry { mail: Some(mail.to_owned()), ..user }
    }

    /// The default home of a new name may hold a copy of the account, which has missed mail since it was made.
    fn avoid_copy(&self, user: PassdbEntry, place: &Place) -> Result<PassdbEntry> {
        let own = self.directory.catalog.read().entry(&user.account);
        let was_renamed = user.home.is_none() && own.record.named_at_us() > 0;
        let recorded = own.stored().filter(|_| was_renamed).map(|at| self.directory.absolute(&at.home));
        match recorded {
            Some(home) if home != place.home && self.is_in(&own, &home)? => Ok(self.with_home(&home, user)),
            Some(_) | None => Ok(self.until_moved(&own, user, place)),
        }
    }

    /// The entry with the recorded home, for as long as the account has not moved to `place`.
    fn until_moved(&self, own: &Entry, user: PassdbEntry, place: &Place) -> PassdbEntry {
        match self.directory.choose_home(own, &place.home) {
            HomeChoice::Named | HomeChoice::EqualCopy => user,
            HomeChoice::Recorded | HomeChoice::OutdatedCopy => self.as_recorded(own, user, place),
        }
    }

    fn as_recorded(&self, own: &Entry, mut user: PassdbEntry, place: &Place) -> PassdbEntry {
        user.extra.insert(NEW_HOME_FIELD.to_owned(), place.home.display().to_string());
        let recorded = self.directory.recorded_user(own);
        PassdbEntry { home: recorded.home, mail: recorded.mail, ..user }
    }

    fn recorded_user(&self, entry: &Entry) -> PassdbEntry {
        let record = self.directory.recorded_user(entry);
        let user = PassdbEntry::new(record.user, Secret::Never);
        PassdbEntry { account: record.account, home: record.home, mail: record.mail, ..user }
    }

    /// `None` if the location is invalid, which opening the account reports.
    fn place(&self, user: &PassdbEntry) -> Option<Place> {
        let AccountDirectory { homes, location: default, .. } = self.directory;
        let field = user.home.clone().or_else(|| self.directory.implied_home(&user.account));
        let home = homes.home_of(&user.user, &user.account, field.as_deref()).ok()?;
        let location = AccountLocation { home, mail: user.mail.clone(), ..AccountLocation::default() };
        let configured = location.configured_store(default.as_ref(), user.user.as_str()).ok()?;

        let inbox = location.mbox(default.as_ref(), user.user.as_str()).and_then(|mbox| mbox.inbox);
        let root = inbox.as_ref().or(configured.as_ref().map(|store| &store.root));
        let store = self.store_identity(&location.home, root.unwrap_or(&location.home));
        Some(Place { home: location.home, configured, store })
    }

    fn store_identity(&self, home: &Path, root: &Path) -> PathBuf {
        self.directory.relative(if root == home.join("Maildir") { home } else { root })
    }

    /// The account in a home according to the catalog, if that is unambiguous and the account is not about to leave.
    fn recorded_occupant(&self, home: &Path) -> Option<Entry> {
        let mut entries = self.directory.in_home(home);
        entries.retain(|entry| !entry.is_deletion_pending() && !entry.is_rename_pending());
        <[Entry; 1]>::try_from(entries).ok().map(|[entry]| entry)
    }

    /// The account in a home according to the volume.
    fn occupant(&self, home: &Path) -> Option<Entry> {
        let directory = self.directory;
        // Opening the account reports a home that cannot be read.
        if let Ok(Some(mut copy)) = directory.copy_in(home) {
            copy.merge(directory.catalog.read().entry(&copy.record.key));
            return Some(copy);
        }
        let id = directory.journal_in(home).ok()??;
        directory.catalog.read().get(id)
    }

    fn is_in(&self, entry: &Entry, home: &Path) -> Result<bool> {
        Ok(self.directory.journal_in(home).map_err(unavailable)? == Some(entry.record.id()))
    }

    /// Whether the account in the home of `place` also has the store of `place`.
    fn has_store(&self, occupant: &Entry, place: &Place) -> bool {
        if let Some(Placement { store: Some(store), .. }) = occupant.stored()
            && self.store_identity(&place.home, &place.home.join(store)) == place.store
        {
            return true;
        }
        let user = self.with_home(&place.home, self.recorded_user(occupant));
        self.place(&user).is_some_and(|theirs| theirs.store == place.store)
    }

    /// The entry of the occupant's own user, if `user` is an alias of it.
    fn holder(&self, occupant: &Entry, user: &PassdbEntry, place: &Place) -> Result<Option<PassdbEntry>> {
        let key = &occupant.record.key;
        if self.is_another_person(occupant, user, place) {
            return Ok(None);
        }

        let alias = Some(occupant.user()).filter(|alias| *alias != occupant.record.name());
        for name in [occupant.record.name()].into_iter().chain(alias) {
            let Some(holder) = (self.find)(name)? else { continue };
            // Otherwise a rename or `userdb_account` has given that name another account.
            let is_occupants = holder.account == *key || holder.account == holder.user;
            let Some(theirs) = self.place(&holder) else { continue };
            if !is_occupants || theirs.store != place.store {
                continue;
            }

            let holder = PassdbEntry { account: key.clone(), ..holder };
            return Ok(Some(match theirs.inner_store() {
                Some(inner) if inner.root == place.home => self.at_home_in(inner, holder),
                Some(_) | None => self.with_home(&theirs.home, holder),
            }));
        }
        Ok(None)
    }

    /// Two names are not aliases just because `mail.account_dir` fails to tell them apart, or because the user database
    /// has come to give two accounts one home.
    fn is_another_person(&self, occupant: &Entry, user: &PassdbEntry, place: &Place) -> bool {
        let own = self.directory.catalog.read().entry(&user.account);
        (user.home.is_none() && self.directory.is_default_home_of(&occupant.record, &place.home))
            || self.directory.has_home_apart(&own, &place.home)
    }

    /// Gives `user` the account that is in its store, unless that may be another person's.
    fn join(&self, occupant: &Entry, user: &PassdbEntry, place: &Place) -> Result<Option<PassdbEntry>> {
        let is_displaced = occupant
            .record
            .namings
            .last()
            .is_some_and(|last| matches!(last.cause, NamingCause::Displaced { .. }));
        let Some(placement) = occupant.stored() else { return Ok(None) };
        if occupant.is_deletion_pending() || is_displaced || self.is_another_person(occupant, user, place) {
            return Ok(None);
        }

        let recorded = self.directory.absolute(&placement.home);
        if self.directory.relative(&place.home) != placement.home && self.is_in(occupant, &recorded)? {
            // This is a symbolic link to the account's home, or else a copy of it.
            if std::fs::canonicalize(&recorded).ok() != std::fs::canonicalize(&place.home).ok() {
                return Ok(None);
            }
            let user = self.with_home(&recorded, user.clone());
            return self.place(&user).map_or(Ok(None), |place| self.join(occupant, &user, &place));
        }

        if let Some(holder) = self.holder(occupant, user, place)? {
            return Ok(Some(holder));
        }
        let is_leaving = occupant.is_rename_pending() && (self.find)(occupant.record.name())?.is_some();
        if user.account != user.user || is_leaving {
            return Ok(None);
        }
        Ok(Some(PassdbEntry {
            account: occupant.record.key.clone(),
            ..self.with_home(&place.home, user.clone())
        }))
    }

    /// Looks for the user's own account, which is not at `place`.
    fn find_own(&self, user: PassdbEntry, place: &Place) -> Result<PassdbEntry> {
        let directory = self.directory;
        let own = directory.catalog.read().entry(&user.account);
        let Some(placement) = own.stored() else {
            let interim = if user.home.is_none() { directory.interim_home(&own) } else { Ok(None) };
            return Ok(match interim.map_err(unavailable)? {
                Some(home) => self.with_home(&home, user),
                None => user,
            });
        };
        let recorded = directory.absolute(&placement.home);

        if let Some(successor) = self.yield_to_alias(&own, &user, place)? {
            return self.resolve(PassdbEntry { account: successor, ..user });
        }

        // These can also be in the default home of their name.
        let may_be_elsewhere = own.is_rename_pending()
            || placement.is_default_home
            || placement.home.starts_with(KEPT_HOMES)
            || (user.home.is_none() && own.record.named_at_us() > 0);
        if !may_be_elsewhere {
            return Ok(self.until_moved(&own, user, place));
        }

        for home in [recorded.clone()].into_iter().chain(directory.default_home(&user.user)) {
            if self.is_in(&own, &home)? {
                return Ok(self.with_home(&home, user));
            }
        }

        // A home that is lost, or is just getting its journal, stays the account's unless it has passed to another.
        let is_kept = user.home.is_none()
            && placement.is_default_home
            && self.occupant(&recorded).is_none_or(|occupant| occupant.record.key == own.record.key);
        Ok(if is_kept { self.with_home(&recorded, user) } else { user })
    }

    /// Renames an account whose name has passed to another store, while an alias still has the account's store.
    /// Returns the key for the freed name.
    fn yield_to_alias(&self, own: &Entry, user: &PassdbEntry, place: &Place) -> Result<Option<UserName>> {
        let directory = self.directory;
        if *own.record.name() != user.user || *own.user() == user.user || own.is_deletion_pending() {
            return Ok(None);
        }
        let Some(recorded) = self.place(&self.recorded_user(own)) else { return Ok(None) };
        let alias_store =
            (self.find)(own.user())?.and_then(|alias| self.place(&alias)).map(|place| place.store);
        if recorded.store == place.store || alias_store != Some(recorded.store) {
            return Ok(None);
        }

        let successor = own.record.successor_key(&user.user).map_err(unavailable)?;
        let names = [&user.user, own.user()];
        let record =
            directory.catalog.read().rename(&own.record.key, names, successor.clone(), time::unix_us());
        directory.commit(vec![record.into()]).map_err(unavailable)?;
        tracing::info!(
            target: replication::AUDIT,
            user = user.user.as_str(),
            to = own.user().as_str(),
            "account renamed, because its name now leads to another store"
        );
        Ok(Some(successor))
    }

    fn with_home(&self, home: &Path, user: PassdbEntry) -> PassdbEntry {
        PassdbEntry { home: Some(self.directory.homes.field_for(home)), ..user }
    }

    /// A home has room for one journal, so each further store below it is its own home.
    fn at_home_in(&self, store: &ConfiguredLocation, user: PassdbEntry) -> PassdbEntry {
        let driver = match store.kind {
            StoreKind::Maildir => "maildir",
            StoreKind::Mdbox => "mdbox",
            StoreKind::Sdbox => "sdbox",
        };
        let layout = match store.layout {
            Some(Layout::Directories) => ":LAYOUT=fs",
            Some(Layout::Guids) => ":LAYOUT=index",
            Some(Layout::MaildirPlusPlus) | None => "",
        };

        let mut mail = format!("{driver}:~{layout}");
        if let Some(alternative) = &store.alternative {
            mail += &format!(":ALT={}", alternative.to_string_lossy().replace('%', "%%"));
        }
        self.with_home(&store.root, PassdbEntry { mail: Some(mail), ..user })
    }
}

impl Place {
    /// The store, if it lies below the home and could be one of several there.
    fn inner_store(&self) -> Option<&ConfiguredLocation> {
        let is_inner = |root: &Path| root.starts_with(&self.home) && root != self.home;
        self.configured.as_ref().filter(|store| is_inner(&store.root))
    }
}

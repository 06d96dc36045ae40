//! Moves the places of an account to where its present name and its user's entry say. All functions block.
//!
//! Invariants:
//! - Each move is one rename, or puts a [copy](super::volume_move) in place. A lookup finds a home in either place.
//! - Any other place is claimed under its new path before it moves, and released under the old one last. A repeat can
//!   therefore tell a move that a crash has kept from being recorded from a volume that is not mounted.

use std::path::{Path, PathBuf};

use auth::UserRecord;
use catalog::{Entry, Placement};
use model::AccountId;
use nfs_compat::{EntryKind, Error, Fs};
use store::destroy::MOVE_PREFIX;

use super::AccountLocation;
use super::claims::HeldPlace;
use super::directory::AccountDirectory;
use super::files::{FORMER_DIR, ROOST_DIRS, names};
use super::linked_store;
use super::places::{Place, PlaceKind, record_move};
use super::volume_move::put_in_place;
use crate::accounts::Account;
use crate::accounts::error::AccountError;
use crate::volume::claim;
use crate::volume::tree_copy::{self, TreeCopy};

/// How far below a home other users' stores are looked for.
const STORE_DEPTH: u32 = 4;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    pub kind: PlaceKind,
    pub from: PathBuf,
    pub to: PathBuf,
}

impl Move {
    /// Whether both paths lead to one directory, as through a second mount, so that only the records have to change.
    /// A clone of the volume has the same inodes, but lacks a file that is made now.
    fn is_in_place(&self, fs: &dyn Fs) -> nfs_compat::Result<bool> {
        let inode = |path| {
            fs.metadata(path).ok().filter(|found| found.kind == EntryKind::Directory).map(|it| it.inode)
        };
        if inode(&self.from).is_none_or(|own| inode(&self.to) != Some(own)) {
            return Ok(false);
        }

        let probe = format!("{MOVE_PREFIX}{}", claim::random_id());
        fs.create(&self.from.join(&probe))?;
        let is_seen = fs.exists(&self.to.join(&probe));
        fs.unlink_auxiliary(&self.from.join(&probe))?;
        is_seen
    }
}

/// What one account needs to follow its name or its entry.
pub struct Relocation {
    entry: Entry,
    /// What the user database says of the account's name. Without a user, the paths only get the present name.
    named: Option<UserRecord>,
    /// Where the home is afterwards.
    home: PathBuf,
    /// The first ones take the home along, if that moves at all.
    pub moves: Vec<Move>,
}

impl Relocation {
    /// The steps that a copy can replace. The MTA writes mbox files, and no earlier step may change what is copied.
    pub fn copyable_moves(&self) -> Vec<Move> {
        let mut moves = Vec::new();
        for (position, step) in self.moves.iter().enumerate() {
            let overlaps =
                |earlier: &Move| earlier.to.starts_with(&step.from) || step.from.starts_with(&earlier.to);
            let is_mbox = matches!(step.kind, PlaceKind::MboxFolders | PlaceKind::MboxInbox);
            if !is_mbox && !self.moves[..position].iter().any(overlaps) {
                moves.push(step.clone());
            }
        }
        moves
    }
}

impl AccountDirectory {
    /// Changes nothing.
    pub fn plan_relocation(
        &self,
        account: &Account,
        entry: Entry,
        named: Option<UserRecord>,
    ) -> Result<Relocation, AccountError> {
        let home = account.home();
        if self.journal_in(home)? != Some(account.id) {
            return Err(AccountError::HomeMissing { home: home.to_owned() });
        }

        let wanted = self.wanted_location(&entry, named.as_ref(), home)?;
        let places = self.places_at(&entry, &account.location)?;
        let mut plan = Relocation { entry, named, home: wanted.home.clone(), moves: Vec::new() };

        // A store that is to surround the home takes it along, so the home may first have to go there.
        let stores =
            places.iter().filter(|place| place.kind == PlaceKind::Store && !self.is_same(&place.path, home));
        let mut moving = stores.filter_map(|store| self.move_of(&plan, store, &wanted));
        let around = moving.find(|store| self.is_inside(&wanted.home, &store.to));
        let stop = match &around {
            Some(Move { from, to, .. }) if !is_unused(&*account.fs, from)? => {
                self.after(&Move { kind: PlaceKind::Store, from: to.clone(), to: from.clone() }, &wanted.home)
            }
            Some(_) | None => wanted.home.clone(),
        };
        if !self.is_same(&stop, home) {
            plan.moves.push(Move { kind: PlaceKind::Home, from: home.to_owned(), to: stop });
        }
        plan.moves.extend(around);

        for Place { kind, path } in places.into_iter().filter(|place| place.kind != PlaceKind::Home) {
            let path = plan.moves.iter().fold(path, |path, earlier| self.after(earlier, &path));
            let Some(step) = self.move_of(&plan, &Place { kind, path }, &wanted) else { continue };
            let is_unused = kind == PlaceKind::AdoptedAlternative
                && !account.fs.exists(&step.from)?
                && !account.fs.exists(&step.to)?;
            if !is_unused {
                plan.moves.push(step);
            }
        }
        Ok(plan)
    }

    /// The user database and the settings can spell `mail.root` differently.
    pub fn is_inside(&self, path: &Path, outer: &Path) -> bool {
        self.relative(path).starts_with(self.relative(outer))
    }

    pub(in crate::accounts) fn is_same(&self, one: &Path, other: &Path) -> bool {
        self.relative(one) == self.relative(other)
    }

    /// Where a path is after a move.
    fn after(&self, step: &Move, path: &Path) -> PathBuf {
        match self.relative(path).strip_prefix(self.relative(&step.from)) {
            Ok(below) => step.to.iter().chain(below).collect(),
            Err(_) => path.to_owned(),
        }
    }

    /// Where an account that is in `home` belongs.
    fn wanted_location(
        &self,
        entry: &Entry,
        named: Option<&UserRecord>,
        home: &Path,
    ) -> Result<AccountLocation, AccountError> {
        let Some(named) = named else {
            let is_default = entry.stored().is_some_and(|placement| placement.is_default_home);
            let wanted =
                if is_default { self.due_home(entry) } else { Some(self.under_present_name(entry, home)) };
            return Ok(AccountLocation {
                home: wanted.unwrap_or_else(|| home.to_owned()),
                ..AccountLocation::default()
            });
        };

        let field = named.home.clone().or_else(|| self.implied_home(&named.account));
        let location = self.homes.location(&UserRecord { home: field, ..named.clone() })?;
        let store = location.configured_store(self.location.as_ref(), named.user.as_str());
        let is_own_store =
            entry.stored().is_some_and(|placement| placement.store.as_deref() == Some(Path::new("")));
        let names_inner = matches!(&store, Ok(Some(store)) if store.root.starts_with(&location.home));
        if !(home.starts_with(&location.home) || (is_own_store && names_inner)) || home == location.home {
            return Ok(location);
        }

        // This is one of several stores below a home.
        let store = store?;
        Ok(AccountLocation { home: store.map_or_else(|| home.to_owned(), |store| store.root), ..location })
    }

    /// A place moves because of the name, and not because the settings have changed since the account got it. Only a
    /// store also follows them, to another volume or together with its home.
    fn move_of(&self, plan: &Relocation, place: &Place, wanted: &AccountLocation) -> Option<Move> {
        let respelled = self.under_present_name(&plan.entry, &place.path);
        let has_settings = plan.named.is_some() || place.kind == PlaceKind::Alternative;
        let user = plan.named.as_ref().map_or(plan.entry.user(), |named| &named.user);
        let configured = self.configured_path(place, wanted, user).filter(|_| has_settings);

        let to = match configured {
            _ if !place.kind.can_move() => return None,
            Some(path) if place.kind == PlaceKind::Store && self.store_follows(plan, &place.path, &path) => {
                path
            }
            _ if self.is_inside(&place.path, &wanted.home) => {
                configured.filter(|path| self.is_same(path, &respelled))?
            }
            _ if respelled == place.path && !plan.entry.is_rename_pending() => return None,
            Some(path) if !self.is_inside(path.as_path(), &wanted.home) => path,
            Some(_) | None => respelled,
        };
        (!self.is_same(&to, &place.path)).then(|| Move { kind: place.kind, from: place.path.clone(), to })
    }

    fn store_follows(&self, plan: &Relocation, store: &Path, configured: &Path) -> bool {
        let Some(home) = self.other_home(&plan.entry, &plan.home) else {
            return self.crosses_mounts(store, configured);
        };
        // A store that enters or leaves the home waits until that has moved.
        if self.is_inside(store, &home)
            || self.is_inside(store, &plan.home)
            || self.is_inside(configured, &plan.home)
        {
            return false;
        }
        (self.is_inside(&home, store) && self.is_inside(&plan.home, configured))
            || self.crosses_mounts(store, configured)
    }

    /// Whether no rename can lead from one path to the other. A mount point cannot be renamed at all.
    fn crosses_mounts(&self, from: &Path, to: &Path) -> bool {
        let mounts = self.volumes.mounts();
        let [from, to] = [from, to].map(|path| self.volumes.path_up_to_volume(path));
        mounts.containing(&from) != mounts.containing(&to)
            || self.volumes.of_place(&from).path != self.volumes.of_place(&to).path
    }

    /// The steps of a plan that no rename can carry out.
    pub fn moves_to_copy(&self, account: &Account, plan: &Relocation) -> Result<Vec<Move>, AccountError> {
        let mut copied = Vec::new();
        for step in plan.copyable_moves() {
            let fs = &*account.fs;
            if step.is_in_place(fs)? {
                continue;
            }

            let inner_home =
                account.home().strip_prefix(&step.from).ok().filter(|_| step.kind != PlaceKind::Home);
            if self.crosses_mounts(&step.from, &step.to)
                || !can_rename(fs, &step.from, &step.to)?
                || !inner_home.map_or(Ok(true), |home| can_rename(fs, account.home(), &step.to.join(home)))?
            {
                copied.push(step);
            }
        }
        Ok(copied)
    }

    /// Whether the user's entry names another home than the catalog, or a store on another volume.
    pub fn is_named_elsewhere(&self, entry: &Entry, named: &UserRecord) -> bool {
        let Some(placement) = entry.stored() else { return false };
        let home = self.absolute(&placement.home);
        let Ok(wanted) = self.wanted_location(entry, Some(named), &home) else { return false };

        let store_at = |location: &AccountLocation| {
            Some(location.configured_store(self.location.as_ref(), named.user.as_str()).ok()??.root)
        };
        // The catalog does not have a store that the home links to.
        let linked = || linked_store::in_home(&*self.owners.fs_of(entry.record.id()), &home).next();
        let store = || {
            placement
                .store
                .as_ref()
                .map(|store| home.join(store))
                .or_else(|| named.mail.as_ref().and_then(|_| linked()))
        };
        !self.is_same(&home, &wanted.home)
            || store_at(&wanted)
                .is_some_and(|to| store().is_some_and(|from| from != to && self.crosses_mounts(&from, &to)))
    }

    /// Like [`Self::is_named_elsewhere`], for the home alone.
    pub fn has_new_home(&self, entry: &Entry, named: &UserRecord) -> bool {
        let Some(home) = entry.stored().map(|placement| self.absolute(&placement.home)) else { return false };
        self.wanted_location(entry, Some(named), &home).is_ok_and(|wanted| !self.is_same(&home, &wanted.home))
    }

    /// Whether the account has been neither renamed, deleted nor moved since the plan was made.
    pub fn is_current(&self, plan: &Relocation) -> bool {
        let now = self.catalog.read().entry(&plan.entry.record.key);
        let home = |entry: &Entry| entry.stored().map(|placement| placement.home.clone());
        now.record.named_at_us() == plan.entry.record.named_at_us()
            && now.record.generation() == plan.entry.record.generation()
            && home(&now) == home(&plan.entry)
    }

    /// The place that another account has to leave first.
    pub fn obstacle(&self, plan: &Relocation) -> Result<Option<HeldPlace>, AccountError> {
        let own = plan.entry.record.id();
        for Move { to, .. } in &plan.moves {
            let occupant = self.in_home(to).iter().map(|entry| entry.record.id()).find(|other| *other != own);
            let holder = occupant.or(self.other_holder(to, own)?);
            if let Some(holder) = holder.filter(|holder| self.catalog.read().is_stored(*holder)) {
                return Ok(Some(HeldPlace { path: to.clone(), holder }));
            }
        }
        Ok(None)
    }

    /// Carries out a plan and records the result. The account must be closed or paused, unless nothing moves. A step
    /// that has one of `copies` leaves its original behind.
    ///
    /// If the home cannot move, nothing does. Any other place that cannot move stays in use where it is.
    pub fn relocate(
        &self,
        account: &Account,
        plan: &Relocation,
        copies: &[TreeCopy],
    ) -> Result<(), AccountError> {
        let mut location = account.location.clone();
        let mut outcome = Ok(());
        for step in &plan.moves {
            let has_home = self.is_inside(&location.home, &step.from);
            let is_detour = has_home && !self.is_same(&self.after(step, &location.home), &plan.home);
            if is_detour && step.kind == PlaceKind::Home {
                self.announce_detour(plan, &step.to)?;
            } else if is_detour {
                let why = std::io::Error::other("the home is inside it, and does not move along");
                outcome = outcome.and(Err(Error::new("move", &step.from, why).into()));
                continue;
            }

            let copy = copies.iter().find(|copy| copy.from == step.from);
            match self.move_place(account, &plan.entry, &location, step, copy) {
                Ok(()) => location.home = self.after(step, &location.home),
                Err(error) if has_home => return Err(error),
                Err(error) => outcome = outcome.and(Err(error)),
            }
        }

        self.confirm(plan, &location.home)?;
        outcome
    }

    /// Lets a lookup find the home in a place that no entry names, by making the rename pending there.
    fn announce_detour(&self, plan: &Relocation, home: &Path) -> Result<(), AccountError> {
        let mut entry = self.catalog.read().entry(&plan.entry.record.key);
        if let Some(placement) = &mut entry.placement {
            placement.version += 1;
            placement.named_at_us = 0;
            placement.home = self.relative(home);
        }
        Ok(self.commit(vec![entry])?)
    }

    /// `location` has the home before the step.
    fn move_place(
        &self,
        account: &Account,
        entry: &Entry,
        location: &AccountLocation,
        step: &Move,
        copy: Option<&TreeCopy>,
    ) -> Result<(), AccountError> {
        let home = self.after(step, &location.home);
        let mut claimed = self.places_at(entry, location)?;
        claimed.retain(|place| self.is_inside(&place.path, &step.from) && !place.kind.is_borrowed());

        if let Some(copy) = copy {
            self.check_movable(account, step)?;
            if step.kind != PlaceKind::Home {
                self.claim_unused(&step.to, account.id)?;
            }
            put_in_place(&*account.fs, copy, location.home.strip_prefix(&step.from).ok())?;
        } else if step.is_in_place(&*account.fs)? {
            account.granted_epoch()?;
        } else if step.kind == PlaceKind::Home {
            self.move_home(account, &step.from, &step.to)?;
        } else if !self.has_moved(account, entry, step)? {
            self.move_claimed(account, step)?;
        }

        for Place { path, .. } in &claimed {
            let to = self.after(step, path);
            if !self.is_inside(&to, &home) {
                self.claimant(account.id).claim(&to)?;
            }
        }
        record_move(&account.fs, &home, &|path| self.after(step, path))?;
        for Place { path, .. } in &claimed {
            self.release_claim(path, account.id)?;
        }

        if step.kind == PlaceKind::Alternative {
            // The directory that mirrors the former home stays if it has other files.
            let _ = account.fs.remove_dir(step.from.parent().unwrap_or(&step.from));
        }
        Ok(())
    }

    /// Whether only the records of the move are left to do. Fails if the place is neither here nor there.
    fn has_moved(&self, account: &Account, entry: &Entry, step: &Move) -> Result<bool, AccountError> {
        let fs = &*account.fs;
        if !is_unused(fs, &step.from)? {
            return Ok(false);
        }

        // The home's own journal shows where the store around it has gone.
        let recorded_home = entry.stored().map(|placement| self.absolute(&placement.home));
        let took_home = recorded_home.is_some_and(|home| {
            self.is_inside(&home, &step.from) && self.is_same(&self.after(step, &home), account.home())
        });
        let is_claimed = self.claimant_of(&step.to)? == Some(account.id);
        let may_be_absent = !matches!(step.kind, PlaceKind::Store | PlaceKind::Alternative);
        if took_home
            || (is_claimed && !is_unused(fs, &step.to)?)
            || (may_be_absent && !fs.exists(&step.from)?)
        {
            return Ok(true);
        }

        if !may_be_absent && names(fs, &step.from)?.is_empty() {
            return Err(AccountError::PlaceMissing { place: step.from.clone() });
        }
        Ok(false)
    }

    /// Fails if the step would take another account's files along, or if its target is in use.
    pub fn check_movable(
        &self,
        account: &Account,
        Move { kind, from, to }: &Move,
    ) -> Result<(), AccountError> {
        let fs = &*self.owners.fs_of(account.id);
        account.granted_epoch()?;

        let store = self.catalog.read().entry(&account.key).placement.and_then(|placement| placement.store);
        if let Some(store) = store.filter(|_| *kind == PlaceKind::Home)
            && has_other_store(fs, from, &from.join(store), STORE_DEPTH)?
        {
            return Err(Error::new("move", from, std::io::Error::other("it also holds other stores")).into());
        }
        self.check_unheld(fs, from, account.id, &|_| true)?;
        if *kind != PlaceKind::Home && fs.exists(&from.join(".roost")).unwrap_or(false) {
            return Err(AccountError::HomeTaken { home: from.clone() });
        }

        if is_unused(fs, to)? {
            Ok(())
        } else {
            Err(AccountError::HomeExists { from: from.clone(), to: to.clone() })
        }
    }

    fn move_claimed(&self, account: &Account, step: &Move) -> Result<(), AccountError> {
        let fs = &*account.fs;
        let Move { from, to, .. } = step;
        self.check_movable(account, step)?;

        self.claim_unused(to, account.id)?;
        let renamed = rename_onto_unused(fs, from, to);
        if renamed.is_err() && !is_unused(fs, from)? {
            self.release_claim(to, account.id)?;
        }
        Ok(renamed?)
    }

    /// The claim of a deleted account to a place without files is void.
    fn claim_unused(&self, path: &Path, own: AccountId) -> Result<(), AccountError> {
        if let Some(holder) = self.other_holder(path, own)? {
            if self.catalog.read().is_stored(holder) {
                return Err(self.place_taken(HeldPlace { path: path.to_owned(), holder }));
            }
            self.release_claim(path, holder)?;
        }

        if self.claimant(own).claim(path)? {
            Ok(())
        } else {
            Err(AccountError::HomeTaken { home: path.to_owned() })
        }
    }

    /// Does nothing if the account is not in `from`.
    pub fn move_home(&self, account: &Account, from: &Path, to: &Path) -> Result<(), AccountError> {
        if self.journal_in(from)? != Some(account.id) {
            return Ok(());
        }

        self.check_movable(
            account,
            &Move { kind: PlaceKind::Home, from: from.to_owned(), to: to.to_owned() },
        )?;
        self.volumes.require_mounted(&*account.fs, to)?;
        Ok(rename_onto_unused(&*account.fs, from, to)?)
    }

    /// Records that the account is in `home`. Its rename is carried out if the user database has the name.
    fn confirm(&self, plan: &Relocation, home: &Path) -> Result<(), AccountError> {
        let current = self.catalog.read().entry(&plan.entry.record.key);
        let Some(before) = current.stored().cloned() else { return Ok(()) };
        let found = store::paths::Home::recognise(&*self.owners.fs_of(current.record.id()), home)?;
        let store = self.placement(&current, None, &found, None).store;

        let mut placement = Placement { home: self.relative(home), store, ..before.clone() };
        if let Some(named) = &plan.named {
            placement.named_at_us = plan.entry.record.named_at_us();
            placement.alias = (named.user != *plan.entry.record.name()).then(|| named.user.clone());
            placement.is_default_home = named.home.is_none();
            placement.mail.clone_from(&named.mail);
        }
        if placement == before && plan.moves.is_empty() {
            return Ok(());
        }
        self.place(current, placement)
    }
}

/// A rename would replace the operator's link, or disturb the files of a deleted account that are kept in either place.
pub(super) fn can_rename(fs: &dyn Fs, from: &Path, to: &Path) -> nfs_compat::Result<bool> {
    Ok(fs.read_link(to).is_err()
        && !tree_copy::has_what_stays(fs, from)?
        && !tree_copy::has_what_stays(fs, to)?)
}

fn rename_onto_unused(fs: &dyn Fs, from: &Path, to: &Path) -> nfs_compat::Result<()> {
    if !can_rename(fs, from, to)? {
        let why =
            std::io::Error::other("a link or a deleted account's files are in the way, so it needs a copy");
        return Err(Error::new("rename", from, why));
    }

    if fs.metadata(to).is_ok_and(|found| found.kind == EntryKind::Directory) {
        remove_empty_tree(fs, to)?;
    }

    let parent = to.parent().unwrap_or(to);
    fs.create_dir_all(parent)?;
    fs.rename(from, to)?;
    fs.sync_dir(parent)?;
    fs.sync_dir(from.parent().unwrap_or(from))
}

fn has_other_store(fs: &dyn Fs, directory: &Path, own: &Path, depth: u32) -> nfs_compat::Result<bool> {
    if directory == own || depth == 0 {
        return Ok(false);
    }

    for entry in fs.read_dir(directory)? {
        let is_own = depth == STORE_DEPTH && ROOST_DIRS.iter().any(|name| entry.name == *name);
        let is_set_aside = [FORMER_DIR, "roost-unused-", store::destroy::DELETED_PREFIX]
            .iter()
            .any(|start| entry.name.to_string_lossy().starts_with(start));
        if entry.kind != EntryKind::Directory || is_own || is_set_aside {
            continue;
        }
        if ["cur", "mailboxes", ".roost"].iter().any(|name| entry.name == *name)
            || has_other_store(fs, &directory.join(entry.name), own, depth - 1)?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Like [`is_vacant`], and also true for an empty file.
pub(in crate::accounts) fn is_unused(fs: &dyn Fs, path: &Path) -> nfs_compat::Result<bool> {
    match fs.metadata(path) {
        Ok(found) if found.kind == EntryKind::File => Ok(found.length == 0),
        Ok(_) | Err(_) => is_vacant(fs, path),
    }
}

/// Whether a home is absent, or has only the empty directories that a panel creates. What stays when a place moves does not count.
pub fn is_vacant(fs: &dyn Fs, home: &Path) -> nfs_compat::Result<bool> {
    for entry in tree_copy::list(fs, home)? {
        if entry.kind != EntryKind::Directory || !is_vacant(fs, &home.join(entry.name))? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Fails at a file, so that one which has just appeared is safe. Leaves what stays when a place moves.
pub(in crate::accounts) fn remove_empty_tree(fs: &dyn Fs, directory: &Path) -> nfs_compat::Result<()> {
    for entry in tree_copy::list(fs, directory)? {
        remove_empty_tree(fs, &directory.join(entry.name))?;
    }
    if tree_copy::has_what_stays(fs, directory)? { Ok(()) } else { fs.remove_dir(directory) }
}

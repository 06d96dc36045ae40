//! Records a deletion, and removes the deleted generation from this site.
//!
//! The account is closed to clients and peer sites first. A private owner then reads it, the mail that must survive is
//! queued for other accounts ([`rescue`]), and the files that are proven to be its own ([`proof`]) go ([`plan`]).
//! The catalog's `applied` is written last, so
//! the work is repeated after a crash.
//!
//! Invariants:
//! - No file of the current generation or of another account is touched.
//! - Files that cannot be read are destroyed only at the site where an operator asked for that.

pub mod aside;
pub mod kept_account;
mod moved_files;
pub(in crate::accounts) mod peer_export;
mod plan;
pub mod proof;
pub mod queue;
mod rescue;
pub mod retake;
pub mod revival;
pub mod unproven;

use std::path::PathBuf;
use std::sync::Arc;

use account::{OpenError, Owner};
use catalog::{AccountRef, Deletion, DeletionCause, Entry, Generation};
use model::{Dot, Epoch, VersionVector};
use replication::AUDIT;
use store::destroy::Removals;
use store::format::dbox::is_deleted_object;
use store::paths::Home;
use store::spool::Spool;

use super::error::AccountError;
use super::homes::files::names;
use super::homes::notes::read_note;
use super::{Account, now};
use crate::time;
use plan::{Disposal, RemovalPlan};
use proof::{HomeSource, LeftPlace};
use rescue::{Provenance, Rescue};

/// A deletion that is yet to be recorded.
pub struct DeletionOrder {
    pub of: Generation,
    cause: DeletionCause,
    /// For a hand-back: the last operation of each replica that is in the export.
    exported: Option<Vec<Dot>>,
    scope: DeletionScope,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum DeletionScope {
    /// Each site keeps the account for its `mail.keep_deleted`.
    Usual,
    /// No site keeps it, or an earlier account of the name.
    Final,
    /// It fails if the account has mail.
    OnlyIfEmpty,
}

impl DeletionOrder {
    pub fn new(of: Generation, cause: DeletionCause) -> Self {
        Self { of, cause, exported: None, scope: DeletionScope::Usual }
    }

    pub fn command(of: Generation, scope: DeletionScope) -> Self {
        Self { scope, ..Self::new(of, DeletionCause::Command) }
    }

    /// The files are kept for `mail.hold`, and mail that the export lacks goes to a kept account.
    pub fn hand_back(of: Generation, exported: &VersionVector) -> Self {
        let exported = exported.iter().filter_map(|(replica, head)| Dot::new(replica, head.seq)).collect();
        Self { exported: Some(exported), ..Self::new(of, DeletionCause::Command) }
    }
}

#[derive(Default)]
pub struct RemovalOutcome {
    pub removed: Removed,
    pub left: Vec<LeftPlace>,
}

/// Whether this site had anything of a deleted account.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Removed {
    Something,
    /// It can be brought back for `mail.keep_deleted`.
    Kept,
    /// Not all of it could be read, so its files are kept.
    SetAside,
    #[default]
    Nothing,
}

/// What a deletion finds in the account's home.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Found {
    Journal,
    /// There is a witness, but no journal.
    Lost,
    /// This site has never opened the account. There may be another server's store.
    Unopened,
    /// Whatever is there belongs to another account, or to the name's next user.
    Foreign,
}

/// One attempt to remove a closed account.
struct Removal<'a> {
    account: &'a Account,
    spool: &'a Spool,
    epoch: Epoch,
    entry: Entry,
    /// The generation of the files.
    on_disk: Generation,
    has_witness: bool,
    home_source: HomeSource,
}

impl Account {
    /// Records `order`, and carries out all pending deletions. The account must be retired. Blocking.
    pub fn remove(
        &self,
        spool: &Spool,
        order: Option<DeletionOrder>,
        home_source: HomeSource,
    ) -> Result<RemovalOutcome, AccountError> {
        let directory = &self.shared.directory;
        let epoch = self.granted_epoch()?;
        directory.refresh()?;
        self.revalidate_home()?;
        if let Err(error) = directory.clear_up_move(self, Removals::Unknown) {
            tracing::warn!(user = self.user, %error, "the files of an interrupted move stay; remove them by hand");
        }

        let known = directory.catalog.read().entry(&self.key);
        let copy = directory.copy_in(self.home())?.filter(|copy| copy.record.key == self.key);
        let on_disk = copy.as_ref().map(|copy| copy.applied);
        let entry = directory.recover(copy.unwrap_or(known))?;

        let on_disk = on_disk.unwrap_or(entry.applied);
        let has_witness = self.shared.witness.read(self.id)?.is_some();
        let removal = Removal { account: self, spool, epoch, entry, on_disk, has_witness, home_source };
        match order {
            Some(order) => removal.record(order),
            None if removal.entry.is_deletion_pending() => removal.resume(),
            None => Ok(RemovalOutcome::default()),
        }
    }

    /// Whether a legal hold or a retention period may apply, as far as that is known without opening the account.
    /// Blocking.
    fn may_be_protected(&self) -> nfs_compat::Result<bool> {
        Ok(!self.files().retention().is_zero()
            || !read_note(&*self.shared.fs, &self.files().hold_file())?.is_empty())
    }

    /// Whether mail that is merged into that account is retained at least as long as it is here.
    pub fn is_retained_in(&self, into: &AccountRef) -> bool {
        let target = self.shared.directory.catalog.read().entry(&into.key);
        let names = self.shared.directory.names_of(&into.key, into.generation, target.user().as_str());
        self.shared.storage.retention_of(&names) >= self.files().retention()
    }
}

impl Removal<'_> {
    /// Does all that can fail before it records the deletion, so that an outage leaves the account as it was.
    fn record(
        mut self,
        DeletionOrder { of, cause, exported, scope }: DeletionOrder,
    ) -> Result<RemovalOutcome, AccountError> {
        let shared = &self.account.shared;
        let mut found = self.look()?;
        if of != self.entry.record.generation()
            || (self.entry.is_deletion_pending()
                && found == Found::Journal
                && self.missing_store()?.is_none())
        {
            return Err(AccountError::Deleted);
        }
        shared.directory.check_name(&self.account.user, &self.account.key)?;
        if found == Found::Foreign && !self.has_witness && !self.entry.record.exists() {
            return Err(AccountError::HomeTaken { home: self.account.home().to_owned() });
        }

        if cause == DeletionCause::MissingHome {
            if !self.account.is_home_removed()? || !self.account.confirm_missing()? {
                return Err(AccountError::StaleView);
            }
            found = Found::Foreign;
        }

        let owner = self.open_unprotected(found, &cause)?;
        let is_mail_wanted = matches!(cause, DeletionCause::Merged { .. }) || exported.is_some();
        if exported.is_some() && owner.is_none() {
            return Err(AccountError::NotOpen);
        }
        if is_mail_wanted && owner.as_ref().is_some_and(|owner| !owner.has_all_mbox_mail(now())) {
            return Err(AccountError::MboxUnread);
        }
        // The other sites leave the import to this one, if it knew of a message.
        if exported.is_none()
            && is_mail_wanted
            && owner.as_ref().is_some_and(|owner| owner.snapshot().shown.is_none())
        {
            return Err(AccountError::Arriving);
        }
        if scope == DeletionScope::OnlyIfEmpty && owner.as_ref().map_or(self.has_witness, has_mail) {
            return Err(AccountError::HasMail);
        }

        let mut plan = self.survey(found)?;
        if cause == DeletionCause::MissingHome {
            plan.disposal = Disposal::KeepForHold;
        }
        plan.prepare(&*self.account.fs)?;

        let seen = match &owner {
            Some(owner) => Some(owner.last_operations()),
            None if found == Found::Unopened && !plan.has_files() => Some(Vec::new()),
            None => None,
        };

        // The time numbers the next generation. An owner that pauses after the fence therefore writes a deletion that
        // is older than any of its successors', and cannot end an account that they have begun.
        let at_us = time::unix_us();
        self.fence()?;
        if let Some(exported) = exported {
            self.entry.record.hand_back(at_us, shared.site, exported);
        } else {
            let users = shared.directory.catalog.read().users_of(&self.entry);
            self.entry.record.delete(at_us, Some(shared.site), seen, cause);
            self.entry.record.set_deleted_users(users);
            if scope == DeletionScope::Final {
                self.entry.record.make_deletion_final();
            }
        }
        shared.directory.commit(vec![self.entry.clone()])?;

        if is_mail_wanted && let Some(owner) = &owner {
            plan.disposal = Rescue::new(&self, owner, Provenance::Journal).queue()?;
        }
        self.keep_for_undelete(&mut plan, owner.as_ref())?;
        drop(owner);
        self.finish(plan)
    }

    /// Fails unless this node still has the epoch, after a read that the coordination service has answered.
    fn fence(&self) -> Result<(), AccountError> {
        let shared = &self.account.shared;
        shared.witness.read(self.account.id)?;
        if shared.epochs.holds(self.account.id, self.epoch) { Ok(()) } else { Err(AccountError::Moved) }
    }

    /// Fails under a legal hold or a retention period. Returns `None` for an account that cannot be opened, so that
    /// a damaged one can be deleted.
    fn open_unprotected(&self, found: Found, cause: &DeletionCause) -> Result<Option<Owner>, AccountError> {
        let account = self.account;
        let may_be_protected = account.may_be_protected()?;
        let opened = match found {
            Found::Journal => self.open(),
            Found::Unopened if !self.has_proof_of_home(found)? => return Ok(None),
            Found::Unopened if may_be_protected => self.open(),
            Found::Unopened | Found::Lost | Found::Foreign => Err(AccountError::NotOpen),
        };

        let into = if let DeletionCause::Merged { into } = cause { Some(into) } else { None };
        let owner = match opened {
            Ok(owner) => owner,
            Err(error) if into.is_some() => return Err(error),
            Err(_) if may_be_protected => {
                return Err(AccountError::Protected(
                    "it cannot be opened to check its legal hold and retention period",
                ));
            }
            Err(_) => return Ok(None),
        };

        let stays_protected =
            owner.legal_hold().is_none() && into.is_some_and(|into| account.is_retained_in(into));
        match owner.deletion_obstacle(now()) {
            Some(why) if !stays_protected => Err(AccountError::Protected(why)),
            Some(_) | None => Ok(Some(owner)),
        }
    }

    fn resume(self) -> Result<RemovalOutcome, AccountError> {
        // Nothing is moved while there is a witness, and a later owner may have accepted more mail.
        let saved = if self.has_witness { None } else { self.saved_plan()? };
        let mut found = self.look()?;
        let plan = match saved {
            Some(plan) if found != Found::Foreign => plan,
            Some(_) | None => {
                // At a site that has not adopted the store, it is still the other server's.
                let is_other_servers =
                    found == Found::Unopened && (self.is_hand_back() || self.entry.record.is_handed_back());
                if found == Found::Journal && self.is_hand_back() {
                    self.account.files().check_other_server(&self.account.home_for_removal()?)?;
                }
                if is_other_servers || (found != Found::Journal && self.leaves_home_alone()?) {
                    found = Found::Foreign;
                }
                self.examine(found)?
            }
        };
        plan.prepare(&*self.account.fs)?;
        let outcome = self.finish(plan)?;
        if self.is_peers_hand_back() {
            self.install_own_copy()?;
        }
        Ok(outcome)
    }

    /// Whether files without a journal are a panel's new ones, or those of the account that this one is merged into.
    fn leaves_home_alone(&self) -> Result<bool, AccountError> {
        let was_stored = self.has_witness || self.entry.stored().is_some();
        let applies = self.deletions().any(|deletion| match deletion.cause {
            DeletionCause::Command => false,
            DeletionCause::MissingHome => was_stored,
            DeletionCause::Merged { .. } => !was_stored,
        });
        Ok(applies && self.account.is_home_removed()? && !(was_stored && self.account.has_outside_mbox()?))
    }

    /// Queues the mail that must survive, and decides what happens to the files.
    fn examine(&self, found: Found) -> Result<RemovalPlan, AccountError> {
        let is_ordered_here = self.deletions().any(|deletion| {
            deletion.site == Some(self.account.shared.site)
                && deletion.seen.is_none()
                && !matches!(deletion.cause, DeletionCause::Merged { .. })
        });
        let if_unreadable = self.disposal_if_unreadable(found)?;
        if found != Found::Journal && self.has_witness && self.entry.stored().is_none() && !is_ordered_here {
            return Err(AccountError::HomeUnknown);
        }

        let mut plan = self.survey(found)?;
        let provenance = match found {
            Found::Journal => Provenance::Journal,
            Found::Unopened if plan.has_files() && !self.entry.record.exists() => Provenance::JustAdopted,
            Found::Unopened | Found::Lost | Found::Foreign => {
                if self.has_witness {
                    plan.disposal = if_unreadable;
                } else if self.entry.record.exists() {
                    // Unlike an object, a file does not say whether it is the next generation's.
                    plan.objects.retain(|name| is_deleted_object(name, self.entry.record.generation()));
                    if plan.has_files() {
                        plan.disposal = Disposal::KeepAside;
                    }
                } else if if_unreadable == Disposal::KeepForHold {
                    plan.disposal = if_unreadable;
                }
                self.keep_for_undelete(&mut plan, None)?;
                return Ok(plan);
            }
        };

        let owner = match self.open() {
            Ok(owner) => Some(owner),
            Err(error) if is_damage(&error) || is_ordered_here || self.is_store_removed()? => {
                tracing::warn!(user = self.account.user, %error, "cannot open a deleted account");
                None
            }
            Err(error) => return Err(error),
        };
        let disposal = match &owner {
            Some(owner) => Rescue::new(self, owner, provenance).queue()?,
            None => if_unreadable,
        };
        if self.is_peers_hand_back() && provenance == Provenance::Journal {
            self.export_own_copy(owner.as_ref())?;
        }

        // Opening can have added files.
        plan = self.survey(found)?;
        plan.disposal = disposal;
        self.keep_for_undelete(&mut plan, owner.as_ref())?;
        Ok(plan)
    }

    /// Keeps what a command would destroy, if the site does that. An empty account must not hide an earlier one.
    fn keep_for_undelete(&self, plan: &mut RemovalPlan, owner: Option<&Owner>) -> Result<(), AccountError> {
        let record = &self.entry.record;
        let is_command =
            |deletion: &Deletion| deletion.cause == DeletionCause::Command && !deletion.is_hand_back();
        let is_wanted = !self.account.shared.storage.keep_deleted.is_zero()
            && plan.disposal == Disposal::Destroy
            && plan.has_files()
            && self.deletions().all(is_command)
            && !record.is_finally_deleted(self.on_disk);
        if !is_wanted {
            return Ok(());
        }

        let is_empty = owner.is_some_and(|owner| !has_mail(owner));
        if !is_empty || self.account.shared.directory.kept_accounts(record)?.is_empty() {
            plan.disposal = Disposal::KeepForUndelete;
        }
        Ok(())
    }

    fn disposal_if_unreadable(&self, found: Found) -> Result<Disposal, AccountError> {
        let shared = &self.account.shared;
        let is_commanded = self.deletions().any(|deletion| {
            deletion.site == Some(shared.site)
                && deletion.seen.is_none()
                && deletion.cause == DeletionCause::Command
        });
        let is_routine = found == Found::Foreign
            && shared.storage.deletes_missing_homes
            && self.deletions().any(|deletion| deletion.cause == DeletionCause::MissingHome);

        Ok(if is_commanded {
            Disposal::Destroy
        } else if is_routine && !self.account.may_be_protected()? {
            Disposal::KeepForHold
        } else {
            Disposal::KeepAside
        })
    }

    /// The root of an adopted store, if it is empty or absent.
    fn missing_store(&self) -> Result<Option<PathBuf>, AccountError> {
        let home = self.account.home_for_removal()?;
        let Some(store) = home.configured_store() else { return Ok(None) };
        Ok(names(&*self.account.fs, &store.root)?.is_empty().then(|| store.root.clone()))
    }

    /// False if the store may only be unmounted, because the name's next user would adopt it on its return.
    fn is_store_removed(&self) -> Result<bool, AccountError> {
        let Some(store) = self.missing_store()? else { return Ok(false) };
        let beside = names(&*self.account.fs, store.parent().unwrap_or(&store))?;
        Ok(!beside.is_empty() && !beside.iter().any(|name| store.ends_with(name)))
    }

    fn look(&self) -> Result<Found, AccountError> {
        let account = self.account;
        let fs = &*account.fs;
        let journal = account.shared.directory.journal_in(account.home())?;
        let copy = account.shared.directory.copy_in(account.home())?.map(|copy| copy.record.id());

        Ok(if journal.or(copy).is_some_and(|id| id != account.id) {
            Found::Foreign
        } else if Home::recognise(fs, account.home())?.has_journal(fs)? {
            Found::Journal
        } else if self.has_witness {
            Found::Lost
        } else {
            Found::Unopened
        })
    }

    /// The deletions of the generation on disk. Sites that are cut off can each make one.
    fn deletions(&self) -> impl Iterator<Item = &Deletion> {
        self.entry.record.deletions.iter().filter(|deletion| deletion.of == self.on_disk)
    }

    fn is_hand_back(&self) -> bool {
        self.deletions().next().is_some() && self.deletions().all(Deletion::is_hand_back)
    }

    /// Opens the account without publishing it.
    fn open(&self) -> Result<Owner, AccountError> {
        let fs = &*self.account.fs;
        let home = self.account.home_for_removal()?;
        if let Some(store) = self.missing_store()? {
            return Err(AccountError::StoreMissing { store });
        }

        let setup = self.account.setup_in(home, self.epoch)?;
        self.account.end_peer_wait();
        match Owner::open(setup.clone(), now()) {
            Err(OpenError::Behind(shortfall)) => shortfall.revalidate(fs)?,
            opened => return Ok(opened?),
        }
        Ok(Owner::open(setup, now())?)
    }

    fn finish(&self, mut plan: RemovalPlan) -> Result<RemovalOutcome, AccountError> {
        let account = self.account;
        if self.is_hand_back() {
            account.files().spare_handover(&self.entry.record, &mut plan.paths)?;
            plan.prepare(&*account.fs)?;
            // The next adoption must keep the UIDVALIDITY that clients know.
            plan.uid_validity = 0;
            if plan.disposal == Disposal::Destroy {
                plan.disposal = Disposal::KeepForHold;
            }
        }
        self.execute(&plan)?;
        let had_remains = self.destroy_earlier_remains()?;

        let mut entry = self.entry.clone();
        entry.applied = entry.record.generation();
        entry.record.uid_validity = entry.record.uid_validity.max(plan.uid_validity);
        account.shared.directory.usage.clear(account.id, entry.applied);
        account.shared.directory.commit(vec![entry])?;

        if let Err(error) = nfs_compat::remove_auxiliary_tree(&*account.shared.fs, &self.workspace()) {
            tracing::warn!(user = account.user, %error, "cannot remove the notes of a finished deletion");
        }
        let what = if self.entry.record.follows_hand_back() { "handed back" } else { "deleted" };
        tracing::info!(target: AUDIT, user = account.user, account = %account.id, "account {what}");
        for left in &plan.left {
            tracing::warn!(user = account.user, "{left}");
        }

        let removed = match plan.disposal {
            Disposal::KeepAside => Removed::SetAside,
            Disposal::KeepForUndelete => Removed::Kept,
            _ if self.has_witness || plan.has_files() || had_remains => Removed::Something,
            Disposal::Destroy | Disposal::KeepForHold => Removed::Nothing,
        };
        Ok(RemovalOutcome { removed, left: plan.left })
    }

    /// Returns whether a final deletion has found anything that earlier ones had kept.
    fn destroy_earlier_remains(&self) -> Result<bool, AccountError> {
        let shared = &self.account.shared;
        let record = &self.entry.record;
        let mut is_any = false;
        for remains in shared.directory.remains_of(record)? {
            if remains.account.is_some_and(|account| record.is_finally_deleted(account.generation)) {
                is_any |= remains.destroy(&shared.directory, &shared.storage)?;
            }
        }
        Ok(is_any)
    }

    fn site_fs(&self) -> &Arc<dyn nfs_compat::Fs> {
        &self.account.shared.fs
    }
}

fn has_mail(owner: &Owner) -> bool {
    let snapshot = owner.snapshot();
    snapshot.messages > 0 || snapshot.pending_uids > 0 || snapshot.shown.is_none()
}

/// True if waiting will not make the account readable.
fn is_damage(error: &AccountError) -> bool {
    matches!(error, AccountError::Open(OpenError::Durability(_) | OpenError::Behind(_)))
}

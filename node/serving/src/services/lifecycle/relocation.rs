//! The one way in which a rename ends at this site: the account gets its interim mail, and its places move.
//!
//! It runs in the background and when the account is next used. `account relocate` runs it at once, and
//! also [moves](super::live_move) what has to cross volumes, or has another place in the user database.

use std::collections::HashSet;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use auth::{UserName, UserRecord};
use catalog::{AccountRecord, Entry, NamingCause};
use model::user::account_id;
use store::destroy::Removals;

use super::live_move::{LiveMove, MoveControl, prepare_clear_up};
use super::{AccountAdminError, DEBOUNCE, Lifecycle};
use crate::accounts::Account;
use crate::accounts::error::AccountError;
use crate::accounts::homes::claims::HeldPlace;
use crate::accounts::homes::places::PlaceKind;
use crate::accounts::homes::relocation::{Move, Relocation};
use crate::services::RENAMED;
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

/// How long the command waits for the interim mail to arrive.
const MERGE_WAIT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Trigger {
    /// It waits for the new name's user, and repeats no move that has failed.
    Background,
    Command,
}

pub enum Relocated {
    /// Empty if all was in its place, or has to wait for the user database.
    Moved(Vec<Move>),
    /// Another account has to leave that place first.
    Blocked { to: PathBuf, by: String },
    /// The account is served from wherever its places are now.
    Failed(AccountError),
}

struct Planned {
    account: Arc<Account>,
    plan: Arc<Relocation>,
    /// The steps that need a copy.
    copied: Vec<Move>,
}

/// How the places of a renamed account move if they stay on their mount.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RenamedPlaces {
    Rename,
    /// The filesystem has refused the rename, so they may need a copy.
    MoveLive,
}

impl Lifecycle {
    /// The keys of the accounts for which [`Self::relocate`] may have something to do.
    pub async fn due_relocations(&self) -> Result<HashSet<UserName>, AccountAdminError> {
        self.refresh_catalog().await?;
        let mut entries: Vec<_> =
            self.misplaced_accounts().await?.into_iter().map(|(entry, _)| entry).collect();
        let mut keys = HashSet::new();
        {
            let table = self.directory.catalog.read();
            let pending = table.pending().iter().filter_map(|id| table.get(*id));
            let (merging, renamed): (Vec<_>, Vec<_>) = pending.partition(Entry::is_deletion_pending);
            entries.extend(renamed);

            let predecessors =
                table.interim().chain(merging).filter_map(|entry| table.predecessor(&entry.record));
            keys.extend(predecessors.map(|record| record.key));
        }

        for Entry { record, .. } in entries {
            // An old name's account without a user may be merged at any moment, and has no better place.
            if !record.is_successor() || self.has_user(&record).await? {
                keys.insert(record.key);
            }
        }

        let directory = Arc::clone(&self.directory);
        let unfinished =
            self.threads.run(Whose::Node, IoClass::Command, move || directory.unfinished_moves()).await??;
        for entry in self.directory.stored_accounts() {
            if unfinished.contains(&entry.record.id()) || self.is_named_elsewhere(&entry).await {
                keys.insert(entry.record.key);
            }
        }
        Ok(keys)
    }

    /// An account that cannot be examined counts too, so that the command reports it.
    async fn is_named_elsewhere(&self, entry: &Entry) -> bool {
        let Ok(named) = self.named_user(entry).await else { return true };
        let Some(named) = named else { return false };

        let directory = Arc::clone(&self.directory);
        let entry = entry.clone();
        let compare = move || directory.is_named_elsewhere(&entry, &named);
        self.threads.run(Whose::Node, IoClass::Command, compare).await.unwrap_or(true)
    }

    /// Whether the user database names another home than the one that the account is in.
    pub async fn has_new_home(&self, key: &UserName) -> Result<bool, AccountAdminError> {
        let entry = self.directory.catalog.read().entry(key);
        let Some(named) = self.named_user(&entry).await? else { return Ok(false) };

        let directory = Arc::clone(&self.directory);
        let compare = move || directory.has_new_home(&entry, &named);
        Ok(self.threads.run(Whose::Node, IoClass::Command, compare).await?)
    }

    /// What the user database says of the account, wherever it is now.
    async fn named_user(&self, entry: &Entry) -> Result<Option<UserRecord>, AccountAdminError> {
        let name = entry.record.name();
        for name in [name].into_iter().chain(Some(entry.user()).filter(|alias| *alias != name)) {
            if let Some(mut named) = self.auth.unresolved(name).await?
                && named.account == entry.record.key
            {
                // An alias that names a default home has made it a named one.
                if named.home.is_none() && self.auth.is_home_shared(&named.user).await? {
                    named.home = self.directory.recorded_user(entry).home;
                }
                return Ok(Some(named));
            }
        }
        Ok(None)
    }

    /// What [`Self::relocate`] would move, and whether it could.
    pub async fn preview_relocation(
        &self,
        key: &UserName,
        control: &Arc<MoveControl>,
    ) -> Result<Relocated, AccountAdminError> {
        let Planned { account, plan, copied } = match self.plan(key, Trigger::Command).await? {
            ControlFlow::Continue(planned) => planned,
            ControlFlow::Break(outcome) => return Ok(outcome),
        };

        let moves = plan.moves.clone();
        let directory = Arc::clone(&self.directory);
        let examined = Arc::clone(&account);
        let home = moves.iter().find(|step| step.kind == PlaceKind::Home).cloned();
        let check = move || home.map_or(Ok(()), |step| directory.check_movable(&examined, &step));
        let checked = self.threads.run(Whose::Node, IoClass::Command, check).await?;

        let checked = checked.and(LiveMove { lifecycle: self, control, plan, copied }.check(&account).await);
        Ok(checked.map_or_else(Relocated::Failed, |()| Relocated::Moved(moves)))
    }

    /// Finishes the rename or the move of an account that this node owns, even if its user has left. Afterwards none of its mail
    /// depends on the directory of a former name.
    pub async fn relocate(
        &self,
        key: &UserName,
        control: Arc<MoveControl>,
    ) -> Result<Relocated, AccountAdminError> {
        let lifecycle = self.clone();
        let record = self.directory.catalog.read().entry(key).record;
        // That account may be in the new home.
        if let Some(NamingCause::Renamed { replaces, .. }) = record.namings.last().map(|naming| &naming.cause)
            && replaces.key != *key
        {
            self.resolve_name_conflicts().await?;
            self.wait_for_merge(&replaces.key).await?;
        }

        let own = key.clone();
        if !self.state.relocating.lock().insert(record.id()) {
            return Err(AccountError::Unsettled("another command is moving the account".to_owned()).into());
        }
        // The account would stay closed if this were cancelled.
        let task = tokio::spawn(async move {
            let outcome = lifecycle.move_on_command(&own, &control).await;
            lifecycle.state.relocating.lock().remove(&account_id(&own));
            outcome
        });
        let outcome = task.await.map_err(AccountError::from)??;

        for successor in record.successor_keys() {
            self.wait_for_merge(successor).await?;
        }
        Ok(outcome)
    }

    /// Whether the account has been deleted but is still here, or has lost its name and has yet to be merged.
    fn is_leaving(&self, key: &UserName) -> bool {
        let table = self.directory.catalog.read();
        let entry = table.entry(key);
        let has_lost_name =
            entry.record.exists() && table.renamed(entry.record.name()).is_some_and(|holder| holder != key);
        entry.is_deletion_pending() || has_lost_name
    }

    async fn wait_for_merge(&self, key: &UserName) -> Result<(), AccountAdminError> {
        let id = account_id(key);
        let until = time::now() + MERGE_WAIT;
        while self.is_leaving(key) && time::now() < until {
            if !self.router.is_moving_or_remote(id) {
                self.settle(key).await?;
            }
            if self.is_leaving(key) {
                tokio::time::sleep(DEBOUNCE).await;
                self.refresh_catalog().await?;
            }
        }

        if self.is_leaving(key) || !self.wait_for_transfers(id, MERGE_WAIT).await? {
            let why = "mail that arrived during the rename is still on its way: repeat the command";
            return Err(AccountError::Unsettled(why.to_owned()).into());
        }
        Ok(())
    }

    async fn move_on_command(
        &self,
        key: &UserName,
        control: &Arc<MoveControl>,
    ) -> Result<Relocated, AccountAdminError> {
        if let Err(error) = self.clear_up_earlier_move(key).await? {
            return Ok(Relocated::Failed(error));
        }

        match self.move_places(key, control, RenamedPlaces::Rename).await? {
            Relocated::Failed(error) if error.crosses_devices() => {
                self.move_places(key, control, RenamedPlaces::MoveLive).await
            }
            outcome @ (Relocated::Moved(_) | Relocated::Blocked { .. } | Relocated::Failed(_)) => Ok(outcome),
        }
    }

    async fn move_places(
        &self,
        key: &UserName,
        control: &Arc<MoveControl>,
        renamed: RenamedPlaces,
    ) -> Result<Relocated, AccountAdminError> {
        // A store that enters or leaves the home moves in the second round.
        let mut moved = Vec::new();
        for _ in 0..2 {
            let ControlFlow::Continue(Planned { plan, copied, .. }) =
                self.plan(key, Trigger::Command).await?
            else {
                break;
            };
            let entry = self.directory.catalog.read().entry(key);
            let follows_rename = renamed == RenamedPlaces::Rename && entry.record.named_at_us() > 0;
            if plan.moves.is_empty() || (copied.is_empty() && follows_rename) {
                break;
            }

            let mut live = LiveMove { lifecycle: self, control, plan, copied };
            let mut outcome = live.run(key).await?;
            // One mount can have several quota trees or subvolumes.
            if live.copied.is_empty() && outcome.as_ref().is_err_and(AccountError::crosses_devices) {
                live.copied = live.plan.copyable_moves();
                outcome = live.run(key).await?;
            }
            match outcome {
                Ok(()) => moved.extend(live.plan.moves.clone()),
                Err(error) => return Ok(Relocated::Failed(error)),
            }
        }

        let mut outcome = self.finish_rename(key, Trigger::Command).await?;
        if let Relocated::Moved(moves) = &mut outcome {
            moves.splice(..0, moved);
        }
        Ok(outcome)
    }

    async fn clear_up_earlier_move(
        &self,
        key: &UserName,
    ) -> Result<Result<(), AccountError>, AccountAdminError> {
        let directory = Arc::clone(&self.directory);
        let id = account_id(key);
        if !self
            .threads
            .run(Whose::Node, IoClass::Command, move || directory.has_unfinished_move(id))
            .await??
        {
            return Ok(Ok(()));
        }

        let account = self.open_stored(key).await?;
        let needed = prepare_clear_up(&account).await?;
        let directory = Arc::clone(&self.directory);
        let clear_up = move || directory.clear_up_move(&account, Removals::SinceMove(&needed));
        Ok(self.threads.run(Whose::Node, IoClass::Background, clear_up).await?)
    }

    pub(super) async fn finish_rename(
        &self,
        key: &UserName,
        trigger: Trigger,
    ) -> Result<Relocated, AccountAdminError> {
        let _one = self.registry.changing.lock().await;
        let entry = self.directory.catalog.read().entry(key);
        for successor in entry.record.successor_keys() {
            let successor = self.directory.catalog.read().entry(successor).record;
            self.review_interim(&successor).await?;
        }

        match self.plan(key, trigger).await? {
            ControlFlow::Continue(planned) => self.rename_places(&entry.record, planned, trigger).await,
            ControlFlow::Break(outcome) => Ok(outcome),
        }
    }

    async fn plan(
        &self,
        key: &UserName,
        trigger: Trigger,
    ) -> Result<ControlFlow<Relocated, Planned>, AccountAdminError> {
        let nothing = || Ok(ControlFlow::Break(Relocated::Moved(Vec::new())));
        let entry = self.directory.catalog.read().entry(key);
        let is_due = entry.is_rename_pending()
            || (trigger == Trigger::Command
                && (entry.record.named_at_us() > 0 || self.is_named_elsewhere(&entry).await));
        if !is_due || entry.stored().is_none() || entry.is_deletion_pending() {
            return nothing();
        }

        let account = self.registered(&self.user_of(&entry).await?).await?;
        account.check_home_answers().await?;
        let named = self.named_user(&entry).await?;
        let directory = Arc::clone(&self.directory);
        if named.is_none() && trigger == Trigger::Background {
            self.threads
                .run(Whose::Node, IoClass::Site, move || directory.update_copy(&entry, account.home()))
                .await??;
            return nothing();
        }

        let planned = self.threads.run(Whose::Node, IoClass::Site, move || {
            let plan = directory.plan_relocation(&account, entry, named)?;
            if let Some(HeldPlace { path, holder }) = directory.obstacle(&plan)? {
                return Ok(ControlFlow::Break(Relocated::Blocked {
                    to: path,
                    by: directory.holder_name(holder),
                }));
            }

            let copied = directory.moves_to_copy(&account, &plan)?;
            Ok(ControlFlow::Continue(Planned { account, plan: Arc::new(plan), copied }))
        });
        // An account whose home is missing or damaged must still reach its repair.
        Ok(planned.await?.unwrap_or_else(|error| ControlFlow::Break(Relocated::Failed(error))))
    }

    async fn rename_places(
        &self,
        record: &AccountRecord,
        planned: Planned,
        trigger: Trigger,
    ) -> Result<Relocated, AccountAdminError> {
        let Planned { account, plan, .. } = planned;
        let moves = plan.moves.clone();
        let directory = Arc::clone(&self.directory);
        let moving = Arc::clone(&account);
        let work = move || directory.relocate(&moving, &plan, &[]);
        if moves.is_empty() {
            self.threads.run(Whose::Node, IoClass::Site, work).await??;
            return Ok(Relocated::Moved(moves));
        }
        if trigger == Trigger::Background && self.watched(record, |watched| watched.refused == moves) {
            return Ok(Relocated::Moved(Vec::new()));
        }

        self.sessions.kick_bound(&account.user, RENAMED);
        let outcome = self
            .registry
            .retire(&account, self.threads.run(Whose::Node, IoClass::MustFinish, work))
            .await??;
        // A remembered login has the former home.
        self.sessions.forget_logins();

        match outcome {
            Ok(()) => Ok(Relocated::Moved(moves)),
            Err(error) => {
                tracing::error!(
                    user = account.user,
                    %error,
                    "a place of a renamed account cannot move; it stays in use until you run `roost account relocate`"
                );
                self.watched(record, |watched| watched.refused = moves);
                Ok(Relocated::Failed(error))
            }
        }
    }
}

//! Decides whether an account is lost at all sites that can be reached, and then puts it back with its UIDs.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use account::api::reinstate::{PendingBodies, Reinstate};
use account::handle::AccountHandle;
use model::{AccountState, Stamp, VersionVector};
use replication::agreement::Agreement;
use replication::host::Replica as _;

use super::at_owner::AccountRestore;
use super::source::blocking;
use crate::accounts::admission::restore_mark::RestoreMark;
use crate::accounts::error::AccountError;
use crate::admin::AdminError;
use crate::time;

const PEER_ROUND: Duration = Duration::from_secs(5);
/// A peer that has parked the account tries again within a minute.
const PEER_ROUNDS: u32 = 18;

impl AccountRestore<'_> {
    /// Returns `None` if the account only needs what it lacks.
    pub(super) async fn find_loss(
        &mut self,
        mark: Option<RestoreMark>,
    ) -> Result<Option<PendingBodies>, AdminError> {
        if !self.is_complete() {
            return Ok(None);
        }
        if self.has_history().await? {
            return Ok(if let Some(RestoreMark::Begun(pending)) = mark { Some(pending) } else { None });
        }

        let Some(pending) = self.ask_peers().await? else { return Ok(None) };
        let local = self.one.account.state().await?;
        let saved = Arc::clone(&self.source.state);
        if blocking(self.context, move || Ok(has_imported(&local, &saved))).await? {
            self.report.problems.push(
                "the account was filled from another source, so its UIDs, ACLs, app passwords and hold do not return".into(),
            );
            return Ok(None);
        }
        Ok(Some(pending))
    }

    async fn has_history(&self) -> Result<bool, AdminError> {
        Ok(self.version().await?.shares_history(self.source.state.version()))
    }

    /// Whether an interrupted restore has put back a state that lacks part of this backup.
    pub(super) async fn began_with_other_backup(&self) -> Result<bool, AdminError> {
        if !self.has_history().await? {
            return Ok(false);
        }

        let local = self.one.account.state().await?;
        let saved = Arc::clone(&self.source.state);
        blocking(self.context, move || {
            let is_removed = |entry| saved.place_of(entry).is_some() && local.place_of(entry).is_none();
            Ok(!local.version().covers_all(saved.version())
                || saved.entries().any(|(entry, _)| is_removed(entry)))
        })
        .await
    }

    /// Returns `None` if a peer site has sent the account.
    async fn ask_peers(&self) -> Result<Option<PendingBodies>, AdminError> {
        let replicator = &self.context.running.replicator;
        let names = self.one.account.names();
        let if_absent = if replicator.gets_all_from_peers(&names) {
            PendingBodies::Expunge
        } else {
            PendingBodies::Await
        };
        if !replicator.replicates(&names) {
            return Ok(Some(if_absent));
        }

        for _ in 0..PEER_ROUNDS {
            let agreement = self.agree().await;
            match agreement {
                _ if self.has_history().await? => return Ok(None),
                Agreement::Reached => return Ok(Some(if_absent)),
                Agreement::Skipped => return Ok(Some(PendingBodies::Await)),
                Agreement::Unanswered | Agreement::Incomplete => {}
            }
        }
        Err(AdminError::try_again(
            "a peer site is up, but does not send the account: see `roost replication status`",
        ))
    }

    /// Waits for the peers' changes, so that nothing is added that is on its way.
    pub(super) async fn catch_up(&self, mark: Option<RestoreMark>) -> Result<(), AdminError> {
        let mut rounds = 1;
        while self.is_arriving(mark).await? {
            rounds += 1;
            if rounds > PEER_ROUNDS {
                return Err(AdminError::try_again(AccountError::Arriving));
            }
        }

        if mark.is_some() && !self.options.dry_run {
            self.one.account.remove_restore_mark().await.map_err(AdminError::try_again)?;
        }
        Ok(())
    }

    async fn is_arriving(&self, mark: Option<RestoreMark>) -> Result<bool, AdminError> {
        let agreement = self.agree().await;
        let is_behind =
            !self.options.deleted && !self.version().await?.covers_all(self.source.state.version());
        Ok(match agreement {
            Agreement::Reached | Agreement::Skipped => false,
            Agreement::Unanswered => is_behind,
            Agreement::Incomplete => is_behind || mark.is_some(),
        })
    }

    async fn agree(&self) -> Agreement {
        let replica = self.one.account.replica();
        self.context
            .running
            .replicator
            .agree(&replica, &VersionVector::default(), time::now() + PEER_ROUND)
            .await
    }

    pub(super) async fn put_back(&mut self, pending: PendingBodies) -> Result<(), AdminError> {
        let thread_rule = self.source.thread_rule(self.context).await?;
        let account = &self.one.account;
        account.set_restore_mark(RestoreMark::Begun(pending)).await.map_err(AdminError::try_again)?;
        self.one.services.sessions.kick(&account.user, "the account is being restored");

        let saved = Arc::clone(&self.source.state);
        let newest = Arc::clone(&self.source.newest);
        account.request(Reinstate::State { saved: Arc::clone(&saved), newest, thread_rule }.into()).await?;
        account.request(Reinstate::Guids(Arc::clone(&self.source.guids)).into()).await?;
        self.refill().await?;
        account.request(Reinstate::Finish { saved, pending }.into()).await?;
        account.on_copy_received();

        let local = account.state().await?;
        for (name, saved) in self.source.snapshot.mailboxes.views() {
            let uid_validity = local.mailbox(saved.id).and_then(|known| known.uid_validity());
            if uid_validity.is_some_and(|now| now != saved.uid_validity) {
                self.report.problems.push(format!(
                    "{name} was created again before the restore: it has its mail, but a new UIDVALIDITY"
                ));
            }
        }
        Ok(())
    }
}

/// Whether the account has mail of the backup under other ids, which a merge would double. Messages that were
/// recovered from surviving files give way to the backup's.
fn has_imported(local: &AccountState, saved: &AccountState) -> bool {
    let is_new = |entry| {
        !saved.has_entry(entry) && local.place_of(entry).is_some_and(|place| place.stamp != Stamp::ZERO)
    };
    let identity = |known: &model::state::Entry| (known.header().content, known.header().internal_date);

    let new: HashSet<_> =
        local.entries().filter(|(entry, _)| is_new(*entry)).map(|(_, known)| identity(&known)).collect();
    !new.is_empty() && saved.entries().any(|(_, known)| new.contains(&identity(&known)))
}

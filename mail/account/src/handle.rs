//! An open account, as replication, dsync and the operator's commands use it.
//!
//! The node decides which thread runs an account's owner. This trait keeps its callers independent of that.
//! Its provided methods pair each request with the type of its reply, so that no caller checks the kind of a reply.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use model::state::PartialState;
use model::{
    AccountId, AccountState, EntryId, MailboxId, MailboxName, ModSeq, SiteId, SpecialUse, Uid, VersionVector,
};
use store::format::dbox::Freed;
use store::spool::Spooled;

use crate::api::admin::{
    Conversion, ConversionProgress, ExplainTarget, Explanation, ExpungedMail, HiddenMail, MissingBodyCounts,
    Restore, Restored, RetainedMailbox,
};
use crate::api::capture::{Capture, DirectoryTimes};
use crate::api::import::{Import, ImportChanges, ImportNote, ImportOutcome, ImportedMessage, SourceUids};
use crate::api::replication::{
    BlockedRemoval, BodyRef, PeerBacklog, ReceivedRecord, SentPositions, SyncReply, SyncRequest, SyncStatus,
};
use crate::api::undo::{UndoCounts, UndoMailbox, UndoPlan, UndoScope};
use crate::api::{
    AccountResponse, Append, AppendedUids, Change, Expunge, HomesMoved, MailboxRef, Maintenance, Numbering,
    Refused, Reply, Request, Scan,
};
use crate::reader::Reader;
use crate::snapshot::{Snapshot, VisibleVersion};

#[async_trait]
pub trait AccountHandle: Send + Sync {
    fn id(&self) -> AccountId;

    fn user(&self) -> &str;

    /// The latest snapshot, or `None` if the account is closed.
    fn snapshot(&self) -> Option<Arc<Snapshot>>;

    /// A reader of message bodies, or `None` if the account is closed.
    fn reader(&self) -> Option<Reader>;

    /// Sends a request to the owner. A successful reply means that the change is durable.
    async fn request(&self, request: Request) -> Result<AccountResponse, Refused>;

    /// Makes a change, and returns a snapshot that includes it.
    async fn change(&self, change: Change) -> Result<Arc<Snapshot>, Refused> {
        Ok(self.request(change.into()).await?.snapshot)
    }

    /// Sends [`Change::Append`].
    async fn append(&self, append: Append) -> Result<AppendedUids, Refused> {
        let response = self.request(Change::Append(append).into()).await?;
        let Reply::Appended { uid_validity, uids, .. } = response.reply else { return Err(wrong_reply()) };
        Ok(AppendedUids { uid_validity, uids })
    }

    /// Sends [`Change::Move`], and returns the number of messages moved.
    async fn move_messages(
        &self,
        from: MailboxRef,
        uids: Vec<Uid>,
        to: MailboxName,
    ) -> Result<usize, Refused> {
        self.transfer(Change::Move { from, uids, to }).await
    }

    /// Sends [`Change::Copy`] or [`Change::Move`], and returns the number of messages.
    async fn transfer(&self, change: Change) -> Result<usize, Refused> {
        let response = self.request(change.into()).await?;
        let Reply::Copied { uids, awaited, .. } = response.reply else { return Err(wrong_reply()) };
        Ok(uids.len() + awaited.len())
    }

    /// Sends [`Change::Expunge`], and returns the UIDs removed.
    async fn expunge(&self, mailbox: MailboxRef, which: Expunge) -> Result<Vec<Uid>, Refused> {
        let response = self.request(Change::Expunge { mailbox, which }.into()).await?;
        let Reply::Expunged { uids } = response.reply else { return Err(wrong_reply()) };
        Ok(uids)
    }

    /// Scans all mailboxes for the changes of other programs.
    async fn rescan(&self) -> Result<Arc<Snapshot>, Refused> {
        Ok(self.request(Scan::Messages { mailbox: None }.into()).await?.snapshot)
    }

    /// Sends [`Request::Explain`].
    async fn explain(&self, target: ExplainTarget) -> Result<AccountResponse<Vec<Explanation>>, Refused> {
        let response = self.request(Request::Explain(target)).await?;
        let Reply::Explained(found) = response.reply else { return Err(wrong_reply()) };
        Ok(AccountResponse { reply: found, snapshot: response.snapshot })
    }

    /// Sends [`Numbering::MoveHomes`].
    async fn move_homes(&self, to: SiteId) -> Result<HomesMoved, Refused> {
        let response = self.request(Numbering::MoveHomes { to }.into()).await?;
        let Reply::HomesMoved(homes) = response.reply else { return Err(wrong_reply()) };
        Ok(homes)
    }

    /// Sends [`Maintenance::RebuildIndex`].
    async fn rebuild_index(&self) -> Result<Arc<Snapshot>, Refused> {
        Ok(self.request(Maintenance::RebuildIndex.into()).await?.snapshot)
    }

    /// Sends [`Maintenance::Purge`].
    async fn purge(&self) -> Result<Freed, Refused> {
        let response = self.request(Maintenance::Purge.into()).await?;
        let Reply::Purged(freed) = response.reply else { return Err(wrong_reply()) };
        Ok(freed)
    }

    /// Sends [`Maintenance::Convert`].
    async fn convert(&self, conversion: Conversion) -> Result<ConversionProgress, Refused> {
        let response = self.request(Maintenance::Convert(conversion).into()).await?;
        let Reply::Converted(progress) = response.reply else { return Err(wrong_reply()) };
        Ok(progress)
    }

    /// Sends [`Restore::CountMissingBodies`].
    async fn count_missing_bodies(&self) -> Result<MissingBodyCounts, Refused> {
        missing_bodies(self.request(Maintenance::Restore(Restore::CountMissingBodies).into()).await?)
    }

    /// Sends [`Restore::ExpungeMissingBodies`].
    async fn expunge_missing_bodies(&self) -> Result<MissingBodyCounts, Refused> {
        missing_bodies(self.request(Maintenance::Restore(Restore::ExpungeMissingBodies).into()).await?)
    }

    /// Sends [`Restore::ReviewLegacyDamage`].
    async fn review_legacy_damage(&self, accept: bool) -> Result<MissingBodyCounts, Refused> {
        missing_bodies(
            self.request(Maintenance::Restore(Restore::ReviewLegacyDamage { accept }).into()).await?,
        )
    }

    /// Sends [`Restore::RepairBodies`].
    async fn repair_bodies(&self, messages: Vec<(MailboxName, Uid)>) -> Result<MissingBodyCounts, Refused> {
        missing_bodies(self.request(Maintenance::Restore(Restore::RepairBodies(messages)).into()).await?)
    }

    /// Sends [`Restore::RepairKept`].
    async fn repair_kept(&self, messages: Vec<EntryId>) -> Result<MissingBodyCounts, Refused> {
        missing_bodies(self.request(Maintenance::Restore(Restore::RepairKept(messages)).into()).await?)
    }

    /// Sends [`Restore::ListDeletedMailboxes`].
    async fn list_deleted_mailboxes(&self) -> Result<Vec<RetainedMailbox>, Refused> {
        let response = self.request(Maintenance::Restore(Restore::ListDeletedMailboxes).into()).await?;
        let Reply::Restored(Restored::DeletedMailboxes(mailboxes)) = response.reply else {
            return Err(wrong_reply());
        };
        Ok(mailboxes)
    }

    /// Sends [`Restore::ListExpunged`].
    async fn list_expunged(&self) -> Result<ExpungedMail, Refused> {
        let response = self.request(Maintenance::Restore(Restore::ListExpunged).into()).await?;
        let Reply::Restored(Restored::Expunged(mail)) = response.reply else { return Err(wrong_reply()) };
        Ok(mail)
    }

    /// Sends [`Restore::ListHidden`]. The snapshot shows the rest of the account's mail.
    async fn list_hidden(&self) -> Result<AccountResponse<HiddenMail>, Refused> {
        let response = self.request(Maintenance::Restore(Restore::ListHidden).into()).await?;
        let Reply::Restored(Restored::Hidden(mail)) = response.reply else { return Err(wrong_reply()) };
        Ok(AccountResponse { reply: *mail, snapshot: response.snapshot })
    }

    /// Sends [`Restore::Undelete`], and returns the number of messages restored.
    async fn undelete(&self, mailbox: MailboxId, name: MailboxName) -> Result<u64, Refused> {
        let response = self.request(Maintenance::Restore(Restore::Undelete { mailbox, name }).into()).await?;
        let Reply::Restored(Restored::Undeleted(count)) = response.reply else { return Err(wrong_reply()) };
        Ok(count)
    }

    /// Sends [`Restore::PlanUndo`].
    async fn plan_undo(&self, since_ms: u64, scope: UndoScope) -> Result<UndoPlan, Refused> {
        let response =
            self.request(Maintenance::Restore(Restore::PlanUndo { since_ms, scope }).into()).await?;
        let Reply::Restored(Restored::UndoPlan(plan)) = response.reply else { return Err(wrong_reply()) };
        Ok(plan)
    }

    /// Sends [`Restore::Undo`].
    async fn undo(&self, step: UndoMailbox) -> Result<UndoCounts, Refused> {
        let response = self.request(Maintenance::Restore(Restore::Undo(step)).into()).await?;
        let Reply::Restored(Restored::Undone(counts)) = response.reply else { return Err(wrong_reply()) };
        Ok(counts)
    }

    /// Sends [`Restore::Unexpunge`], and returns the number of messages restored.
    async fn unexpunge(&self, messages: Vec<EntryId>, into: MailboxName) -> Result<u64, Refused> {
        let response =
            self.request(Maintenance::Restore(Restore::Unexpunge { messages, into }).into()).await?;
        let Reply::Restored(Restored::Undeleted(count)) = response.reply else { return Err(wrong_reply()) };
        Ok(count)
    }

    /// Sends [`Restore::DeletionObstacle`].
    async fn deletion_obstacle(&self) -> Result<Option<&'static str>, Refused> {
        let response = self.request(Maintenance::Restore(Restore::DeletionObstacle).into()).await?;
        let Reply::Restored(Restored::DeletionObstacle(why)) = response.reply else {
            return Err(wrong_reply());
        };
        Ok(why)
    }

    /// Sends [`SyncRequest::Status`].
    async fn sync_status(&self) -> Result<SyncStatus, Refused> {
        Ok(sync_status(self.request(Request::Sync(SyncRequest::Status)).await?)?.reply)
    }

    /// Sends [`SyncRequest::FirstUse`].
    async fn first_use(&self, has_heard_peers: bool) -> Result<SyncStatus, Refused> {
        Ok(sync_status(self.request(Request::Sync(SyncRequest::FirstUse { has_heard_peers })).await?)?.reply)
    }

    /// Sends [`SyncRequest::ApplyReceived`].
    async fn apply_received(
        &self,
        from: SiteId,
        received: Vec<ReceivedRecord>,
        shown: Option<VisibleVersion>,
    ) -> Result<AccountResponse<SyncStatus>, Refused> {
        sync_status(self.request(Request::Sync(SyncRequest::ApplyReceived { from, received, shown })).await?)
    }

    /// Sends [`SyncRequest::Merge`].
    async fn merge(&self, theirs: Box<PartialState>) -> Result<AccountResponse<SyncStatus>, Refused> {
        sync_status(self.request(Request::Sync(SyncRequest::Merge(theirs))).await?)
    }

    /// Sends [`SyncRequest::ReceiveBodies`].
    async fn receive_bodies(
        &self,
        from: SiteId,
        bodies: Vec<(EntryId, Arc<Spooled>)>,
    ) -> Result<AccountResponse<SyncStatus>, Refused> {
        sync_status(self.request(Request::Sync(SyncRequest::ReceiveBodies { from, bodies })).await?)
    }

    /// Sends [`SyncRequest::Backlog`].
    async fn backlog(
        &self,
        site: SiteId,
        seen: VersionVector,
        reported: Option<ModSeq>,
        had: Option<VersionVector>,
        in_flight: SentPositions,
    ) -> Result<PeerBacklog, Refused> {
        let response = self
            .request(Request::Sync(SyncRequest::Backlog { site, seen, reported, had, in_flight }))
            .await?;
        let Reply::Synced(SyncReply::Backlog(backlog)) = response.reply else { return Err(wrong_reply()) };
        Ok(backlog)
    }

    /// Sends [`SyncRequest::State`].
    async fn state(&self) -> Result<Box<AccountState>, Refused> {
        let response = self.request(Request::Sync(SyncRequest::State)).await?;
        let Reply::Synced(SyncReply::State(state)) = response.reply else { return Err(wrong_reply()) };
        Ok(state)
    }

    /// Sends [`SyncRequest::Capture`].
    async fn capture(&self, times: DirectoryTimes) -> Result<AccountResponse<Box<Capture>>, Refused> {
        let response = self.request(Request::Sync(SyncRequest::Capture(times))).await?;
        let Reply::Synced(SyncReply::Captured(capture)) = response.reply else { return Err(wrong_reply()) };
        Ok(AccountResponse { reply: capture, snapshot: response.snapshot })
    }

    /// Sends [`SyncRequest::NeededBases`].
    async fn needed_bases(&self) -> Result<Vec<Arc<str>>, Refused> {
        let response = self.request(Request::Sync(SyncRequest::NeededBases)).await?;
        let Reply::Synced(SyncReply::NeededBases(bases)) = response.reply else { return Err(wrong_reply()) };
        Ok(bases)
    }

    /// Sends [`SyncRequest::Locate`].
    async fn locate(&self, entries: Vec<EntryId>) -> Result<Vec<BodyRef>, Refused> {
        let response = self.request(Request::Sync(SyncRequest::Locate(entries))).await?;
        let Reply::Synced(SyncReply::Located(bodies)) = response.reply else { return Err(wrong_reply()) };
        Ok(bodies)
    }

    /// Sends [`SyncRequest::Decline`].
    async fn decline(&self, unsent: Vec<EntryId>) -> Result<Vec<EntryId>, Refused> {
        let response = self.request(Request::Sync(SyncRequest::Decline(unsent))).await?;
        let Reply::Synced(SyncReply::Declined(entries)) = response.reply else { return Err(wrong_reply()) };
        Ok(entries)
    }

    /// Sends [`SyncRequest::BlockedRemovals`].
    async fn blocked_removals(&self, site: SiteId, approve: bool) -> Result<Vec<BlockedRemoval>, Refused> {
        let response = self.request(Request::Sync(SyncRequest::BlockedRemovals { site, approve })).await?;
        let Reply::Synced(SyncReply::BlockedRemovals(blocked)) = response.reply else {
            return Err(wrong_reply());
        };
        Ok(blocked)
    }

    /// Sends [`Import::Recall`].
    async fn recall_notes(
        &self,
        prefix: String,
    ) -> Result<AccountResponse<BTreeMap<String, Vec<u8>>>, Refused> {
        let response = self.request(Request::Import(Import::Recall { prefix })).await?;
        let Reply::Imported(ImportOutcome::Recalled(notes)) = response.reply else {
            return Err(wrong_reply());
        };
        Ok(AccountResponse { reply: notes, snapshot: response.snapshot })
    }

    /// Sends [`Import::Mailbox`]. `None` stands for [`ImportOutcome::Unheard`].
    async fn import_mailbox(
        &self,
        name: MailboxName,
        special_use: Option<SpecialUse>,
        numbers: Option<SourceUids>,
    ) -> Result<Option<MailboxId>, Refused> {
        let response = self.request(Request::Import(Import::Mailbox { name, special_use, numbers })).await?;
        if response.reply == Reply::Imported(ImportOutcome::Unheard) {
            return Ok(None);
        }
        let Reply::Imported(ImportOutcome::Mailbox { mailbox, .. }) = response.reply else {
            return Err(wrong_reply());
        };
        Ok(Some(mailbox))
    }

    /// Sends [`Import::Messages`], and returns how many messages could not keep their UID.
    async fn import_messages(
        &self,
        mailbox: MailboxId,
        messages: Vec<ImportedMessage>,
        notes: Vec<ImportNote>,
    ) -> Result<u32, Refused> {
        let response = self.request(Request::Import(Import::Messages { mailbox, messages, notes })).await?;
        let Reply::Imported(ImportOutcome::Imported { renumbered, .. }) = response.reply else {
            return Err(wrong_reply());
        };
        Ok(renumbered)
    }

    /// Sends [`Import::Changes`], and returns the outdated messages. If there are any, nothing was done.
    async fn import_changes(&self, changes: ImportChanges) -> Result<Vec<EntryId>, Refused> {
        let response = self.request(Request::Import(Import::Changes(changes))).await?;
        if response.reply == Reply::Imported(ImportOutcome::Changed) {
            return Ok(Vec::new());
        }
        let Reply::Imported(ImportOutcome::Outdated(outdated)) = response.reply else {
            return Err(wrong_reply());
        };
        Ok(outdated)
    }
}

fn missing_bodies(response: AccountResponse) -> Result<MissingBodyCounts, Refused> {
    let Reply::Restored(Restored::MissingBodies(counts)) = response.reply else { return Err(wrong_reply()) };
    Ok(counts)
}

fn sync_status(response: AccountResponse) -> Result<AccountResponse<SyncStatus>, Refused> {
    let Reply::Synced(SyncReply::Status(status)) = response.reply else { return Err(wrong_reply()) };
    Ok(AccountResponse { reply: status, snapshot: response.snapshot })
}

/// Reports a bug in the owner. The request may have been carried out.
#[track_caller]
fn wrong_reply() -> Refused {
    let at = std::panic::Location::caller();
    tracing::error!(%at, "an account's reply does not fit the request; the outcome is reported as unknown");
    Refused::Unknown
}

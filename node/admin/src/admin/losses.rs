//! Lets an account continue after its volume has lost data or was restored from a backup.

use std::collections::BTreeMap;
use std::sync::Arc;

use account::handle::AccountHandle;
use account::owner::recovery::accept_loss::LossReport;
use async_trait::async_trait;
use auth::UserRecord;
use model::MailboxName;
use replication::agreement::PeerCopy;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::users::TargetUser;
use super::{AccountOperation, AdminContext, AdminError, ErrorKind};
use crate::accounts::Account;
use crate::accounts::accept_loss::{LossAction, LossStatus};
use crate::services::Purpose;

#[derive(Serialize)]
pub struct MarkRestored;

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct RestoredReply {
    /// True once no UID from after the backup can be used again
    put_back: bool,
}

#[async_trait]
impl AccountOperation for MarkRestored {
    type Reply = RestoredReply;
    const COMMAND: &str = "account restored";

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let account = unopened(context, &user.record).await?;
        let is_refilled = match losses(&account, LossAction::Report).await? {
            Some(loss) => try_refill(context, &account, &loss).await?,
            None => false,
        };
        if !is_refilled {
            losses(&account, LossAction::Restored).await?;
        }

        // The scan adds the message files that have no record.
        context.open(&user.record).await?.account.rescan().await?;
        Ok(RestoredReply { put_back: true })
    }
}

#[derive(Serialize)]
pub struct ReportLoss;

#[derive(Serialize)]
pub struct AcceptLoss;

#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct LossReply {
    pub user: String,
    /// Null if the journal is intact
    pub missing: Option<MissingChanges>,
    pub accepted: bool,
    /// The messages with which the account continues
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages: Option<u64>,
    #[serde(skip)]
    pub mailboxes: usize,
    /// The listed messages whose files are missing, by mailbox
    #[serde(skip_serializing_if = "Option::is_none")]
    pub without_files: Option<BTreeMap<String, u64>>,
    /// The messages that were damaged before the store was adopted, by mailbox
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spoilt: Option<BTreeMap<String, u64>>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct MissingChanges {
    /// The last acknowledged change, if it is known
    pub witness: Option<CommitPoint>,
    /// What the volume has instead
    pub found: String,
    /// The last record that remains
    pub proven_lsn: u64,
    pub mailboxes: u64,
    pub messages: u64,
    /// The remaining messages that have no file
    pub without_bytes: u64,
    /// The message files that have no record, and would get new UIDs
    pub unnamed_files: u64,
    /// What the reachable peer sites have; null if none has the account
    pub peer_copy: Option<CopyAtPeer>,
    /// The time until a stale view of the volume is ruled out
    pub retry_seconds: Option<u64>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct CommitPoint {
    pub epoch: String,
    segment: u16,
    pub file: String,
    pub length: u32,
    pub lsn: u64,
    pub hash: String,
}

#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CopyAtPeer {
    Behind,
    Unproven,
    Complete,
}

#[async_trait]
impl AccountOperation for ReportLoss {
    type Reply = LossReply;
    const COMMAND: &str = "account accept-loss --dry-run";

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let account = unopened(context, &user.record).await?;
        match losses(&account, LossAction::Report).await? {
            Some(loss) => describe(context, &account, &loss).await,
            None => review_bodies(context, &user.record, LossAction::Report).await,
        }
    }
}

#[async_trait]
impl AccountOperation for AcceptLoss {
    type Reply = LossReply;
    const COMMAND: &str = "account accept-loss --yes";

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let account = unopened(context, &user.record).await?;
        let Some(loss) = losses(&account, LossAction::Report).await? else {
            return review_bodies(context, &user.record, LossAction::Accept).await;
        };

        let reply = describe(context, &account, &loss).await?;
        if !try_refill(context, &account, &loss).await? {
            losses(&account, LossAction::Accept).await?;
        }

        // The scan adds the message files that have no record.
        let snapshot = context.open(&user.record).await?.account.rescan().await?;
        Ok(LossReply {
            accepted: true,
            messages: Some(snapshot.messages),
            mailboxes: snapshot.mailboxes.len(),
            ..reply
        })
    }
}

async fn unopened(context: &AdminContext, record: &UserRecord) -> Result<Arc<Account>, AdminError> {
    let services = &context.running.services;
    services.homes.home(record).map_err(|error| AdminError::new(ErrorKind::Config, error.to_string()))?;

    // The account would continue empty at its old place, and shut out the user who has its mail.
    let entry = services.directory.catalog.read().entry(&record.account);
    if let Some(heir) = services.lifecycle.heir_of(record.user.as_str(), &entry).await {
        let why =
            format!("{} has no user, and {heir} now uses its account: run this for {heir}", record.user);
        return Err(AdminError::new(ErrorKind::Data, why));
    }

    services
        .open(record, Purpose::Unopened)
        .await
        .map_err(|why| AdminError::try_again(why).for_user(record.user.as_str()))
}

async fn losses(account: &Account, action: LossAction) -> Result<Option<LossStatus>, AdminError> {
    account.losses(action).await.map_err(|why| AdminError::try_again(why).for_user(&account.user))
}

/// Returns true if a peer sends everything, so that nothing is lost and no UID has to change.
async fn try_refill(
    context: &AdminContext,
    account: &Arc<Account>,
    loss: &LossStatus,
) -> Result<bool, AdminError> {
    if let Some(seconds) = retry_seconds(loss) {
        return Err(AdminError::try_again(format!(
            "{}: this may be an old view of the volume, so nothing was changed: repeat the command in {seconds} s",
            account.user
        )));
    }
    Ok(context.running.services.lifecycle.refill_older_home(account).await)
}

fn retry_seconds(loss: &LossStatus) -> Option<u64> {
    loss.retry_time_left.map(|left| left.as_secs() + 1)
}

async fn describe(
    context: &AdminContext,
    account: &Arc<Account>,
    loss: &LossStatus,
) -> Result<LossReply, AdminError> {
    let peer_copy =
        match context.running.services.lifecycle.peer_copy(account).await.map_err(AdminError::try_again)? {
            PeerCopy::Absent => None,
            PeerCopy::Behind => Some(CopyAtPeer::Behind),
            PeerCopy::Unproven => Some(CopyAtPeer::Unproven),
            PeerCopy::Complete => Some(CopyAtPeer::Complete),
        };

    let LossReport { witness, found, proven_lsn, mailboxes, messages, without_bytes, unnamed } =
        loss.missing.clone();
    let witness = witness.map(|witness| CommitPoint {
        epoch: witness.epoch.to_string(),
        segment: witness.segment,
        file: witness.segment_name(),
        length: witness.length,
        lsn: witness.lsn,
        hash: format!("{:016x}", witness.hash),
    });

    let missing = MissingChanges {
        witness,
        found,
        proven_lsn,
        mailboxes,
        messages,
        without_bytes,
        unnamed_files: unnamed,
        peer_copy,
        retry_seconds: retry_seconds(loss),
    };
    Ok(LossReply { user: account.user.clone(), missing: Some(missing), ..LossReply::default() })
}

/// Handles missing message files in an account whose journal is intact.
async fn review_bodies(
    context: &AdminContext,
    record: &UserRecord,
    action: LossAction,
) -> Result<LossReply, AdminError> {
    let account = context.open(record).await?.account;
    account.rescan().await?;

    let accepted = action == LossAction::Accept;
    let damaged = account.review_legacy_damage(accepted).await?;
    let lost = if accepted {
        account.expunge_missing_bodies().await?
    } else {
        account.count_missing_bodies().await?
    };

    let reply = LossReply { user: record.user.to_string(), ..LossReply::default() };
    if lost.is_empty() && damaged.is_empty() {
        return Ok(reply);
    }
    Ok(LossReply { accepted, without_files: Some(by_name(lost)), spoilt: Some(by_name(damaged)), ..reply })
}

fn by_name(counts: BTreeMap<MailboxName, u64>) -> BTreeMap<String, u64> {
    counts.into_iter().map(|(name, count)| (name.as_str().to_owned(), count)).collect()
}

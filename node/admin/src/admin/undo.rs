//! Brings back the messages and mailboxes that were removed since a time, as far as they are still retained.

use account::api::undo::{UndoMailbox, UndoScope};
use account::handle::AccountHandle;
use async_trait::async_trait;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::holds::wait_for_peers;
use super::moment::Moment;
use super::search::CHANGE_BATCH;
use super::users::{OpenAccount, TargetUser};
use super::{AccountOperation, AdminContext, AdminError};
use crate::time;

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct UndoRemovals {
    pub since: Moment,
    /// Only report what would come back
    #[serde(default)]
    pub dry_run: bool,
    /// Bring back what the operator has expunged too
    #[serde(default)]
    pub include_operator: bool,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct RemovalsUndone {
    pub dry_run: bool,
    /// The number of messages that came back
    pub messages: u64,
    pub mailboxes: Vec<MailboxUndone>,
    /// The number of removed messages that were only moved, or had been restored in another way
    pub present: u64,
    /// The number of messages that stay away because the operator has expunged them
    #[serde(default)]
    pub by_operator: u64,
    /// The number of removed messages whose bodies are missing at this site
    pub lost: u64,
    /// The time of the last removal whose mail is no longer kept at this site, if it is in the period
    pub not_kept_until: Option<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct MailboxUndone {
    pub mailbox: String,
    pub recreated: bool,
    pub messages: u64,
}

impl UndoRemovals {
    pub fn check(&self) -> Result<(), AdminError> {
        if self.since.start_ms() > time::wall().unix_ms() {
            return Err(AdminError::usage(format!("--since {} is in the future", self.since)));
        }
        Ok(())
    }
}

#[async_trait]
impl AccountOperation for UndoRemovals {
    type Reply = RemovalsUndone;
    const COMMAND: &str = "undo";

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        self.check()?;
        let one = context.open(&user.record).await?;
        // The removal, or an earlier undo, may still be on its way from another site.
        wait_for_peers(context, &one).await?;

        let scope = if self.include_operator { UndoScope::OperatorToo } else { UndoScope::Users };
        let plan = one.account.plan_undo(self.since.start_ms(), scope).await?;
        let seconds = |unix_ms: u64| i64::try_from(unix_ms.div_ceil(1000)).unwrap_or(i64::MAX);
        let mut reply = RemovalsUndone {
            dry_run: self.dry_run,
            present: plan.present,
            by_operator: plan.by_operator,
            lost: plan.lost,
            not_kept_until: plan.released_until_ms.map(seconds).map(time::format::rfc3339),
            ..RemovalsUndone::default()
        };

        let before = one.snapshot()?;
        let total = plan.mailboxes.iter().map(|wanted| wanted.messages.len() as u64).sum();
        for wanted in plan.mailboxes {
            let earlier = reply.messages;
            if self.dry_run {
                reply.messages += wanted.messages.len() as u64;
            } else {
                restore(context, &one, &wanted, total, &mut reply).await?;
            }

            let messages = reply.messages - earlier;
            let recreated = before.by_name(&wanted.name).is_none_or(|entry| entry.view.is_none());
            if recreated || messages > 0 {
                reply.mailboxes.push(MailboxUndone { mailbox: wanted.name.to_string(), recreated, messages });
            }
        }

        if !self.dry_run && !reply.mailboxes.is_empty() {
            wait_for_peers(context, &one).await?;
        }
        Ok(reply)
    }
}

async fn restore(
    context: &AdminContext,
    one: &OpenAccount,
    wanted: &UndoMailbox,
    total: u64,
    reply: &mut RemovalsUndone,
) -> Result<(), AdminError> {
    let step = |messages| UndoMailbox { mailbox: wanted.mailbox, name: wanted.name.clone(), messages };
    if wanted.messages.is_empty() {
        one.account.undo(step(Vec::new())).await?;
    }

    for messages in wanted.messages.chunks(CHANGE_BATCH) {
        let counts = one.account.undo(step(messages.to_vec())).await?;
        reply.messages += counts.restored;
        reply.lost += counts.lost;
        context.progress(reply.messages, total, "messages", one.name()).await?;
    }
    Ok(())
}

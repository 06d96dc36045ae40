//! Postfix's policy protocol (`listen.quota_policy`). It lets the MTA refuse mail for a full account during
//! SMTP, so that no bounce goes to a forged sender.
//!
//! A request is lines of `name=value` and an empty line. Any failure here defers the message.

use std::sync::Arc;

use account::snapshot::quota::{Quota, QuotaAmount};
use auth::UserRecord;
use model::MailboxName;
use model::user::account_id;
use session::RecipientRefused;
use tokio::io::{AsyncWriteExt as _, BufReader};

use crate::admin::AdminContext;
use crate::admin::quota::{GetQuota, RecalcQuota};
use crate::context::NodeContext;
use crate::frontend::sasl_service::next_line;
use crate::frontend::stream::Stream;
use crate::services::Purpose;

pub(super) async fn serve_connection(stream: Stream, node: Arc<NodeContext>) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut line = Vec::new();
    let mut recipient = String::new();
    let mut size = 0;
    let mut is_rcpt = true;

    while next_line(&mut stream, &mut line).await? {
        let text = String::from_utf8_lossy(&line);
        match text.trim_end().split_once('=') {
            Some(("recipient", value)) => recipient = value.to_owned(),
            Some(("size", value)) => size = value.parse().unwrap_or(0),
            Some(("protocol_state", value)) => is_rcpt = value.eq_ignore_ascii_case("RCPT"),
            None if text.trim_end().is_empty() => {
                let config = node.roster.applied();
                let action = if is_rcpt && !recipient.is_empty() {
                    decide(&node, &config.quota, &recipient, size).await
                } else {
                    Ok("DUNNO")
                };
                let action = action.unwrap_or_else(|why| {
                    tracing::warn!(
                        recipient,
                        why,
                        "cannot check a quota for the MTA; the message is deferred"
                    );
                    "DEFER_IF_PERMIT The mailbox cannot be checked now, try again"
                });
                stream.write_all(format!("action={action}\n\n").as_bytes()).await?;

                recipient = String::new();
                size = 0;
                is_rcpt = true;
            }
            Some(_) | None => {}
        }
        line.clear();
    }
    Ok(())
}

async fn decide<'a>(
    node: &Arc<NodeContext>,
    actions: &'a config::Quota,
    recipient: &str,
    size: u64,
) -> Result<&'a str, String> {
    let record = match node.services.find_recipient(recipient, "quota-status").await {
        Ok(record) => record,
        Err(RecipientRefused::UnknownUser | RecipientRefused::BadAddress) => {
            return Ok(&actions.policy_nouser);
        }
        Err(RecipientRefused::Unavailable(why)) => return Err(why),
    };

    if !actions.limits_deliveries {
        return Ok(&actions.policy_success);
    }

    // The size is 0 if the client has not announced it.
    let more = QuotaAmount { bytes: size.max(1), messages: 1 };
    let fits = |quota: &Quota, used| quota.check(Some(&MailboxName::inbox()), used, more, true).is_ok();

    let (quota, used) = usage(node, &record).await?;
    if fits(&quota, used) || fits(&quota, recount(node, &record).await?) {
        return Ok(&actions.policy_success);
    }
    let never_fits = quota.bytes.is_some_and(|limit| size > limit);
    match &actions.policy_toolarge {
        Some(action) if never_fits => Ok(action),
        Some(_) | None => Ok(&actions.policy_overquota),
    }
}

/// The usage after a scan, because another program may have removed files.
async fn recount(node: &Arc<NodeContext>, record: &UserRecord) -> Result<QuotaAmount, String> {
    let context = AdminContext::in_process(Arc::clone(node));
    let usage =
        context.at_owner(&record.clone().into(), &RecalcQuota).await.map_err(|error| error.message)?;
    Ok(usage.used())
}

async fn usage(node: &Arc<NodeContext>, record: &UserRecord) -> Result<(Arc<Quota>, QuotaAmount), String> {
    if !node.services.router.is_moving_or_remote(account_id(&record.account)) {
        let account = node.services.open(record, Purpose::Client).await.map_err(|error| error.to_string())?;
        let snapshot = account.snapshot().ok_or("the account was closed")?;
        return Ok((snapshot.quota.current(), snapshot.quota.current().used(&snapshot)));
    }

    let context = AdminContext::in_process(Arc::clone(node));
    let usage = context.at_owner(&record.clone().into(), &GetQuota).await.map_err(|error| error.message)?;
    let bytes = usage.storage.limit;
    let grace_bytes = node.services.quotas.read().grace(bytes);
    let quota = Quota { bytes, messages: usage.messages.limit, grace_bytes, ..Quota::default() };
    Ok((Arc::new(quota), usage.used()))
}

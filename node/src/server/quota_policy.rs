//! Postfix's policy protocol (`listen.quota_policy`). It lets the MTA refuse mail for a full account during
//! SMTP, so that no bounce goes to a forged sender.
//!
//! A request is lines of `name=value` and an empty line. Any failure here defers the message.

use std::net::IpAddr;
use std::sync::Arc;

use account::snapshot::quota::{Quota, QuotaAmount, QuotaRoot};
use auth::UserRecord;
use model::MailboxName;
use model::user::account_id;
use session::RecipientRefused;
use tokio::io::{AsyncWriteExt as _, BufReader};

use crate::admin::quota::{GetQuota, QuotaUsage, RecalcQuota};
use crate::admin::{AccountOperation, AdminContext};
use crate::context::NodeContext;
use crate::frontend::sasl_service::next_line;
use crate::frontend::stream::Stream;
use crate::services::Purpose;
use crate::telemetry::activity::{Activity, ActivityKind};

/// What the MTA has said of one message.
#[derive(Default)]
struct PolicyRequest {
    recipient: String,
    sender: Option<String>,
    client: Option<String>,
    /// 0 if the client has not announced it.
    size: u64,
    /// True if the request comes at another step than RCPT.
    is_other_step: bool,
}

pub(super) async fn serve_connection(stream: Stream, node: Arc<NodeContext>) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut line = Vec::new();
    let mut request = PolicyRequest::default();

    while next_line(&mut stream, &mut line).await? {
        let text = String::from_utf8_lossy(&line);
        match text.trim_end().split_once('=') {
            Some(("recipient", value)) => request.recipient = value.to_owned(),
            Some(("sender", value)) => request.sender = Some(value.to_owned()),
            Some(("client_address", value)) => {
                request.client = value.parse::<IpAddr>().ok().map(|ip| ip.to_string())
            }
            Some(("size", value)) => request.size = value.parse().unwrap_or(0),
            Some(("protocol_state", value)) => request.is_other_step = !value.eq_ignore_ascii_case("RCPT"),
            None if text.trim_end().is_empty() => {
                let request = std::mem::take(&mut request);
                let config = node.roster.applied();
                let action = if request.is_other_step || request.recipient.is_empty() {
                    Ok("DUNNO")
                } else {
                    decide(&node, &config.quota, &request).await
                };
                let action = action.unwrap_or_else(|why| {
                    tracing::warn!(
                        recipient = request.recipient,
                        why,
                        "cannot check a quota for the MTA; the message is deferred"
                    );
                    "DEFER_IF_PERMIT The mailbox cannot be checked now, try again"
                });
                stream.write_all(format!("action={action}\n\n").as_bytes()).await?;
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
    request: &PolicyRequest,
) -> Result<&'a str, String> {
    let record = match node.services.find_recipient(&request.recipient, "quota-status").await {
        Ok(record) => record,
        Err(RecipientRefused::UnknownUser | RecipientRefused::BadAddress) => {
            return Ok(&actions.policy_nouser);
        }
        Err(RecipientRefused::Unavailable(why)) => return Err(why),
    };

    if !actions.limits_deliveries {
        return Ok(&actions.policy_success);
    }

    let more = QuotaAmount { bytes: request.size.max(1), messages: 1 };
    let (quota, roots) = usage(node, &record).await?;
    let check = |roots: &[QuotaRoot]| quota.check(Some(&MailboxName::inbox()), roots.to_vec(), more, true);
    if check(&roots).is_ok() {
        return Ok(&actions.policy_success);
    }

    // Another program may have removed files.
    let Err(why) = check(&ask_owner(node, &record, &RecalcQuota).await?) else {
        return Ok(&actions.policy_success);
    };
    let refusal = Activity {
        service: Some("quota policy".to_owned()),
        remote: request.client.clone(),
        from: request.sender.clone(),
        why: Some(why.to_string()),
        ..Activity::new(ActivityKind::DeliveryRefused, record.user.as_str())
    };
    refusal.record();

    let never_fits = roots.iter().any(|root| root.bytes.is_some_and(|limit| request.size > limit));
    match &actions.policy_toolarge {
        Some(action) if never_fits => Ok(action),
        Some(_) | None => Ok(&actions.policy_overquota),
    }
}

async fn usage(node: &Arc<NodeContext>, record: &UserRecord) -> Result<(Arc<Quota>, Vec<QuotaRoot>), String> {
    if node.services.router.is_moving_or_remote(account_id(&record.account)) {
        return Ok((Arc::default(), ask_owner(node, record, &GetQuota).await?));
    }

    let account = node.services.open(record, Purpose::Client).await.map_err(|error| error.to_string())?;
    let snapshot = account.snapshot().ok_or("the account was closed")?;
    Ok((snapshot.quota.current(), snapshot.quota_roots().collect()))
}

async fn ask_owner(
    node: &Arc<NodeContext>,
    record: &UserRecord,
    operation: &impl AccountOperation<Reply = QuotaUsage>,
) -> Result<Vec<QuotaRoot>, String> {
    let context = AdminContext::in_process(Arc::clone(node));
    let usage = context.at_owner(&record.clone().into(), operation).await.map_err(|error| error.message)?;
    Ok(usage.roots(|limit| node.services.quotas.read().grace(limit)))
}

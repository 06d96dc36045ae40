//! Takes back what an intruder can have left in an account. The main password is the user database's, and stays.

use std::sync::Arc;

use account::Change;
use account::api::metadata::Annotation;
use account::api::scripts::EditScript;
use account::handle::AccountHandle as _;
use account::snapshot::metadata::MetadataKey;
use account::snapshot::scripts::Scripts;
use async_trait::async_trait;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::passwords::{self, pending_sites};
use super::sessions::{KickReply, KickUser};
use super::users::{OpenAccount, TargetUser};
use super::{AccountOperation, AdminContext, AdminError, SiteOperation as _};

#[derive(Serialize)]
pub struct SecureAccount;

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct AccountSecured {
    /// The number of sessions that were ended
    pub sessions: usize,
    /// The labels of the app passwords that were revoked
    pub app_passwords: Vec<String>,
    /// The number of push subscriptions that were removed
    pub push_subscriptions: usize,
    /// The script that was deactivated, because it sends mail elsewhere
    pub script: Option<String>,
    /// The sites that have not confirmed all of this
    pub pending_sites: Vec<String>,
    /// False if a node or a site has not answered. The request should then be repeated
    pub complete: bool,
}

#[async_trait]
impl AccountOperation for SecureAccount {
    type Reply = AccountSecured;
    const COMMAND: &str = "account secure";

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        // An open session could undo each step, and what it did at another site must arrive first.
        let first = end_sessions(context, user).await?;
        let one = context.open(&user.record).await?;
        pending_sites(context, &one).await?;

        let app_passwords: Vec<String> =
            passwords::stored(&one)?.into_iter().map(|stored| stored.label).collect();
        for label in &app_passwords {
            passwords::store(&one, label, None).await?;
        }
        let push_subscriptions = remove_push_subscriptions(&one).await?;
        let script = deactivate_forwarding(&one).await?;

        let mut pending_sites = pending_sites(context, &one).await?;
        // A device that was disconnected has logged in again at once.
        let KickReply { unreachable, unreachable_sites, .. } = end_sessions(context, user).await?;
        pending_sites.extend(unreachable_sites);
        pending_sites.sort();
        pending_sites.dedup();

        tracing::info!(target: replication::AUDIT, user = one.name(), script, ?pending_sites, "account secured");
        let complete = pending_sites.is_empty() && unreachable.is_empty();
        Ok(AccountSecured {
            sessions: first.kicked,
            app_passwords,
            push_subscriptions,
            script,
            pending_sites,
            complete,
        })
    }
}

async fn end_sessions(context: &AdminContext, user: &TargetUser) -> Result<KickReply, AdminError> {
    // A forwarded command would ask no other node.
    let context = AdminContext::in_process(Arc::clone(&context.running));
    let kick = KickUser { user: user.name.clone() };
    if context.covers_peers(None) { kick.at_all_sites(&context).await } else { kick.run(&context).await }
}

async fn remove_push_subscriptions(one: &OpenAccount) -> Result<usize, AdminError> {
    let removal = |(id, _)| Annotation::Value { key: MetadataKey::of_push_subscription(id), value: None };
    let changes: Vec<Annotation> = one.snapshot()?.metadata.push_subscriptions().map(removal).collect();

    let count = changes.len();
    if count > 0 {
        one.account.change(Change::Annotate { mailbox: None, changes }).await?;
    }
    Ok(count)
}

async fn deactivate_forwarding(one: &OpenAccount) -> Result<Option<String>, AdminError> {
    let snapshot = one.snapshot()?;
    let granted = one.services.filter.upload_rules().granted;
    let find = move || forwarding_script(&snapshot.scripts, &granted);

    let name = tokio::task::spawn_blocking(find).await.map_err(AdminError::internal)?;
    if name.is_some() {
        one.account.change(Change::EditScript(EditScript::Activate { name: None })).await?;
    }
    Ok(name)
}

/// The active script, if it forwards mail, or can include one that does. Blocking.
fn forwarding_script(scripts: &Scripts, granted: &[String]) -> Option<String> {
    let compile = |text: &[u8]| sieve::check_with(text, granted).ok();
    let active = scripts.active()?;
    let compiled = compile(&active.text)?;

    let mut all = scripts.all.iter().filter_map(|script| compile(&script.text));
    let forwards =
        compiled.forwards_mail() || (compiled.includes_scripts() && all.any(|one| one.forwards_mail()));
    forwards.then(|| active.name.clone())
}

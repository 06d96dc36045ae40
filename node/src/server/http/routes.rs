//! The routes of the management API. The router, the validation and the OpenAPI description all come from this table.
//!
//! The comments on the fields of parameters and replies appear in that description.

use std::sync::LazyLock;

use model::count::counted;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::route::{ApiCall, ApiRoute, Audience, Page, Paging, delete, get, post};
use crate::admin::accounts::{AccountEntry, ListAccounts};
use crate::admin::all_sites::Question;
use crate::admin::cluster::members::{AddNode, DrainNode, MakeLeader, RemoveNode, UndrainNode};
use crate::admin::cluster::status::GetClusterStatus;
use crate::admin::deletion::{DeleteAccount, MergeAccount};
use crate::admin::health::CheckSite;
use crate::admin::holds::{LegalHold, ListHolds, ReleaseHold, SetHold};
use crate::admin::losses::{AcceptLoss, MarkRestored, ReportLoss};
use crate::admin::mailboxes::{
    CreateMailboxes, DeleteMailboxes, GetMailboxStatus, MailboxSummary, RenameMailbox, StatusDetail,
    SubscribeMailboxes, UndeleteMailbox, UnsubscribeMailboxes, parse_name, parse_special_use,
};
use crate::admin::passwords::{AddPassword, ListPasswords, PasswordEntry, RevokePassword};
use crate::admin::quota::{GetQuota, RecalcQuota};
use crate::admin::rename::RenameAccount;
use crate::admin::secure::SecureAccount;
use crate::admin::sessions::{KickReply, KickUser, ListSessions, SessionEntry};
use crate::admin::sites::{
    DemoteSite, GetReplicationStatus, NodePeers, PauseReplication, PromoteSite, ResumeReplication,
    RetryReplication, RoleChange,
};
use crate::admin::top::ListBusiest;
use crate::admin::undelete::UndeleteAccount;
use crate::admin::undo::UndoRemovals;
use crate::admin::usage::{Grouping, UsageReport, UsageSum};
use crate::admin::{AccountOperation as _, AdminError, SiteOperation as _};

pub(super) static ROUTES: LazyLock<Vec<ApiRoute>> = LazyLock::new(|| {
    site_routes()
        .into_iter()
        .chain(account_routes())
        .chain(super::backup_routes::routes())
        .chain(super::restore_routes::routes())
        .chain(super::helpdesk_routes::routes())
        .collect()
});

fn site_routes() -> Vec<ApiRoute> {
    vec![
        get("/health", "Get the site's health, as on the dashboard")
            .for_helpdesk()
            .site(|NoParameters {}| CheckSite),
        get("/cluster", "Get the nodes of this site").for_helpdesk().site(|NoParameters {}| GetClusterStatus),
        post("/nodes/{id}/drain", "Start to move all accounts off a node")
            .site(|OneNode { id }| DrainNode { node: id, no_wait: true }),
        post("/nodes/{id}/undrain", "Let a node own accounts again")
            .site(|OneNode { id }| UndrainNode { node: id }),
        post("/nodes/{id}/lead", "Make a node the leader").site(|OneNode { id }| MakeLeader { node: id }),
        post("/nodes/{id}/add", "Add a running node to the site")
            .site(|NewNode { id, address }| AddNode { node: id, address }),
        post("/nodes/{id}/remove", "Drain a node and remove it from the site")
            .site(|OneNode { id }| RemoveNode { node: id, force: false }),
        get("/replication", "List each node's view of the peer sites")
            .for_helpdesk()
            .handler(GetReplicationStatus::COMMAND, replication),
        post("/replication/{site}/pause", "Pause replication with a site")
            .site(|pause: PauseReplication| pause),
        post("/replication/{site}/resume", "Resume replication with a site")
            .site(|resume: ResumeReplication| resume),
        post("/replication/{site}/promote", "Make this standby site serve users")
            .site(|OneSite { site }| PromoteSite(RoleChange { site, dry_run: false })),
        post("/replication/{site}/demote", "Return this site to standby")
            .site(|OneSite { site }| DemoteSite(RoleChange { site, dry_run: false })),
        get("/usage", "Sum up the usage of each domain or quota group")
            .for_helpdesk()
            .for_audience(Audience::Filtered)
            .handler(GetQuota::COMMAND, usage),
        get("/sessions", "List the sessions on all nodes")
            .for_audience(Audience::Filtered)
            .for_helpdesk()
            .handler(ListSessions::COMMAND, sessions),
        get("/top", "Get the busiest and the stuck accounts")
            .for_helpdesk()
            .site(|NoParameters {}| ListBusiest),
        get("/holds", "List the legal holds").handler(ListHolds::COMMAND, holds),
        get("/accounts", "List the accounts")
            .for_helpdesk()
            .for_audience(Audience::Filtered)
            .handler(ListAccounts::COMMAND, accounts),
    ]
}

fn account_routes() -> Vec<ApiRoute> {
    vec![
        get("/accounts/{user}", "Get an account")
            .for_customers()
            .for_helpdesk()
            .handler(ListAccounts::COMMAND, account),
        delete("/accounts/{user}", "Delete an account's mail at all sites; the user database is not changed")
            .for_customers()
            .except_with(&["now"])
            .account(|delete: DeleteAccount| Ok(delete)),
        post("/accounts/{user}/undelete-account", "Bring a deleted account back at all sites")
            .for_customers()
            .except_with(&["accept_loss"])
            .account(|undelete: UndeleteAccount| Ok(undelete)),
        post("/accounts/{user}/merge", "Move an account's mail into another account, and delete it")
            .for_customers()
            .with_other_user("into")
            .account(|merge: MergeAccount| Ok(merge)),
        post("/accounts/{user}/rename", "Give an account to another user name")
            .for_customers()
            .with_other_user("new_name")
            .account(|rename: RenameAccount| Ok(rename)),
        get("/accounts/{user}/loss", "Report the acknowledged data that an account has lost")
            .account(|NoParameters {}| Ok(ReportLoss)),
        post("/accounts/{user}/accept-loss", "Continue without the data that an account has lost")
            .account(|NoParameters {}| Ok(AcceptLoss)),
        post(
            "/accounts/{user}/restored",
            "Record that an account's files were restored, so that no UID is reused",
        )
        .account(|NoParameters {}| Ok(MarkRestored)),
        post("/accounts/{user}/kick", "Disconnect a user's sessions")
            .for_customers()
            .for_helpdesk()
            .handler(KickUser::COMMAND, kick),
        post(
            "/accounts/{user}/secure",
            "End the sessions, revoke all app passwords and stop a forwarding script",
        )
        .for_customers()
        .for_helpdesk()
        .account(|NoParameters {}| Ok(SecureAccount)),
        get("/accounts/{user}/quota", "Get the usage and limits")
            .for_customers()
            .for_helpdesk()
            .account(|NoParameters {}| Ok(GetQuota)),
        post("/accounts/{user}/quota/recalc", "Rescan the account and get its usage")
            .for_customers()
            .account(|NoParameters {}| Ok(RecalcQuota)),
        get("/accounts/{user}/mailboxes", "List the mailboxes")
            .for_customers()
            .for_helpdesk()
            .handler(GetMailboxStatus::COMMAND, mailboxes),
        post("/accounts/{user}/mailboxes", "Create and subscribe to a mailbox")
            .for_customers()
            .account(create_mailbox),
        delete("/accounts/{user}/mailboxes/{name}", "Delete a mailbox").for_customers().account(
            |OneMailbox { name }| {
                Ok(DeleteMailboxes { names: vec![parse_name(&name)?], ..Default::default() })
            },
        ),
        post("/accounts/{user}/mailboxes/{name}/rename", "Rename a mailbox")
            .for_customers()
            .account(rename_mailbox),
        post("/accounts/{user}/undelete-mailbox", "Restore a deleted mailbox")
            .for_customers()
            .for_helpdesk()
            .account(|OneMailbox { name }| Ok(UndeleteMailbox { wanted: name, new_name: None })),
        post("/accounts/{user}/undo", "Bring back the mail that was removed since a time")
            .for_customers()
            .except_with(&["include_operator"])
            .for_helpdesk()
            .account(|undo: UndoRemovals| Ok(undo)),
        post("/accounts/{user}/subscriptions", "Subscribe to a mailbox")
            .for_customers()
            .account(|OneMailbox { name }| Ok(SubscribeMailboxes { names: vec![parse_name(&name)?] })),
        delete("/accounts/{user}/subscriptions/{name}", "Unsubscribe from a mailbox")
            .for_customers()
            .account(|OneMailbox { name }| Ok(UnsubscribeMailboxes { names: vec![parse_name(&name)?] })),
        get("/accounts/{user}/passwords", "List the app passwords")
            .for_customers()
            .for_helpdesk()
            .handler(ListPasswords::COMMAND, passwords),
        post("/accounts/{user}/passwords", "Create an app password, which is shown only once")
            .for_audience(Audience::OfAccountOrItsUser)
            .account(add_password),
        delete("/accounts/{user}/passwords/{label}", "Revoke an app password")
            .for_customers()
            .for_helpdesk()
            .account(|revoke: RevokePassword| Ok(revoke)),
        post("/accounts/{user}/hold", "Set a legal hold").account(|set: SetHold| Ok(set)),
        post("/accounts/{user}/hold/release", "Release a legal hold")
            .account(|NoParameters {}| Ok(ReleaseHold)),
        post("/accounts/{user}/replicate", "Retry an account's replication now")
            .account(|NoParameters {}| Ok(RetryReplication)),
    ]
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct NoParameters {}

#[derive(Deserialize, JsonSchema)]
struct OneNode {
    /// The node's node.id
    id: u8,
}

#[derive(Deserialize, JsonSchema)]
struct NewNode {
    /// The node's node.id
    id: u8,
    /// The node's listen.peer, as HOST:PORT
    address: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
struct OneSite {
    site: String,
}

#[derive(Deserialize, JsonSchema)]
struct OneMailbox {
    /// A mailbox name with / between levels, which is %2F in a path
    name: String,
}

async fn replication(call: ApiCall, paging: Paging) -> Result<Page<NodePeers>, AdminError> {
    let status = GetReplicationStatus::default().run(&call.context).await?;
    Ok(call.page(&paging, status.nodes, |peers| peers.node.to_string()))
}

#[derive(Deserialize, JsonSchema)]
struct SessionFilter {
    /// Only users that match, as in *@example.org
    pattern: Option<String>,
    /// With false, the peer sites are not asked
    all_sites: Option<bool>,
    #[serde(flatten)]
    paging: Paging,
}

async fn sessions(call: ApiCall, filter: SessionFilter) -> Result<Page<SessionEntry>, AdminError> {
    let list = ListSessions { pattern: filter.pattern };
    let mut sessions = if call.context.covers_peers(filter.all_sites) {
        Question::Sessions(list).put_to_all(&call.context).await?.sessions
    } else {
        list.run(&call.context).await?
    };
    let reach = &call.client.reach;
    sessions.retain(|entry| entry.user.as_ref().map_or(reach.is_site(), |user| reach.has_name(user)));

    let key = |entry: &SessionEntry| {
        format!("{}-{}{}", entry.node, entry.session, entry.site.as_deref().unwrap_or_default())
    };
    Ok(call.page(&filter.paging, sessions, key))
}

async fn holds(call: ApiCall, paging: Paging) -> Result<Page<LegalHold>, AdminError> {
    Ok(call.page(&paging, ListHolds.run(&call.context).await?, |hold| hold.user.clone()))
}

async fn accounts(call: ApiCall, paging: Paging) -> Result<Page<AccountEntry>, AdminError> {
    // One more item shows whether another page follows.
    let list = ListAccounts { user: None, after: paging.after.clone(), limit: Some(paging.limit() + 1) };
    Ok(call.page(&paging, list.within(&call.context, &call.client.reach).await?, |entry| entry.user.clone()))
}

#[derive(Deserialize, JsonSchema)]
struct UsageQuery {
    /// domain or group
    #[schemars(with = "String", regex(pattern = "^(domain|group)$"))]
    by: Grouping,
    #[serde(flatten)]
    paging: Paging,
}

async fn usage(call: ApiCall, query: UsageQuery) -> Result<Page<UsageSum>, AdminError> {
    let UsageReport { sums, failure } =
        crate::admin::usage::report(&call.context, query.by, &call.client.reach).await?;
    if let Some(failure) = failure {
        call.context.warn(failure).await?;
    }
    Ok(call.page(&query.paging, sums, |sum| sum.name.clone()))
}

async fn account(call: ApiCall, _: NoParameters) -> Result<AccountEntry, AdminError> {
    let list = ListAccounts { user: Some(call.user.clone()), ..ListAccounts::default() };
    list.run(&call.context).await?.pop().ok_or_else(|| AdminError::no_user(&call.user))
}

#[derive(Deserialize, JsonSchema)]
struct KickScope {
    /// With false, the sessions at the peer sites go on
    all_sites: Option<bool>,
}

async fn kick(call: ApiCall, scope: KickScope) -> Result<KickReply, AdminError> {
    let kick = KickUser { user: call.user };
    let reply = if call.context.covers_peers(scope.all_sites) {
        kick.at_all_sites(&call.context).await?
    } else {
        kick.run(&call.context).await?
    };
    if !reply.is_complete() {
        return Err(AdminError::try_again(format!(
            "Ended {}; {}",
            counted(reply.kicked, "session"),
            call.context.warnings()
        )));
    }
    Ok(reply)
}

#[derive(Serialize, JsonSchema)]
struct NamedMailbox {
    name: String,
    #[serde(flatten)]
    summary: MailboxSummary,
}

async fn mailboxes(call: ApiCall, paging: Paging) -> Result<Page<NamedMailbox>, AdminError> {
    let all =
        call.on_account(&GetMailboxStatus { detail: StatusDetail::Counters, patterns: Vec::new() }).await?;
    let named = all.into_iter().map(|(name, status)| NamedMailbox { name, summary: status.summary });
    Ok(call.page(&paging, named.collect(), |mailbox| mailbox.name.clone()))
}

#[derive(Deserialize, JsonSchema)]
struct CreateParameters {
    /// A mailbox name with / between levels, which is %2F in a path
    name: String,
    /// Archive, Drafts, Junk, Sent or Trash
    special_use: Option<String>,
}

fn create_mailbox(given: CreateParameters) -> Result<CreateMailboxes, AdminError> {
    let special_use = given.special_use.as_deref().map(parse_special_use).transpose()?;
    Ok(CreateMailboxes { names: vec![parse_name(&given.name)?], special_use, subscribe: true })
}

#[derive(Deserialize, JsonSchema)]
struct RenameParameters {
    /// A mailbox name with / between levels, which is %2F in a path
    name: String,
    new_name: String,
}

fn rename_mailbox(given: RenameParameters) -> Result<RenameMailbox, AdminError> {
    Ok(RenameMailbox { from: parse_name(&given.name)?, to: parse_name(&given.new_name)?, subscribe: false })
}

async fn passwords(call: ApiCall, paging: Paging) -> Result<Page<PasswordEntry>, AdminError> {
    Ok(call.page(&paging, call.on_account(&ListPasswords).await?, |entry| entry.label.clone()))
}

#[derive(Deserialize, JsonSchema)]
struct PasswordParameters {
    label: String,
    /// The services that accept the password, as in imap,smtp
    services: Option<String>,
    /// A duration such as 90d, or a date
    expires: Option<String>,
}

fn add_password(given: PasswordParameters) -> Result<AddPassword, AdminError> {
    let services = given.services.iter().flat_map(|list| list.split(',')).map(str::to_owned).collect();
    let add = AddPassword { label: given.label, services, expires: given.expires };
    // Another node would decline values that it cannot parse, which looks like a temporary failure.
    add.check()?;
    Ok(add)
}

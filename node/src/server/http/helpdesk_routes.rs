//! The API's routes for looking into a user's problem.

use model::ownership::OwnerNode;
use model::user::account_id;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::route::{ApiCall, ApiRoute, Audience, Page, Paging, get};
use super::routes::NoParameters;
use crate::admin::activity::{ListActivity, Topic};
use crate::admin::all_sites::Question;
use crate::admin::moment::Moment;
use crate::admin::sites::{GetReplicationStatus, NodePeers};
use crate::admin::{AdminError, SiteOperation as _};
use crate::context::tokens::ApiClient;
use crate::telemetry::activity::Activity;

pub(super) fn routes() -> Vec<ApiRoute> {
    vec![
        get("/token", "Get the name, the scope and the users of the caller")
            .for_helpdesk()
            .for_audience(Audience::Filtered)
            .handler("token", token),
        get("/users", "Find users by a part of their name")
            .for_helpdesk()
            .for_audience(Audience::Filtered)
            .handler("account list", users),
        get(
            "/accounts/{user}/activity",
            "List a user's recent logins, deliveries, moves and expunges, the newest first",
        )
        .for_customers()
        .not_for_readers()
        .for_helpdesk()
        .handler(ListActivity::COMMAND, activity),
        get(
            "/accounts/{user}/placement",
            "Get the node that owns an account, and its state at the peer sites",
        )
        .for_helpdesk()
        .handler(GetReplicationStatus::COMMAND, placement),
    ]
}

#[derive(Serialize, JsonSchema)]
struct TokenDetails {
    name: String,
    /// read, helpdesk or admin
    scope: &'static str,
    /// The patterns to which the caller is limited. Null for the whole site
    users: Option<Vec<String>>,
    /// Set if a user has signed in
    user: Option<String>,
    /// Whether the site makes backups
    has_backups: bool,
}

async fn token(call: ApiCall, _: NoParameters) -> Result<TokenDetails, AdminError> {
    let ApiClient { name, scope, reach } = call.client;
    Ok(TokenDetails {
        name,
        scope: scope.name(),
        users: reach.patterns().map(<[String]>::to_vec),
        user: reach.own().map(|own| own.user.to_string()),
        has_backups: call.context.running.config.backup.to.is_some(),
    })
}

#[derive(Deserialize, JsonSchema)]
struct UserSearch {
    /// A part of the name, in any letter case
    matching: String,
    #[serde(flatten)]
    paging: Paging,
}

#[derive(Serialize, JsonSchema)]
struct FoundName {
    user: String,
}

async fn users(call: ApiCall, search: UserSearch) -> Result<Page<FoundName>, AdminError> {
    let wanted = search.matching.to_lowercase();
    let is_wanted = |name: &str| name.to_lowercase().contains(&wanted);
    let after = search.paging.after.as_deref().unwrap_or_default();

    // One more item shows whether another page follows.
    let listing =
        call.context.listing_within(&call.client.reach, after, search.paging.limit() + 1, is_wanted).await?;
    if let Some(failure) = listing.failure {
        call.context.warn(failure).await?;
    }

    let found = listing.users.iter().map(|listed| FoundName { user: listed.user.to_string() });
    Ok(call.page(&search.paging, found.collect(), |found| found.user.clone()))
}

#[derive(Deserialize, JsonSchema)]
struct ActivityFilter {
    /// logins, refusals or mail
    #[schemars(with = "Option<String>", regex(pattern = "^(logins|refusals|mail)$"))]
    only: Option<Topic>,
    /// Text in the sender, From, the Message-ID, a mailbox, the client's address or the label of an app password
    matching: Option<String>,
    /// The most items in the reply, 100 by default
    #[schemars(range(max = 1000))]
    limit: Option<usize>,
    /// With false, the peer sites are not asked
    all_sites: Option<bool>,
}

#[derive(Serialize, JsonSchema)]
struct ActivityList {
    items: Vec<Activity>,
    /// Why the list may be incomplete.
    warning: Option<String>,
}

async fn activity(call: ApiCall, filter: ActivityFilter) -> Result<ActivityList, AdminError> {
    let limit = filter.limit.unwrap_or(crate::admin::activity::LIMIT_DEFAULT);
    let since = if call.client.reach.is_site() { None } else { held_since(&call).await? };
    let list =
        ListActivity { user: Some(call.user), only: filter.only, matching: filter.matching, since, limit };

    let items = if call.context.covers_peers(filter.all_sites) {
        Question::Activity(list).put_to_all(&call.context).await?.activity
    } else {
        list.run(&call.context).await?
    };
    Ok(ActivityList { items, warning: Some(call.context.warnings()).filter(|text| !text.is_empty()) })
}

/// What happened before a rename or a deletion can concern an earlier holder of the name.
async fn held_since(call: &ApiCall) -> Result<Option<Moment>, AdminError> {
    let Some(user) = call.context.find_within(&call.client.reach, &call.user).await? else { return Ok(None) };
    let record = call.context.running.services.directory.catalog.read().entry(&user.account).record;
    let since_us = record.named_at_us().max(record.generation());
    Ok((since_us > 0).then(|| Moment::at_us(since_us)))
}

#[derive(Serialize, JsonSchema)]
struct Placement {
    /// The id of the owning node, if the account has one now
    owner: Option<u8>,
    /// The owner's view of the peer sites. It is null if the owner does not answer.
    replication: Option<NodePeers>,
}

async fn placement(call: ApiCall, _: NoParameters) -> Result<Placement, AdminError> {
    let running = &call.context.running;
    let record = call.context.find_user(&call.user).await?;
    let owner = match running.services.router.owner(account_id(&record.account)) {
        OwnerNode::Local => Some(running.config.node.id),
        OwnerNode::Node(node) => Some(node),
        OwnerNode::Unowned => None,
    };

    let status = GetReplicationStatus { user: Some(call.user.clone()) }.run(&call.context).await?;
    Ok(Placement { owner, replication: status.nodes.into_iter().find(|peers| Some(peers.node) == owner) })
}

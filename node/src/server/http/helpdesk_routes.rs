//! The API's routes for looking into a user's problem.

use model::ownership::OwnerNode;
use model::user::account_id;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::route::{ApiCall, ApiRoute, Page, Paging, get};
use super::routes::NoParameters;
use crate::admin::activity::{ListActivity, Topic};
use crate::admin::all_sites::Question;
use crate::admin::sites::{GetReplicationStatus, NodePeers};
use crate::admin::{AdminError, SiteOperation as _};
use crate::telemetry::activity::Activity;

pub(super) fn routes() -> Vec<ApiRoute> {
    vec![
        get("/token", "Get the name and the scope of this token").for_helpdesk().handler("token", token),
        get("/users", "Find users by a part of their name").for_helpdesk().handler("account list", users),
        get(
            "/accounts/{user}/activity",
            "List a user's recent logins, deliveries, moves and expunges, the newest first",
        )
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
}

async fn token(call: ApiCall, _: NoParameters) -> Result<TokenDetails, AdminError> {
    Ok(TokenDetails { name: call.client.name, scope: call.client.scope.name() })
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
    let listing = call.context.listing(search.paging.after.as_deref().unwrap_or_default(), None).await;
    if let Some(failure) = listing.failure {
        call.context.warn(failure).await?;
    }

    let wanted = search.matching.to_lowercase();
    let names = listing.users.iter().map(|listed| listed.user.as_str());
    let found = names
        .filter(|name| name.to_lowercase().contains(&wanted))
        .map(|name| FoundName { user: name.to_owned() });
    Ok(call.page(&search.paging, found.collect(), |found| found.user.clone()))
}

#[derive(Deserialize, JsonSchema)]
struct ActivityFilter {
    /// logins or mail
    #[schemars(with = "Option<String>", regex(pattern = "^(logins|mail)$"))]
    only: Option<Topic>,
    /// Text in the sender, the Message-ID, a mailbox or the client's address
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
    let list = ListActivity { user: call.user, only: filter.only, matching: filter.matching, limit };

    let items = if call.context.covers_peers(filter.all_sites) {
        Question::Activity(list).put_to_all(&call.context).await?.activity
    } else {
        list.run(&call.context).await?
    };
    Ok(ActivityList { items, warning: Some(call.context.warnings()).filter(|text| !text.is_empty()) })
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

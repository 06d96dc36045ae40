//! Applies a caller's scope and reach to a request, before any route sees it.
//!
//! Invariants:
//! - A route is the operator's unless its table says otherwise.
//! - An account beyond the caller's reach looks like one that does not exist.

use config::ApiScope;
use serde_json::Value;

use super::route::{Audience, Endpoint};
use crate::admin::{AdminContext, AdminError};
use crate::context::tokens::ApiClient;

pub(super) enum Denial {
    Forbidden(String),
    /// The user is not found, or cannot be looked up.
    Failed(AdminError),
}

impl From<AdminError> for Denial {
    fn from(error: AdminError) -> Self {
        Self::Failed(error)
    }
}

fn operators_alone(what: &str) -> Denial {
    Denial::Forbidden(format!("only the operator of the site may {what}"))
}

/// What can be said without the request's parameters.
pub(super) fn check_route(endpoint: &Endpoint, client: &ApiClient) -> Result<(), Denial> {
    let may_be_own = endpoint.audience == Audience::OfAccountOrItsUser && client.reach.own().is_some();
    if !may_be_own {
        check_scope(endpoint, client)?;
    }

    if endpoint.audience == Audience::Nobody && !client.reach.is_site() && !endpoint.is_in_path("user") {
        return Err(operators_alone("do this"));
    }
    Ok(())
}

fn check_scope(endpoint: &Endpoint, client: &ApiClient) -> Result<(), Denial> {
    if client.scope == ApiScope::Admin || endpoint.scopes.contains(&client.scope) {
        return Ok(());
    }
    Err(Denial::Forbidden(match client.reach.own() {
        Some(_) => "only an administrator may do this".to_owned(),
        None => format!("a token of the scope {} may not do this", client.scope.name()),
    }))
}

pub(super) async fn check_request(
    context: &AdminContext,
    endpoint: &Endpoint,
    client: &ApiClient,
    parameters: &Value,
) -> Result<(), Denial> {
    let reach = &client.reach;
    let Some(user) = parameters["user"].as_str().filter(|_| !reach.is_site()) else { return Ok(()) };
    let found = context.find_within(reach, user).await?;

    if let Some(other) = endpoint.other_user.and_then(|name| parameters[name].as_str()) {
        context.check_name_within(reach, user)?;
        context.check_name_within(reach, other)?;
        context.find_within(reach, other).await?;
    }

    let is_own = reach.own().zip(found).is_some_and(|(own, found)| own.account == found.account);
    match endpoint.audience {
        Audience::Nobody => return Err(operators_alone("do this")),
        Audience::OfAccountOrItsUser if !is_own => check_scope(endpoint, client)?,
        Audience::OfAccount | Audience::OfAccountOrItsUser | Audience::Filtered => {}
    }

    match endpoint.operators_flags.iter().find(|flag| parameters[**flag] == true) {
        Some(flag) => Err(operators_alone(&format!("set {flag}"))),
        None => Ok(()),
    }
}

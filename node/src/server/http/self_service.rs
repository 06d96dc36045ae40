//! Serves the page `/account` and the API on `listen.jmap`, for users who sign in with their own passwords.
//!
//! Invariant: another site's page cannot make a change with a password that the browser has remembered.

use std::sync::{Arc, Weak};

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use config::ApiScope;

use super::api::{self, ApiError, Caller};
use super::{console, unavailable};
use crate::context::NodeContext;
use crate::context::reach::Reach;
use crate::context::tokens::ApiClient;
use crate::frontend::jmap::SignedIn;

pub(crate) fn routes(node: &Arc<NodeContext>) -> Router {
    if !node.config.api.self_service {
        return Router::new();
    }

    let api = api::routes().layer(middleware::from_fn_with_state(Arc::downgrade(node), sign_in));
    Router::new().route("/account", get(console::account_page)).nest(api::PREFIX, api)
}

async fn sign_in(State(node): State<Weak<NodeContext>>, request: Request, next: Next) -> Response {
    if is_from_another_site(request.headers()) {
        return ApiError(StatusCode::FORBIDDEN, "another site's page may not use this API".to_owned())
            .into_response();
    }

    let (mut parts, body) = request.into_parts();
    let signed_in = match SignedIn::of(&parts).await {
        Ok(signed_in) => signed_in,
        Err(refusal) => return refuse(refusal.status(), refusal.detail()),
    };

    let record = &signed_in.record;
    parts.extensions.insert(Caller {
        client: ApiClient {
            name: record.user.to_string(),
            scope: ApiScope::Helpdesk,
            reach: Reach::of_user(record),
        },
        remote: signed_in.remote,
        node: node.upgrade().ok_or_else(|| unavailable("this node is stopping")),
        _signed_in: Some(Arc::new(signed_in)),
    });
    next.run(Request::from_parts(parts, body)).await
}

fn refuse(status: StatusCode, why: &str) -> Response {
    let mut response = ApiError(status, why.to_owned()).into_response();
    if status == StatusCode::UNAUTHORIZED {
        let challenge = HeaderValue::from_static(r#"Basic realm="Account", charset="UTF-8""#);
        response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    }
    response
}

/// A script sends neither field. A browser sends the first over HTTPS, and otherwise the second with each change.
fn is_from_another_site(headers: &HeaderMap) -> bool {
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    match (text("sec-fetch-site"), text("origin")) {
        (Some(site), _) => !["same-origin", "none"].contains(&site),
        (None, Some(origin)) => origin.split_once("://").map(|(_, host)| host) != text("host"),
        (None, None) => false,
    }
}

//! Serves the management API: checks the caller and the parameters, runs the operation, and audits changes.
//!
//! Invariant: `{user}` is always one user, and never a pattern.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::extract::{ConnectInfo, Path, Query, Request, State};
use axum::http::{Method, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post};
use axum::{Extension, Json, RequestExt, Router};
use config::ApiScope;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use super::access::{WRONG_TOKEN, credentials, log_refusal};
use super::guard::{self, Denial};
use super::parameters::Arguments;
use super::route::{ApiCall, ApiRoute};
use super::routes::ROUTES;
use super::{Unavailable, redaction};
use crate::admin::users::is_pattern;
use crate::admin::{AdminContext, AdminError, ErrorKind};
use crate::context::NodeContext;
use crate::context::tokens::{ApiClient, Tokens};
use crate::frontend::jmap::SignedIn;
use crate::server::startup::Startup;

pub(super) const PREFIX: &str = "/api/v1";
const BODY_BYTES_MAX: usize = 128 << 10;

/// Who has sent a request. The listener's layer adds it.
#[derive(Clone)]
pub(super) struct Caller {
    pub(super) client: ApiClient,
    pub(super) remote: IpAddr,
    pub(super) node: Result<Arc<NodeContext>, Unavailable>,
    /// It counts as one of the user's requests for as long as the operation runs.
    pub(super) _signed_in: Option<Arc<SignedIn>>,
}

pub(super) struct ApiError(pub(super) StatusCode, pub(super) String);

#[derive(Serialize, JsonSchema)]
pub(super) struct ErrorReply {
    error: String,
}

impl From<AdminError> for ApiError {
    fn from(error: AdminError) -> Self {
        Self(error.kind.http_status(), error.message)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.0, Json(ErrorReply { error: self.1.trim().to_owned() })).into_response()
    }
}

fn invalid(why: impl std::fmt::Display) -> ApiError {
    ApiError(StatusCode::BAD_REQUEST, why.to_string())
}

fn forbidden(remote: IpAddr, client: &ApiClient, why: String) -> ApiError {
    log_refusal(remote, Some(&client.name), &why);
    ApiError(StatusCode::FORBIDDEN, why)
}

impl Caller {
    fn refuse(&self, denial: Denial) -> ApiError {
        match denial {
            Denial::Forbidden(why) => forbidden(self.remote, &self.client, why),
            Denial::Failed(error) if error.kind == ErrorKind::NoUser => error.into(),
            Denial::Failed(error) => redaction::of_error(error, &self.client.reach).into(),
        }
    }
}

/// The routes for `listen.admin_http`, where a caller needs a token.
pub(super) fn routes_for_tokens(startup: Startup, tokens: Arc<Tokens>) -> Router {
    routes().layer(middleware::from_fn_with_state((startup, tokens), check_token))
}

/// They need a layer that adds the [`Caller`].
pub(super) fn routes() -> Router {
    let mut router = Router::new().route("/openapi.json", get(async || Json(super::openapi::description())));
    for route in ROUTES.iter() {
        let handler = move |Extension(caller), request| async move {
            // A change and its audit record must complete even if the client disconnects.
            let task = tokio::spawn(handle(route, caller, request));
            let reply =
                task.await.map_err(|error| ApiError(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()));
            ([(header::CACHE_CONTROL, "no-store")], reply)
        };
        router = router.route(
            route.endpoint.path,
            match route.endpoint.method {
                "GET" => get(handler),
                "DELETE" => delete(handler),
                _ => post(handler),
            },
        );
    }

    router.fallback(async || ApiError(StatusCode::NOT_FOUND, "no such route; see openapi.json".to_owned()))
}

async fn check_token(
    State((startup, tokens)): State<(Startup, Arc<Tokens>)>,
    ConnectInfo(remote): ConnectInfo<SocketAddr>,
    mut request: Request,
    next: Next,
) -> Response {
    let Some(client) = credentials(request.headers(), "Bearer").and_then(|given| tokens.client(given)) else {
        log_refusal(remote.ip(), None, WRONG_TOKEN);
        let error =
            ApiError(StatusCode::UNAUTHORIZED, "send one of api.tokens as Authorization: Bearer".to_owned());
        return ([(header::WWW_AUTHENTICATE, "Bearer")], error).into_response();
    };

    if client.scope == ApiScope::Read && ![Method::GET, Method::HEAD].contains(request.method()) {
        return forbidden(remote.ip(), &client, "this token may only read".to_owned()).into_response();
    }

    let node = super::running(&startup).await;
    request.extensions_mut().insert(Caller { client, remote: remote.ip(), node, _signed_in: None });
    next.run(request).await
}

async fn handle(route: &ApiRoute, caller: Caller, request: Request) -> Result<Json<Value>, ApiError> {
    let Caller { client, remote, node, .. } = &caller;
    guard::check_route(&route.endpoint, client).map_err(|denial| caller.refuse(denial))?;

    let arguments = read_arguments(route, request).await?;
    let mut parameters = json!({});
    for parameter in &route.parameters {
        parameters[&parameter.name] = parameter.read(&arguments).map_err(invalid)?;
    }
    let user = arguments.get("user");
    if let Some(user) = user
        && is_pattern(user)
    {
        return Err(AdminError::no_user(user).into());
    }

    let node =
        node.clone().map_err(|(_, why)| redaction::of_error(AdminError::try_again(why), &client.reach))?;
    let context = AdminContext::in_process(node);
    let checked = guard::check_request(&context, &route.endpoint, client, &parameters).await;
    checked.map_err(|denial| caller.refuse(denial))?;

    let call = ApiCall { context, user: user.cloned().unwrap_or_default(), client: client.clone() };
    let reply = (route.handler)(call, parameters).await;

    if route.endpoint.method != "GET" {
        let status = match &reply {
            Ok(_) => StatusCode::OK,
            Err(error) => error.kind.http_status(),
        };
        let (token, signed_in) = match client.reach.own() {
            Some(own) => (None, Some(own.user.as_str())),
            None => (Some(client.name.as_str()), None),
        };
        tracing::info!(target: replication::AUDIT, token, signed_in, %remote,
            command = route.command, user, ?arguments, status = status.as_u16(), "API request");
    }

    let mut reply = reply.map_err(|error| redaction::of_error(error, &client.reach))?;
    redaction::of_reply(&mut reply, &client.reach);
    Ok(Json(reply))
}

async fn read_arguments(route: &ApiRoute, mut request: Request) -> Result<Arguments, ApiError> {
    let Path(mut arguments) = request.extract_parts::<Path<Arguments>>().await.map_err(invalid)?;
    let Query(mut given) = request.extract_parts::<Query<Vec<(String, String)>>>().await.map_err(invalid)?;
    let body = axum::body::to_bytes(request.into_body(), BODY_BYTES_MAX).await.map_err(invalid)?;
    let refuse = |name: &str| invalid(format!("the parameter {name:?} is unknown or repeated"));
    let parameter =
        |name: &str| route.parameters.iter().find(|known| known.name == name).ok_or_else(|| refuse(name));

    if !body.is_empty() {
        let fields: serde_json::Map<String, Value> = serde_json::from_slice(&body)
            .map_err(|error| invalid(format!("the body must be a JSON object: {error}")))?;
        for (name, value) in fields {
            let text = parameter(&name)?.text_of(&value).map_err(invalid)?;
            given.push((name, text));
        }
    }

    for (name, value) in given {
        if arguments.insert(parameter(&name)?.name.clone(), value).is_some() {
            return Err(refuse(&name));
        }
    }
    Ok(arguments)
}

//! Serves the management API: checks the token and the parameters, runs the operation, and audits changes.
//!
//! Invariant: `{user}` is always one user, and never a pattern.

use std::net::SocketAddr;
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
use super::parameters::Arguments;
use super::route::{ApiCall, ApiRoute};
use super::routes::ROUTES;
use crate::admin::users::is_pattern;
use crate::admin::{AdminContext, AdminError};
use crate::context::tokens::{ApiClient, Tokens};
use crate::server::startup::Startup;

pub(super) const PREFIX: &str = "/api/v1";
const BODY_BYTES_MAX: usize = 128 << 10;

struct ApiError(StatusCode, String);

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

fn forbidden(remote: SocketAddr, client: &ApiClient, why: String) -> ApiError {
    log_refusal(remote, Some(&client.name), &why);
    ApiError(StatusCode::FORBIDDEN, why)
}

pub(super) fn routes(startup: Startup, tokens: Arc<Tokens>) -> Router {
    let mut router = Router::new().route("/openapi.json", get(async || Json(super::openapi::description())));
    for route in ROUTES.iter() {
        let handler = move |State(startup), Extension(client), ConnectInfo(remote), request| async move {
            // A change and its audit record must complete even if the client disconnects.
            let task = tokio::spawn(handle(route, startup, client, remote, request));
            task.await.map_err(|error| ApiError(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?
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

    router
        .fallback(async || ApiError(StatusCode::NOT_FOUND, "no such route; see openapi.json".to_owned()))
        .layer(middleware::from_fn_with_state(tokens, authorize))
        .with_state(startup)
}

async fn authorize(
    State(tokens): State<Arc<Tokens>>,
    ConnectInfo(remote): ConnectInfo<SocketAddr>,
    mut request: Request,
    next: Next,
) -> Response {
    let Some(client) = credentials(request.headers(), "Bearer").and_then(|given| tokens.client(given)) else {
        log_refusal(remote, None, WRONG_TOKEN);
        let error =
            ApiError(StatusCode::UNAUTHORIZED, "send one of api.tokens as Authorization: Bearer".to_owned());
        return ([(header::WWW_AUTHENTICATE, "Bearer")], error).into_response();
    };
    if client.scope == ApiScope::Read && ![Method::GET, Method::HEAD].contains(request.method()) {
        return forbidden(remote, &client, "this token may only read".to_owned()).into_response();
    }
    request.extensions_mut().insert(client);
    ([(header::CACHE_CONTROL, "no-store")], next.run(request).await).into_response()
}

async fn handle(
    route: &ApiRoute,
    startup: Startup,
    client: ApiClient,
    remote: SocketAddr,
    request: Request,
) -> Result<Json<Value>, ApiError> {
    if client.scope != ApiScope::Admin && !route.endpoint.scopes.contains(&client.scope) {
        let why = format!("a token of the scope {} may not do this", client.scope.name());
        return Err(forbidden(remote, &client, why));
    }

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

    let node = super::running(&startup).await.map_err(|(status, why)| ApiError(status, why))?;
    let call = ApiCall {
        context: AdminContext::in_process(node),
        user: user.cloned().unwrap_or_default(),
        client: client.clone(),
    };
    let reply = (route.handler)(call, parameters).await;

    if route.endpoint.method != "GET" {
        let status = match &reply {
            Ok(_) => StatusCode::OK,
            Err(error) => error.kind.http_status(),
        };
        tracing::info!(target: replication::AUDIT, token = client.name, remote = %remote.ip(),
            command = route.command, user, ?arguments, status = status.as_u16(), "API request");
    }
    Ok(Json(reply?))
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

//! Serves the management API: checks the token and the parameters, runs the command, and shapes its output.
//!
//! Invariant: a parameter is always one value of the command. It never becomes an option or a pattern of users.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::{ConnectInfo, Path, Query, Request, State};
use axum::http::{Method, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post};
use axum::{Extension, Json, RequestExt, Router};
use config::ApiScope;
use serde_json::{Value, json};

use super::access::{ApiClient, Tokens, credentials};
use super::operations::{OPERATIONS, Operation, PAGE_DEFAULT, Parameter, ReplyShape, TEXT_CHARACTERS_MAX};
use crate::server::admin::CommandOutput;
use crate::server::startup::Startup;

pub(super) const PREFIX: &str = "/api/v1";
const BODY_BYTES_MAX: usize = 128 << 10;

type Arguments = BTreeMap<String, String>;

struct ApiError(StatusCode, String);

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.0, Json(json!({ "error": self.1.trim() }))).into_response()
    }
}

fn invalid(why: impl std::fmt::Display) -> ApiError {
    ApiError(StatusCode::BAD_REQUEST, why.to_string())
}

pub(super) fn routes(startup: Startup, tokens: Arc<Tokens>) -> Router {
    let mut router = Router::new().route("/openapi.json", get(async || Json(super::openapi::description())));
    for operation in OPERATIONS {
        let handler = move |State(startup), Extension(client), ConnectInfo(remote), request| async move {
            // A change and its audit record must complete even if the client disconnects.
            let task = tokio::spawn(handle(operation, startup, client, remote, request));
            task.await.map_err(|error| ApiError(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?
        };
        router = router.route(
            operation.path,
            match operation.method {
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

async fn authorize(State(tokens): State<Arc<Tokens>>, mut request: Request, next: Next) -> Response {
    let Some(client) = credentials(request.headers(), "Bearer").and_then(|given| tokens.client(given)) else {
        let error =
            ApiError(StatusCode::UNAUTHORIZED, "send one of api.tokens as Authorization: Bearer".to_owned());
        return ([(header::WWW_AUTHENTICATE, "Bearer")], error).into_response();
    };
    if client.scope == ApiScope::Read && ![Method::GET, Method::HEAD].contains(request.method()) {
        return ApiError(StatusCode::FORBIDDEN, "this token may only read".to_owned()).into_response();
    }
    request.extensions_mut().insert(client);
    ([(header::CACHE_CONTROL, "no-store")], next.run(request).await).into_response()
}

async fn handle(
    operation: &Operation,
    startup: Startup,
    client: ApiClient,
    remote: SocketAddr,
    request: Request,
) -> Result<Json<Value>, ApiError> {
    let mut arguments = read_arguments(operation, request).await?;
    let node = super::running(&startup).await.map_err(|(status, why)| ApiError(status, why))?;
    let limit = arguments.remove("limit").and_then(|limit| limit.parse().ok()).unwrap_or(PAGE_DEFAULT);
    // One more item shows whether another page follows.
    let value =
        |name| if name == "limit" { Some((limit + 1).to_string()) } else { arguments.get(name).cloned() };
    let words: Vec<String> = operation
        .command
        .split(' ')
        .filter_map(|word| match Parameter::in_word(word) {
            Some((start, parameter)) => Some(format!("{start}{}", value(parameter.name)?)),
            None => Some(word.to_owned()),
        })
        .collect();
    let output = node.runner.execute(&node, &words.iter().map(String::as_str).collect::<Vec<_>>()).await;
    let status = status_of(operation, &output);
    if operation.method != "GET" {
        let command = operation.command.split(" -").next();
        let user = arguments.get("user");
        tracing::info!(target: replication::AUDIT, token = client.name, remote = %remote.ip(), command, user,
            ?arguments, status = status.as_u16(), "API request");
    }
    Ok(Json(match operation.shape {
        _ if status != StatusCode::OK => return Err(ApiError(status, output.error)),
        ReplyShape::Whole => output.value,
        ReplyShape::First => output.value[0].clone(),
        ReplyShape::Paged(key) => page(output, key, arguments.get("after"), limit),
    }))
}

/// Translates the exit codes of sysexits(3).
fn status_of(operation: &Operation, output: &CommandOutput) -> StatusCode {
    match output.exit {
        0 => StatusCode::OK,
        // A report about an unhealthy site is a successful reply.
        _ if operation.method == "GET" && !output.value.is_null() => StatusCode::OK,
        67 | 68 => StatusCode::NOT_FOUND,
        70 | 74 => StatusCode::INTERNAL_SERVER_ERROR,
        75 => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::CONFLICT,
    }
}

async fn read_arguments(operation: &Operation, mut request: Request) -> Result<Arguments, ApiError> {
    let Path(mut arguments) = request.extract_parts::<Path<Arguments>>().await.map_err(invalid)?;
    let Query(mut given) = request.extract_parts::<Query<Vec<(String, String)>>>().await.map_err(invalid)?;
    let body = axum::body::to_bytes(request.into_body(), BODY_BYTES_MAX).await.map_err(invalid)?;
    if !body.is_empty() {
        given.extend(
            serde_json::from_slice::<Arguments>(&body)
                .map_err(|error| invalid(format!("the body must be a JSON object of strings: {error}")))?,
        );
    }
    let parameters = operation.parameters();
    for (name, value) in given {
        if !parameters.iter().any(|known| known.name == name)
            || arguments.insert(name.clone(), value).is_some()
        {
            return Err(invalid(format!("the parameter {name:?} is unknown or repeated")));
        }
    }
    for parameter @ Parameter { name, is_required } in parameters {
        let problem = match (arguments.get(name), parameter.maximum()) {
            (None, _) if is_required => "is missing".to_owned(),
            (Some(text), Some(most)) if !text.parse().is_ok_and(|number| (1..=most).contains(&number)) => {
                format!("must be a number from 1 to {most}")
            }
            (Some(text), _) if !(1..=TEXT_CHARACTERS_MAX).contains(&text.chars().count()) => {
                format!("must have 1 to {TEXT_CHARACTERS_MAX} characters")
            }
            _ => continue,
        };
        return Err(invalid(format!("the parameter {name} {problem}")));
    }
    match arguments.get("user").filter(|user| user.contains(['*', '?'])) {
        Some(user) => Err(ApiError(StatusCode::NOT_FOUND, format!("there is no user {user}"))),
        None => Ok(arguments),
    }
}

/// The command prints a list, or an object whose keys become the field `name`.
fn page(output: CommandOutput, key: &[&str], after: Option<&String>, limit: usize) -> Value {
    let named = output.value.as_object().into_iter().flatten().map(|(name, item)| {
        let mut item = item.clone();
        item["name"] = name.as_str().into();
        item
    });
    let key_of = |item: &Value| {
        key.iter()
            .map(|field| item[field].as_str().map_or_else(|| item[field].to_string(), str::to_owned))
            .collect::<Vec<_>>()
            .join("-")
    };
    let all = output.value.as_array().into_iter().flatten().cloned().chain(named);
    let rest: BTreeMap<_, _> =
        all.map(|item| (key_of(&item), item)).filter(|(key, _)| Some(key) > after).collect();
    json!({
        "items": rest.values().take(limit).collect::<Vec<_>>(),
        "next": rest.keys().nth(limit - 1).filter(|_| rest.len() > limit),
        "warning": Some(output.error).filter(|text| !text.is_empty()),
    })
}

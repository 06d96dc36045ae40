//! The HTTP server on `listen.admin_http`: metrics, health checks, the dashboard, the console, the management API and
//! doveadm's. [`self_service`] has the part for `listen.jmap`.

pub mod access;
mod api;
mod backup_routes;
mod console;
mod dashboard;
mod doveadm;
mod guard;
mod helpdesk_routes;
mod listener;
mod openapi;
mod parameters;
mod redaction;
mod restore_routes;
mod route;
mod routes;
pub(crate) mod self_service;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{RawQuery, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use super::startup::Startup;
use crate::context::NodeContext;
use crate::context::health::ReadyFor;
use crate::context::tokens::Tokens;

pub(crate) use listener::listen;

/// Status 503, with the reason.
type Unavailable = (StatusCode, String);

fn unavailable(why: impl std::fmt::Display) -> Unavailable {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n"))
}

async fn running(startup: &Startup) -> Result<Arc<NodeContext>, Unavailable> {
    startup.running(Duration::ZERO).await.map_err(unavailable)
}

pub(super) fn routes(startup: Startup, tokens: &Arc<Tokens>) -> Router {
    let pages = Router::new()
        .route("/", get(dashboard::page))
        .route("/metrics", get(metrics))
        .route("/healthz", get("ok\n"))
        .route("/readyz", get(ready));
    access::guard(pages.with_state(startup.clone()), Arc::clone(tokens))
        .route("/console", get(console::console_page))
        .merge(doveadm::routes(startup.clone(), Arc::clone(tokens)))
        .nest(api::PREFIX, api::routes_for_tokens(startup, Arc::clone(tokens)))
}

async fn metrics(State(startup): State<Startup>, headers: HeaderMap) -> Result<Response, Unavailable> {
    let node = running(&startup).await?;
    crate::admin::health::refresh_metric(&node).await;
    Ok(metrics_reply(&headers, node.metrics_text()))
}

/// Replies with OpenMetrics, or with Prometheus's older format for a client that asks for only that.
pub(crate) fn metrics_reply(headers: &HeaderMap, mut text: String) -> Response {
    let accepted = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if !accepted.starts_with("text/plain") || accepted.contains("openmetrics") {
        return (
            [(header::CONTENT_TYPE, "application/openmetrics-text; version=1.0.0; charset=utf-8")],
            text,
        )
            .into_response();
    }
    // There, the suffix is part of a counter's name.
    for name in text.clone().lines().filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter"))
    {
        text = text.replace(&format!(" {name} "), &format!(" {name}_total "));
    }
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response()
}

/// 200 when this node can look users up and acknowledge a change. `?for=traffic` also requires that it
/// should get new clients.
async fn ready(
    State(startup): State<Startup>,
    RawQuery(query): RawQuery,
) -> Result<&'static str, Unavailable> {
    let is_for_traffic = query.unwrap_or_default().split('&').any(|parameter| parameter == "for=traffic");
    let purpose = if is_for_traffic { ReadyFor::Traffic } else { ReadyFor::Service };
    running(&startup).await?.check_ready(purpose).await.map_err(unavailable)?;
    Ok("ready\n")
}

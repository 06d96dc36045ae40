//! The HTTP server on `listen.admin_http`: `/metrics`, `/healthz`, `/readyz` and a status page.
//!
//! If `metrics.token` is set, every request needs it. Otherwise only loopback clients are accepted.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::server::NodeContext;
use crate::server::startup::Startup;

/// How long `/readyz` waits for the user databases. Reading a large file takes a second or two.
const USERS_WAIT: Duration = Duration::from_secs(5);

/// State shared by the handlers.
#[derive(Clone)]
struct HttpState {
    startup: Startup,
    token: Option<Arc<str>>,
}

/// Status 503, with the reason.
type Unavailable = (StatusCode, String);

fn unavailable(why: impl std::fmt::Display) -> Unavailable {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n"))
}

impl HttpState {
    async fn running(&self) -> Result<Arc<NodeContext>, Unavailable> {
        self.startup.running(Duration::ZERO).await.map_err(unavailable)
    }
}

/// Serves requests until the node has stopped.
pub async fn serve(
    listener: TcpListener,
    startup: Startup,
    token: Option<String>,
    mut end: watch::Receiver<bool>,
) {
    let shown = HttpState { startup, token: token.map(Into::into) };
    let router = Router::new()
        .route("/", get(status))
        .route("/metrics", get(metrics))
        .route("/healthz", get(health))
        .route("/readyz", get(ready))
        .layer(middleware::from_fn_with_state(shown.clone(), authorize))
        .with_state(shown)
        .into_make_service_with_connect_info::<SocketAddr>();
    let ended = async move {
        // A dropped sender also means that the node has stopped.
        let _ = end.wait_for(|end| *end).await;
    };
    if let Err(error) = axum::serve(listener, router).with_graceful_shutdown(ended).await {
        tracing::error!(%error, "the admin_http server failed");
    }
}

/// Requires the bearer token if one is configured, and a loopback address otherwise.
async fn authorize(
    State(shown): State<HttpState>,
    ConnectInfo(remote): ConnectInfo<SocketAddr>,
    request: Request,
    next: Next,
) -> Response {
    let given = request.headers().get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    let given = given.and_then(|value| value.strip_prefix("Bearer "));
    let knows =
        shown.token.as_deref().is_some_and(|token| given.is_some_and(|given| constant_time_eq(given, token)));
    if knows || (shown.token.is_none() && remote.ip().to_canonical().is_loopback()) {
        next.run(request).await
    } else {
        (StatusCode::UNAUTHORIZED, "send metrics.token as Authorization: Bearer\n").into_response()
    }
}

/// Compares two strings without leaking the position of the first difference through timing.
fn constant_time_eq(a: &str, b: &str) -> bool {
    a.len() == b.len() && a.bytes().zip(b.bytes()).fold(0, |all, (a, b)| all | (a ^ b)) == 0
}

async fn metrics(State(shown): State<HttpState>) -> Result<impl IntoResponse, Unavailable> {
    let text = shown.running().await?.metrics_text();
    Ok(([(header::CONTENT_TYPE, "application/openmetrics-text; version=1.0.0; charset=utf-8")], text))
}

/// Liveness check. It does not imply that the node can serve clients.
async fn health() -> &'static str {
    "ok\n"
}

/// 200 when this node can look users up and acknowledge a change.
async fn ready(State(shown): State<HttpState>) -> Result<&'static str, Unavailable> {
    let running = shown.running().await?;
    running.ready().map_err(unavailable)?;
    let users = tokio::time::timeout(USERS_WAIT, running.services.auth.check_readable()).await;
    users.map_err(|_| unavailable("the user database does not answer"))?.map_err(unavailable)?;
    Ok("ready\n")
}

async fn status(State(shown): State<HttpState>) -> Result<Html<String>, Unavailable> {
    let running = shown.running().await?;
    let rows: String = running
        .status_rows()
        .into_iter()
        .map(|(name, value)| format!("<tr><th>{}</th><td>{}</td></tr>", escape(&name), escape(&value)))
        .collect();
    Ok(Html(format!(
        "<!doctype html><meta charset=utf-8><title>Roost {0}</title>\
         <style>body{{font:16px sans-serif;margin:2em}}th{{text-align:left;padding-right:2em}}</style>\
         <h1>Roost {0}</h1><table>{rows}</table><p><a href=/metrics>metrics</a>",
        escape(&running.name)
    )))
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

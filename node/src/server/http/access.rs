//! Decides who may use `listen.admin_http`.
//!
//! The API always needs one of `api.tokens`. The other routes accept those for the whole site and `metrics.token`, and need none on
//! loopback unless `metrics.token` is set or a proxy has forwarded the request. A probe without a token gets only the
//! status.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use anyhow::{Result, ensure};
use axum::Router;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine};
use config::Config;

use crate::context::reach::Reach;
use crate::context::tokens::{ApiClient, Tokens, is_same};
use crate::frontend::key_files::KeyFiles;
use crate::server::options::search::secret;

const TOKEN_BYTES_MIN: usize = 8;
/// A request with one of these has passed a proxy, so it may come from any host.
const FORWARDING_FIELDS: [&str; 6] =
    ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip"];
const PROBES: [&str; 2] = ["/healthz", "/readyz"];
pub(super) const WRONG_TOKEN: &str = "the token is missing or wrong";

/// `token` is the name of a valid token.
pub(super) fn log_refusal(remote: IpAddr, token: Option<&str>, why: &str) {
    tracing::info!(token, why, remote = %remote.to_canonical(), "HTTP request refused");
}

/// Reads and checks the configured tokens.
pub fn load_tokens(config: &Config, keys: &KeyFiles) -> Result<Tokens> {
    let metrics =
        config.metrics.token.as_ref().map(|token| secret("metrics.token", &token.0, keys)).transpose()?;
    ensure!(
        metrics.as_deref().is_none_or(is_usable),
        "metrics.token needs {TOKEN_BYTES_MIN} or more printable characters, without spaces"
    );

    let mut api = Vec::<(String, ApiClient)>::new();
    for config::ApiToken { name, token, scope, users } in config.api.tokens.iter() {
        let token = match token {
            Some(token) => secret("api.tokens", token, keys)?,
            None => String::new(),
        };

        ensure!(
            is_usable(&token),
            "api.tokens: the token of {name:?} needs {TOKEN_BYTES_MIN} or more printable characters, without spaces"
        );
        ensure!(
            !api.iter().map(|(other, _)| other).chain(&metrics).any(|other| *other == token),
            "api.tokens: the token of {name:?} is used twice"
        );
        let reach = users.clone().map_or(Reach::Site, Reach::of_patterns);
        api.push((token, ApiClient { name: name.clone(), scope: *scope, reach }));
    }
    Ok(Tokens { metrics, api: api.into() })
}

fn is_usable(token: &str) -> bool {
    token.len() >= TOKEN_BYTES_MIN && token.bytes().all(|byte| byte.is_ascii_graphic())
}

pub(super) fn credentials<'a>(headers: &'a HeaderMap, scheme: &str) -> Option<&'a str> {
    let (name, value) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    name.eq_ignore_ascii_case(scheme).then_some(value.trim())
}

/// Protects routes other than the API.
pub(crate) fn guard(routes: Router, tokens: Arc<Tokens>) -> Router {
    routes.layer(middleware::from_fn_with_state(tokens, authorize))
}

async fn authorize(
    State(tokens): State<Arc<Tokens>>,
    ConnectInfo(remote): ConnectInfo<SocketAddr>,
    request: Request,
    next: Next,
) -> Response {
    // A browser can send a token only as a password.
    let login = credentials(request.headers(), "Basic")
        .and_then(|text| String::from_utf8(BASE64_STANDARD.decode(text).ok()?).ok());
    let given = credentials(request.headers(), "Bearer")
        .or_else(|| Some(login.as_ref()?.split_once(':')?.1))
        .unwrap_or_default();

    let is_forwarded = FORWARDING_FIELDS.iter().any(|name| request.headers().contains_key(*name));
    let is_local = remote.ip().to_canonical().is_loopback() && !is_forwarded;
    let is_allowed = tokens.metrics.as_ref().map_or(is_local, |token| is_same(token, given));
    if is_allowed || tokens.client(given).is_some_and(|client| client.reach.is_site()) {
        return next.run(request).await;
    }

    if given.is_empty() && PROBES.contains(&request.uri().path()) {
        let response = next.run(request).await;
        if response.status().is_success() {
            return response;
        }
        return (response.status(), "not ready; a request with a token gets the reason\n").into_response();
    }

    // A browser first asks without a token.
    if !given.is_empty() {
        log_refusal(remote.ip(), None, WRONG_TOKEN);
    }
    (
        StatusCode::UNAUTHORIZED,
        [(header::WWW_AUTHENTICATE, "Basic realm=\"Roost\"")],
        "send metrics.token as Authorization: Bearer\n",
    )
        .into_response()
}

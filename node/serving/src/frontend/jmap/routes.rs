//! The session, API, upload and download resources (RFC 8620 §2, §3, §6).

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Query, Request};
use axum::http::header::{self, CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_TYPE, HOST};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use bytes::Bytes;
use jmap::limits::REQUEST_BYTES_MAX;
use jmap::request::{Accounts as _, Problem};
use jmap::session::Session;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::json;
use tracing::Instrument as _;

use super::accounts::UserAccounts;
use super::effort::Effort;
use super::events;
use super::login::Caller;
use super::problem::Refusal;
use super::slots::{Slot, SlotKind};

const JSON: &str = "application/json";
const UNKNOWN_TYPE: &str = "application/octet-stream";

pub(super) fn router() -> Router {
    Router::new()
        .route("/.well-known/jmap", get(session))
        .route("/.well-known/jmap/", get(session))
        .route("/jmap/api", post(api))
        .route("/jmap/upload/{account}", post(upload))
        .route("/jmap/download/{account}/{blob}/", get(download))
        .route("/jmap/download/{account}/{blob}/{*name}", get(download))
        .route("/jmap/events", get(events::source))
        .fallback(async || Refusal::new(StatusCode::NOT_FOUND, "the session is at /.well-known/jmap"))
        .layer(middleware::from_fn(for_browsers))
}

/// Any page may call the API with credentials of its own. Those that the browser remembers are not allowed.
async fn for_browsers(request: Request, next: Next) -> Response {
    let mut response = if request.method() == Method::OPTIONS {
        let allowed = [
            (header::ACCESS_CONTROL_ALLOW_METHODS, "GET, POST"),
            (header::ACCESS_CONTROL_ALLOW_HEADERS, "Authorization, Content-Type, Last-Event-ID, *"),
            (header::ACCESS_CONTROL_MAX_AGE, "86400"),
        ];
        (StatusCode::NO_CONTENT, allowed).into_response()
    } else {
        next.run(request).await
    };

    let headers = response.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

/// A response body that keeps its request's slot until it is sent.
struct Held {
    content: Vec<u8>,
    _slot: Slot,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.content
    }
}

fn held(content: Vec<u8>, slot: Slot) -> Bytes {
    Bytes::from_owner(Held { content, _slot: slot })
}

impl Caller {
    fn take_slot(&self, kind: SlotKind) -> Result<Slot, Problem> {
        self.connection.service.slots.take(self.record.user.as_str(), kind)
    }

    /// `limit` names `bytes_max` in the session.
    async fn read_body(
        &self,
        headers: &HeaderMap,
        body: Body,
        bytes_max: usize,
        limit: &'static str,
    ) -> Result<Bytes, Refusal> {
        let announced =
            headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
        if announced.is_some_and(|length| length > bytes_max as u64) {
            return Err(Problem::Limit(limit).into());
        }

        let read =
            tokio::time::timeout(self.connection.body_timeout, axum::body::to_bytes(body, bytes_max)).await;
        let read = read.map_err(|_| Refusal::new(StatusCode::REQUEST_TIMEOUT, "the body took too long"))?;
        // After any other failure, the client is gone.
        read.map_err(|_| Problem::Limit(limit).into())
    }

    fn base_url(&self, headers: &HeaderMap) -> Result<String, Refusal> {
        if let Some(url) = &self.connection.service.url {
            return Ok(url.clone());
        }
        let host = headers.get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
        let host =
            host.ok_or_else(|| Refusal::new(StatusCode::BAD_REQUEST, "the request needs a Host field"))?;
        Ok(format!("{}://{host}", if self.facts.tls { "https" } else { "http" }))
    }
}

async fn session(caller: Caller, headers: HeaderMap) -> Result<Response, Refusal> {
    let _slot = caller.take_slot(SlotKind::Request)?;
    let base = caller.base_url(&headers)?;
    let options = Arc::clone(&caller.connection.service.options);
    let accounts = UserAccounts::new(caller);

    let session = Session {
        options: &options,
        base: &base,
        own: accounts.own(),
        shared: accounts.shared().await,
        state: accounts.session_state(),
    };
    Ok(([(CONTENT_TYPE, JSON)], session.encode()).into_response())
}

async fn api(caller: Caller, headers: HeaderMap, body: Body) -> Result<Response, Refusal> {
    let slot = caller.take_slot(SlotKind::Request)?;
    let text = caller.read_body(&headers, body, REQUEST_BYTES_MAX, "maxSizeRequest").await?;
    let media_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
    if !media_type.is_some_and(|media_type| media_type.trim().eq_ignore_ascii_case(JSON)) {
        return Err(Problem::NotJson(format!("the Content-Type is not {JSON}")).into());
    }
    let effort = Effort::of_json(text.len());
    let request = effort.run(|| jmap::request::Request::parse(&text, &caller.connection.service.options))?;
    drop(text);

    let writes = request.writes();
    let run = async move {
        let accounts = UserAccounts::new(caller);
        let response = effort.drive(request.run(&accounts, accounts.session_state(), &slot.response)).await;
        Effort::of_json(slot.response.bytes())
            .run(move || held(serde_json::to_vec(&response).unwrap_or_default(), slot))
    };

    // A client that leaves ends a read, but must not interrupt the steps of a change.
    let response = if writes { tokio::spawn(run.in_current_span()).await } else { Ok(run.await) };
    let response = response.map_err(|_| {
        Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, "the outcome of the request is unknown")
    })?;
    Ok(([(CONTENT_TYPE, JSON)], response).into_response())
}

async fn upload(
    caller: Caller,
    Path(account): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Refusal> {
    let _slot = caller.take_slot(SlotKind::Upload)?;
    let bytes_max = caller.connection.service.options.message_bytes_max;
    let content = caller.read_body(&headers, body, bytes_max, "maxSizeUpload").await?;

    let size = content.len();
    let blob = UserAccounts::new(caller).upload(&account, content.into()).await?;
    let media_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or(UNKNOWN_TYPE);
    let uploaded = json!({ "accountId": account, "blobId": blob, "type": media_type, "size": size });
    Ok(([(CONTENT_TYPE, JSON)], uploaded.to_string()).into_response())
}

#[derive(Deserialize)]
struct DownloadPath {
    account: String,
    blob: String,
    #[serde(default)]
    name: String,
}

#[derive(Deserialize)]
struct DownloadQuery {
    #[serde(rename = "type")]
    media_type: Option<String>,
}

/// The caller chooses the type, so a browser must save the content instead of showing it.
async fn download(
    caller: Caller,
    Path(path): Path<DownloadPath>,
    Query(query): Query<DownloadQuery>,
) -> Result<Response, Refusal> {
    let mut slot = caller.take_slot(SlotKind::Request)?;
    let accounts = UserAccounts::new(caller);
    // The size of a blob is known only once it has been read.
    let content = loop {
        let content = accounts.download(&path.account, &path.blob).await?;
        let content = content.ok_or_else(|| Refusal::new(StatusCode::NOT_FOUND, "there is no such blob"))?;
        if let Some(content) = slot.admit(content).await {
            break content;
        }
    };

    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    let name = utf8_percent_encode(&path.name, ESCAPED);
    let media_type =
        query.media_type.filter(|given| !given.is_empty() && HeaderValue::from_str(given).is_ok());
    let fields = [
        (CONTENT_TYPE, media_type.unwrap_or_else(|| UNKNOWN_TYPE.to_owned())),
        (CONTENT_DISPOSITION, format!("attachment; filename*=UTF-8''{name}")),
        (header::CONTENT_SECURITY_POLICY, "sandbox; default-src 'none'".to_owned()),
        (header::CACHE_CONTROL, "private, immutable, max-age=31536000".to_owned()),
        (header::VARY, "Authorization".to_owned()),
    ];
    Ok((fields, held(content, slot)).into_response())
}

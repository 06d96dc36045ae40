//! The event source (RFC 8620 §7.3).
//!
//! An event's id is a hash of all states, so `Last-Event-ID` works at any node. The stream ends when one of its accounts
//! moves or the user's subscriptions to shared mailboxes change, and the client reconnects.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Query;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderName, StatusCode};
use axum::response::{IntoResponse, Response};
use futures::StreamExt as _;
use futures::stream::{self, BoxStream, SelectAll};
use jmap::{States, Subscriptions};
use serde::Deserialize;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tokio::sync::watch;

use super::accounts::{OPENED_AT_ONCE, UserAccounts};
use super::login::Caller;
use super::owner::{Action, Outcome, unavailable};
use super::problem::Refusal;
use crate::frontend::connection::stopped;

const PING_MAX_S: u64 = 300;
/// Without pings, a comment is sent this often. A proxy notices that its client has left only when it writes.
const COMMENT_EVERY: Duration = Duration::from_secs(20);
const COMMENT: &str = ":\n\n";

#[derive(Deserialize)]
pub(super) struct Parameters {
    types: Option<String>,
    closeafter: Option<String>,
    #[serde(default)]
    ping: u64,
}

/// By account id.
type AllStates = BTreeMap<String, States>;

/// An account's id with its new states, or with `None` at the end.
type Changes = BoxStream<'static, (String, Option<States>)>;

struct EventSource {
    changes: SelectAll<Changes>,
    /// What the client knows.
    known: AllStates,
    /// `None` stands for all types.
    types: Option<Vec<String>>,
    closes_after_state: bool,
    ping_s: u64,
    stopping: watch::Receiver<bool>,
    /// The text to send before any change.
    first: Option<String>,
    has_ended: bool,
}

pub(super) async fn source(
    caller: Caller,
    Query(parameters): Query<Parameters>,
    headers: HeaderMap,
) -> Result<Response, Refusal> {
    let closes_after_state = match parameters.closeafter.as_deref() {
        Some("state") => true,
        Some("no") | None => false,
        Some(_) => return Err(Refusal::new(StatusCode::BAD_REQUEST, "closeafter is state or no")),
    };
    let mut source = EventSource {
        changes: SelectAll::new(),
        known: AllStates::new(),
        types: parameters
            .types
            .filter(|types| types != "*")
            .map(|types| types.split(',').map(str::to_owned).collect()),
        closes_after_state,
        ping_s: parameters.ping.min(PING_MAX_S),
        stopping: caller.connection.stopping.clone(),
        // A comment makes proxies pass the response's head on.
        first: Some(COMMENT.to_owned()),
        has_ended: false,
    };

    let accounts = UserAccounts::new(caller);
    source.add(accounts.watch(accounts.own().id, Subscriptions::new()).await?);

    // They are read after the first watch has begun, so that it notices any later change.
    let subscriptions = accounts.subscriptions().await?;
    let others = stream::iter(accounts.other_ids().await)
        .map(|id| accounts.watch(id, subscriptions.clone()))
        .buffered(OPENED_AT_ONCE);
    for watched in others.collect::<Vec<_>>().await.into_iter().flatten() {
        source.add(watched);
    }

    // Many clients send no id when they reconnect. One that waits for a single change would never get to wait.
    if headers.get("last-event-id").map_or(!closes_after_state, |last| *last != source.event_id()) {
        source.first = Some(source.state_event(&source.known));
        source.has_ended = closes_after_state;
    }
    let events = stream::unfold(source, async |mut source: EventSource| {
        Some((Ok::<_, Infallible>(source.next().await?), source))
    });
    let fields = [(CONTENT_TYPE, "text/event-stream"), (HeaderName::from_static("x-accel-buffering"), "no")];
    Ok((fields, Body::from_stream(events)).into_response())
}

struct Watched {
    id: String,
    states: States,
    later: BoxStream<'static, States>,
}

impl UserAccounts {
    async fn watch(&self, id: String, subscriptions: Subscriptions) -> jmap::Result<Watched> {
        let outcome = self.perform_with(subscriptions, &id, Action::Watch, Vec::new()).await?;
        let Outcome::Watching(Some(mut later)) = outcome else {
            return Err(unavailable("the owner sends no states"));
        };
        let states = later.next().await.ok_or_else(|| unavailable("the account has moved"))?;
        Ok(Watched { id, states, later })
    }
}

impl EventSource {
    fn add(&mut self, Watched { id, states, later }: Watched) {
        self.known.insert(id.clone(), self.wanted(states));
        self.changes.push(
            later.map(Some).chain(stream::iter([None])).map(move |states| (id.clone(), states)).boxed(),
        );
    }

    fn wanted(&self, mut states: States) -> States {
        states.retain(|name, _| self.types.as_ref().is_none_or(|types| types.contains(name)));
        states
    }

    fn event_id(&self) -> String {
        hex::encode(&Sha256::digest(json!(self.known).to_string())[..12])
    }

    fn state_event(&self, changed: &AllStates) -> String {
        format!(
            "event: state\nid: {}\ndata: {}\n\n",
            self.event_id(),
            json!({ "@type": "StateChange", "changed": changed })
        )
    }

    async fn next(&mut self) -> Option<String> {
        if self.first.is_some() || self.has_ended {
            return self.first.take();
        }

        let ping_at = crate::time::now() + Duration::from_secs(self.ping_s);
        let comment_at = crate::time::now() + COMMENT_EVERY;
        loop {
            let (id, states) = tokio::select! {
                change = self.changes.next() => change?,
                () = tokio::time::sleep_until(ping_at.into()), if self.ping_s > 0 => {
                    return Some(format!("event: ping\ndata: {}\n\n", json!({ "interval": self.ping_s })));
                }
                () = tokio::time::sleep_until(comment_at.into()), if self.ping_s == 0 => return Some(COMMENT.to_owned()),
                () = stopped(&mut self.stopping) => return None,
            };

            let mut changed = self.wanted(states?);
            let before = self.known.insert(id.clone(), changed.clone()).unwrap_or_default();
            changed.retain(|name, state| before.get(name) != Some(state));
            if !changed.is_empty() {
                self.has_ended = self.closes_after_state;
                return Some(self.state_event(&[(id, changed)].into()));
            }
        }
    }
}

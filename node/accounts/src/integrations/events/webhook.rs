//! The queue of one webhook, and the jobs that post its events.
//!
//! Invariants:
//! - An event stays queued until the receiver accepts or rejects it, or the queue overflows.
//! - One user's events are posted in order. Users take turns, so one user's flood or failing event does not
//!   stop the others.
//! - The queue is saved at shutdown, and every few seconds while there is a backlog.

use std::collections::{HashMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use config::EventKind;
use hmac::{Hmac, KeyInit as _, Mac as _};
use http_client::{HttpEndpoint, HttpRequest};
use jobs::{Job, Next, Runner, Trigger};
use nfs_compat::Fs;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::telemetry::metrics::Metrics;

const CONNECTIONS: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);
const SAVE_INTERVAL: Duration = Duration::from_secs(5);

pub struct WebhookOptions {
    pub endpoint: HttpEndpoint,
    pub events: Vec<EventKind>,
    pub secret: Option<String>,
    pub events_max: usize,
    /// The directory and name of the file for pending events, which has one JSON object in each line.
    pub directory: PathBuf,
    pub file: String,
}

pub struct Webhook {
    options: WebhookOptions,
    fs: Arc<dyn Fs>,
    metrics: Arc<Metrics>,
    queue: Mutex<PendingEvents>,
    /// One permit for each user in `turns`. It is closed at shutdown.
    ready: Semaphore,
    /// Whether the file has events. Locked while it is written.
    has_saved: Mutex<bool>,
}

#[derive(Default)]
struct PendingEvents {
    by_user: HashMap<String, VecDeque<Arc<str>>>,
    /// The users in `by_user` whose first event is not being posted.
    turns: VecDeque<String>,
    len: usize,
    is_unsaved: bool,
    is_failing: bool,
}

/// One connection to the receiver. Its failures show in the metrics, and are no trouble of this node.
struct PostEvents {
    hook: Arc<Webhook>,
    delay: Duration,
}

#[async_trait]
impl Job for PostEvents {
    fn name(&self) -> String {
        format!("post events to {}", self.hook.options.endpoint.host)
    }

    fn trigger(&self) -> Trigger {
        Trigger::always()
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let hook = &self.hook;
        let Ok(turn) = hook.ready.acquire().await else { return Ok(Next::Never) };
        turn.forget();
        let Some(user) = hook.queue.lock().turns.pop_front() else { return Ok(Next::OnTrigger) };

        let mut event = hook.queue.lock().by_user.get(&user).and_then(VecDeque::front).cloned();
        if let Some(body) = event.clone() {
            let hook = Arc::clone(hook);
            if tokio::task::spawn_blocking(move || hook.post(&body)).await.unwrap_or(false) {
                self.delay = RETRY_MIN;
            } else {
                // The user keeps the turn meanwhile, so that no other connection repeats the event.
                tokio::time::sleep(self.delay).await;
                event = None;
                self.delay = RETRY_MAX.min(self.delay * 2);
            }
        }
        hook.end_turn(user, event);
        Ok(Next::OnTrigger)
    }
}

struct SaveEvents(Arc<Webhook>);

#[async_trait]
impl Job for SaveEvents {
    fn name(&self) -> String {
        format!("save the events for {}", self.0.options.endpoint.host)
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(SAVE_INTERVAL)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        if self.0.ready.is_closed() {
            return Ok(Next::Never);
        }
        self.0.save().await;
        Ok(Next::OnTrigger)
    }
}

impl Webhook {
    pub fn start(
        options: WebhookOptions,
        fs: Arc<dyn Fs>,
        metrics: Arc<Metrics>,
        jobs: &Runner,
    ) -> nfs_compat::Result<Arc<Self>> {
        fs.create_dir_all(&options.directory)?;
        let saved = match fs.read(&options.directory.join(&options.file), 1 << 32) {
            Err(error) if error.is_not_found() => Vec::new(),
            read => read?,
        };

        let hook = Arc::new(Self {
            options,
            fs,
            metrics,
            queue: Mutex::default(),
            ready: Semaphore::new(0),
            has_saved: Mutex::new(!saved.is_empty()),
        });
        hook.count("dropped", 0);
        hook.resize(&mut hook.queue.lock(), 0);

        for line in String::from_utf8_lossy(&saved).lines() {
            match serde_json::from_str::<serde_json::Value>(line).unwrap_or_default()["user"].as_str() {
                Some(user) => hook.push(user, line.into()),
                None => hook.count("dropped", 1),
            }
        }

        for _ in 0..CONNECTIONS {
            jobs.start(PostEvents { hook: Arc::clone(&hook), delay: RETRY_MIN });
        }
        jobs.start(SaveEvents(Arc::clone(&hook)));
        Ok(hook)
    }

    pub(super) fn wants(&self, kind: EventKind) -> bool {
        self.options.events.contains(&kind)
    }

    pub(super) fn count(&self, result: &'static str, events: usize) {
        self.metrics
            .webhook_events
            .get_or_create(&[("receiver", self.options.endpoint.host.clone()), ("result", result.to_owned())])
            .inc_by(events as u64);
    }

    fn resize(&self, queue: &mut PendingEvents, by: isize) {
        queue.len = queue.len.saturating_add_signed(by);
        queue.is_unsaved = true;
        self.metrics
            .webhook_queue
            .get_or_create(&[("receiver", self.options.endpoint.host.clone())])
            .inc_by(by as i64);
    }

    pub(super) fn push(&self, user: &str, event: Arc<str>) {
        let queue = &mut *self.queue.lock();
        if queue.len >= self.options.events_max {
            // The user with the longest backlog loses its older half, which keeps this search rare.
            let longest = queue.by_user.values_mut().max_by_key(|events| events.len());
            let dropped = longest.map_or(0, |events| events.drain(..events.len().div_ceil(2)).count());
            self.resize(queue, -(dropped as isize));
            self.count("dropped", dropped);
        }

        let events = queue.by_user.entry(user.to_owned()).or_insert_with(|| {
            queue.turns.push_back(user.to_owned());
            self.ready.add_permits(1);
            VecDeque::new()
        });
        events.push_back(event);
        self.resize(queue, 1);
    }

    fn end_turn(&self, user: String, done: Option<Arc<str>>) {
        let queue = &mut *self.queue.lock();
        let Some(mut events) = queue.by_user.remove(&user) else { return };
        if events.pop_front_if(|first| Some(&*first) == done.as_ref()).is_some() {
            self.resize(queue, -1);
        }
        if !events.is_empty() {
            queue.by_user.insert(user.clone(), events);
            queue.turns.push_back(user);
            self.ready.add_permits(1);
        }
    }

    /// Returns false if the event must be retried. Blocking.
    fn post(&self, body: &str) -> bool {
        let WebhookOptions { endpoint, secret, .. } = &self.options;
        let mac =
            secret.as_ref().and_then(|secret| Hmac::<sha2::Sha256>::new_from_slice(secret.as_bytes()).ok());
        let signature =
            mac.map(|mac| format!("sha256={}", hex::encode(mac.chain_update(body).finalize().into_bytes())));
        let header = signature.as_deref().map(|value| ("X-Roost-Signature", value));
        let request = HttpRequest {
            headers: header.as_slice(),
            body: Some(("application/json", body.to_owned())),
            ..HttpRequest::default()
        };

        let status = endpoint.send(&request, TIMEOUT).map(|(status, _)| status);
        let result = match status {
            Ok(200..300) => "sent",
            Ok(408 | 429 | 500..) | Err(_) => "retried",
            Ok(_) => "rejected",
        };
        self.count(result, 1);

        let was_failing = std::mem::replace(&mut self.queue.lock().is_failing, result != "sent");
        if result != "sent" && !was_failing {
            let why = status.map_or_else(|error| error.to_string(), |status| format!("status {status}"));
            tracing::warn!(receiver = endpoint.host, result, why, "a webhook does not accept events");
        }
        result != "retried"
    }

    async fn save(self: &Arc<Self>) {
        let this = Arc::clone(self);
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || this.write_file()).await {
            self.queue.lock().is_unsaved = true;
            tracing::warn!(%error, "cannot save the pending webhook events");
        }
    }

    fn write_file(&self) -> nfs_compat::Result<()> {
        let mut has_saved = self.has_saved.lock();
        let mut queue = self.queue.lock();
        if !std::mem::take(&mut queue.is_unsaved) || (queue.len == 0 && !*has_saved) {
            return Ok(());
        }
        let events: Vec<Arc<str>> = queue.by_user.values().flatten().cloned().collect();
        drop(queue);

        nfs_compat::publish(
            &*self.fs,
            &self.options.directory,
            &self.options.file,
            events.join("\n").as_bytes(),
        )?;
        *has_saved = !events.is_empty();
        Ok(())
    }

    pub(super) async fn stop(self: &Arc<Self>) {
        self.ready.close();
        self.save().await;
    }
}

//! Turns committed changes into JSON events for webhooks and Lua.
//!
//! Publishing only adds to a bounded queue, so it never delays mail. One task then reads the header fields of
//! the messages, and passes the events to the queue of each webhook.

mod webhook;

use std::sync::Arc;
use std::time::Duration;

use account::snapshot::Changes;
use account::{Fields, MailboxView, MessageView, Reader};
use async_trait::async_trait;
use chrono::{DateTime, SecondsFormat};
use config::EventKind;
use jobs::{Job, Next, Runner, Trigger};
use model::MailboxName;
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};

use crate::integrations::hooks::Hooks;
use crate::time;
pub use webhook::{Webhook, WebhookOptions};

/// Changes that can wait for their header fields.
const CHANGES_MAX: usize = 50_000;
const BATCH: usize = 1000;
const FIELD_BYTES_MAX: usize = 2000;
/// How long a stopping node waits for header fields.
const STOP_WAIT: Duration = Duration::from_secs(5);

pub struct Receivers {
    pub hooks: Vec<Arc<Webhook>>,
    pub script: Option<Arc<Hooks>>,
}

impl Receivers {
    fn script(&self) -> Option<&Hooks> {
        self.script.as_deref().filter(|script| script.wants_events())
    }

    fn want(&self, kind: EventKind) -> bool {
        self.script().is_some() || self.hooks.iter().any(|hook| hook.wants(kind))
    }
}

pub struct EventQueue {
    receivers: Arc<Receivers>,
    sender: mpsc::Sender<QueuedChange>,
}

/// The changes to the messages of one mailbox.
pub struct MessageChanges {
    pub mailbox: MailboxName,
    pub old: Arc<MailboxView>,
    pub new: Arc<MailboxView>,
    pub changes: Changes,
    pub reader: Reader,
}

enum QueuedChange {
    Event(EventOrigin, EventKind, Value),
    Messages(EventOrigin, Box<MessageChanges>),
    /// Dropped when all earlier changes are in the webhooks' queues.
    Flush(oneshot::Sender<()>),
}

struct EventOrigin {
    user: String,
    unix_us: u64,
}

impl EventOrigin {
    fn now(user: &str) -> Self {
        Self { user: user.to_owned(), unix_us: time::unix_us() }
    }

    /// Adds the fields that all events have, and queues the event for the webhooks that want it.
    fn send(&self, receivers: &Receivers, kind: EventKind, mut event: Value) {
        let time = DateTime::from_timestamp_micros(self.unix_us as i64).unwrap_or_default();
        event["id"] = hex::encode(rand::random::<[u8; 16]>()).into();
        event["event"] = kind.name().into();
        event["time"] = time.to_rfc3339_opts(SecondsFormat::Millis, true).into();
        event["user"] = self.user.as_str().into();

        let body: Arc<str> = event.to_string().into();
        for hook in receivers.hooks.iter().filter(|hook| hook.wants(kind)) {
            hook.push(&self.user, Arc::clone(&body));
        }
        if let Some(script) = receivers.script() {
            script.on_event(event);
        }
    }
}

struct DispatchEvents {
    changes: mpsc::Receiver<QueuedChange>,
    receivers: Arc<Receivers>,
}

#[async_trait]
impl Job for DispatchEvents {
    fn name(&self) -> String {
        "prepare events for their receivers".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::always()
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let Some(change) = self.changes.recv().await else { return Ok(Next::Never) };
        match change {
            QueuedChange::Event(origin, kind, event) => origin.send(&self.receivers, kind, event),
            QueuedChange::Messages(origin, messages) => {
                let receivers = Arc::clone(&self.receivers);
                if let Err(error) =
                    tokio::task::spawn_blocking(move || messages.send(&origin, &receivers)).await
                {
                    tracing::warn!(%error, "cannot prepare webhook events");
                }
            }
            QueuedChange::Flush(done) => drop(done),
        }
        Ok(Next::OnTrigger)
    }
}

impl EventQueue {
    pub fn start(receivers: Arc<Receivers>, jobs: &Runner) -> Arc<Self> {
        let (sender, changes) = mpsc::channel(CHANGES_MAX);
        jobs.start(DispatchEvents { changes, receivers: Arc::clone(&receivers) });
        Arc::new(Self { receivers, sender })
    }

    pub fn is_active(&self) -> bool {
        !self.receivers.hooks.is_empty() || self.receivers.script().is_some()
    }

    pub fn wants(&self, kind: EventKind) -> bool {
        self.receivers.want(kind)
    }

    pub fn publish(&self, kind: EventKind, user: &str, fields: impl FnOnce() -> Value) {
        if self.wants(kind) {
            self.enqueue(QueuedChange::Event(EventOrigin::now(user), kind, fields()), &[(kind, 1)]);
        }
    }

    pub fn publish_messages(&self, user: &str, messages: MessageChanges) {
        let counts = messages.by_kind().map(|(kind, _, uids)| (kind, uids.len()));
        if counts.iter().any(|(kind, count)| *count > 0 && self.wants(*kind)) {
            self.enqueue(QueuedChange::Messages(EventOrigin::now(user), Box::new(messages)), &counts);
        }
    }

    fn enqueue(&self, change: QueuedChange, counts: &[(EventKind, usize)]) {
        if self.sender.try_send(change).is_err() {
            for (kind, count) in counts {
                for hook in self.receivers.hooks.iter().filter(|hook| hook.wants(*kind)) {
                    hook.count("dropped", *count);
                }
            }
        }
    }

    /// Saves the pending events for the next start.
    pub async fn stop(&self) {
        let (done, flushed) = oneshot::channel();
        let _ = tokio::time::timeout(STOP_WAIT, async {
            (self.sender.send(QueuedChange::Flush(done)).await.is_ok(), flushed.await)
        })
        .await;
        futures::future::join_all(self.receivers.hooks.iter().map(Webhook::stop)).await;
    }
}

impl MessageChanges {
    fn by_kind(&self) -> [(EventKind, &MailboxView, &[model::Uid]); 3] {
        let Changes { expunged, added, changed } = &self.changes;
        [
            (EventKind::MessageExpunged, &self.old, expunged),
            (EventKind::MessageNew, &self.new, added),
            (EventKind::FlagsChanged, &self.new, changed),
        ]
    }

    fn send(&self, origin: &EventOrigin, receivers: &Receivers) {
        for (kind, view, uids) in self.by_kind().into_iter().filter(|(kind, ..)| receivers.want(*kind)) {
            for uids in uids.chunks(BATCH) {
                let messages: Vec<MessageView> = uids.iter().copied().filter_map(view.finder()).collect();
                let headers = self.reader.headers(
                    time::wall(),
                    view.id,
                    &messages,
                    Fields::named(["message-id", "from", "subject"]),
                );
                // An unreadable message is announced without its header fields.
                for (message, header) in messages.iter().zip(headers) {
                    origin.send(receivers, kind, self.event(message, &header.unwrap_or_default()));
                }
            }
        }
    }

    fn event(&self, message: &MessageView, header: &[u8]) -> Value {
        let field = |name: &str| {
            message::header::fields_named(header, name.as_bytes())
                .next()
                .map(|field| message::words::decode(field.unfolded(FIELD_BYTES_MAX).trim_ascii()))
        };
        let keywords = message.keywords.as_deref().unwrap_or_default().iter().map(model::Keyword::as_str);
        let flags: Vec<&str> =
            message.flags.iter().map(|flag| -> &str { flag.as_str() }).chain(keywords).collect();
        json!({
            "mailbox": self.mailbox.as_str(), "uidvalidity": self.new.uid_validity.get(), "uid": message.uid.get(),
            "message_id": field("message-id"), "from": field("from"), "subject": field("subject"),
            "flags": flags, "unseen": self.new.unseen,
        })
    }
}

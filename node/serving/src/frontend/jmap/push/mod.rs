//! Sends the pushes of JMAP subscriptions (RFC 8620 §7.2), from the node and the site where a change was made.
//!
//! Invariants:
//! - Each attempt first checks that the subscription exists, and that its credentials are still valid.
//! - A URL gets nothing but its verification code until the client has returned that code.
//! - One account has at most [`REQUESTS_OF_ACCOUNT_MAX`] requests under way, so its slow URLs delay only its own pushes.

mod crypto;

use std::sync::Arc;
use std::time::Duration;

use account::Snapshot;
use async_trait::async_trait;
use auth::app_password::AppPassword;
use auth::authenticator::standing::MarkScope;
use auth::passdb::Network;
use auth::{Authenticator, Unavailable};
use http_client::{PublicClient, TlsConfig, is_public};
use jmap::States;
use jmap::push::{CredentialKind, PushCredential, PushKeys, PushSubscription, changed_states};
use jobs::{Job, Next, Runner, Trigger};
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use crate::accounts::observers::pushes::PendingPush;
use crate::accounts::observers::pushes::PushQueue;
use crate::services::Services;
use crate::time;
use crypto::DeviceKeys;
pub use crypto::ServerKey;

const REQUESTS_MAX: usize = 128;
const REQUESTS_OF_ACCOUNT_MAX: usize = 2;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The changes of this long become one push.
const PAUSE: Duration = Duration::from_secs(1);
/// Before each attempt.
const DELAYS: [Duration; 3] = [Duration::ZERO, Duration::from_secs(2), Duration::from_secs(10)];
/// How long a push service keeps a push for a device that is off.
const TTL_S: u32 = 86_400;

pub struct PushOptions {
    pub key: ServerKey,
    pub contact: String,
    pub allowed_networks: Vec<Network>,
    pub tls: TlsConfig,
}

pub(super) struct Pusher {
    key: ServerKey,
    contact: String,
    client: Arc<PublicClient>,
    auth: Arc<Authenticator>,
    requests: Semaphore,
}

enum Attempt {
    Done,
    /// The subscription has ended.
    Ended,
    Refused(String),
    /// Another attempt may succeed.
    Failed(String),
}

struct SendPushes {
    pusher: Arc<Pusher>,
    queue: Arc<PushQueue>,
}

#[async_trait]
impl Job for SendPushes {
    fn name(&self) -> String {
        "send JMAP's pushes".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::always()
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        for account in self.queue.next().await {
            let pusher = Arc::clone(&self.pusher);
            let queue = Arc::clone(&self.queue);
            tokio::spawn(async move {
                while let Some(push) = queue.take(account) {
                    pusher.send_all(push).await;
                    tokio::time::sleep(PAUSE).await;
                }
            });
        }
        Ok(Next::OnTrigger)
    }
}

impl Pusher {
    pub(super) fn start(options: PushOptions, services: &Services, jobs: &Runner) -> Arc<Self> {
        let PushOptions { key, contact, allowed_networks, tls } = options;
        let is_allowed = move |address| {
            is_public(address) || allowed_networks.iter().any(|network| network.contains(address))
        };
        let pusher = Arc::new(Self {
            key,
            contact,
            client: Arc::new(PublicClient::new(&tls, is_allowed)),
            auth: Arc::clone(&services.auth),
            requests: Semaphore::new(REQUESTS_MAX),
        });

        if let Some(queue) = services.registry.context().pushes.clone() {
            jobs.start(SendPushes { pusher: Arc::clone(&pusher), queue });
        }
        pusher
    }

    pub(super) fn public_key(&self) -> String {
        self.key.public()
    }

    pub(super) fn check(&self, url: &str, keys: Option<&PushKeys>) -> jmap::Result<()> {
        self.client.origin(url).map_err(|why| jmap::Error::invalid_property("url", why))?;
        if keys.is_some_and(|keys| DeviceKeys::parse(keys).is_none()) {
            return Err(jmap::Error::invalid_property(
                "keys",
                "p256dh is a point on P-256, and auth has 16 bytes",
            ));
        }
        Ok(())
    }

    /// See [`PushCredential::mark`].
    pub(super) async fn mark(&self, login: &str, kind: CredentialKind) -> Result<String, Unavailable> {
        let scope =
            if kind == CredentialKind::Password { MarkScope::AccessAndPassword } else { MarkScope::Access };
        Ok(self.key.conceal(&self.auth.login_mark(login, "jmap", scope).await?))
    }

    async fn is_valid(&self, credential: &PushCredential, snapshot: &Snapshot) -> Result<bool, Unavailable> {
        if let CredentialKind::AppPassword(id) = credential.kind {
            let mut all =
                snapshot.metadata.app_passwords.values().flat_map(|stored| serde_json::from_slice(stored));
            if !all.any(|password: AppPassword| password.id() == id && !password.is_expired(time::unix_s())) {
                return Ok(false);
            }
        }
        Ok(self.mark(&credential.login, credential.kind).await? == credential.mark)
    }

    async fn send_all(&self, push: PendingPush) {
        let account = &push.account;
        let changed = changed_states([&push.before, &push.after], account.generation(), &account.user);
        let earlier = PushSubscription::all_of(&push.before);
        let requests = Semaphore::new(REQUESTS_OF_ACCOUNT_MAX);

        let sends = PushSubscription::all_of(&push.after).into_iter().filter_map(|(id, subscription)| {
            let message = match subscription.is_verified {
                true => state_change(&account.id.to_string(), &changed, subscription.types.as_deref())?,
                false if earlier.contains_key(&id) => return None,
                false => json!({
                    "@type": "PushVerification", "pushSubscriptionId": id, "verificationCode": subscription.verification_code,
                }),
            };
            Some(self.send(&push, id, message, &requests))
        });
        futures::future::join_all(sends).await;
    }

    async fn send(&self, push: &PendingPush, id: String, message: Value, requests: &Semaphore) {
        let account = &push.account;
        for delay in DELAYS {
            tokio::time::sleep(delay).await;
            let own_turn = requests.acquire().await;
            let turn = self.requests.acquire().await;
            let snapshot = account.snapshot().unwrap_or_else(|| Arc::clone(&push.after));
            let attempt = self.attempt(&snapshot, &id, &message).await;
            drop((turn, own_turn));

            match attempt {
                Attempt::Done => return,
                Attempt::Refused(why) => {
                    return tracing::info!(user = account.user, id, why, "a push was refused");
                }
                Attempt::Failed(why) => {
                    tracing::info!(user = account.user, id, why, "an attempt to push has failed")
                }
                Attempt::Ended => {
                    // After a failure, the next change finds it ended again.
                    let _ = account.request(PushSubscription::removal(&id).into()).await;
                    return tracing::info!(user = account.user, id, "a push subscription has ended");
                }
            }
        }
    }

    async fn attempt(&self, snapshot: &Snapshot, id: &str, message: &Value) -> Attempt {
        let Some(subscription) = PushSubscription::all_of(snapshot).remove(id) else { return Attempt::Done };
        match self.is_valid(&subscription.credential, snapshot).await {
            Ok(true) if subscription.expires_s > time::unix_s() => {}
            Ok(_) => return Attempt::Ended,
            Err(Unavailable(why)) => return Attempt::Failed(why),
        }

        match self.post(subscription, message).await {
            Ok(200..300) => Attempt::Done,
            Ok(404 | 410) => Attempt::Ended,
            Ok(status @ (429 | 500..)) => Attempt::Failed(format!("the push service replies {status}")),
            Ok(status) => Attempt::Refused(format!("the push service replies {status}")),
            Err(why) => Attempt::Failed(why),
        }
    }

    async fn post(&self, subscription: PushSubscription, message: &Value) -> Result<u16, String> {
        let origin = self.client.origin(&subscription.url)?;
        let mut headers = vec![
            ("Content-Type", "application/json".to_owned()),
            ("TTL", TTL_S.to_string()),
            ("Authorization", self.key.authorization(&origin, &self.contact, time::unix_s())),
        ];

        let mut body = message.to_string().into_bytes();
        if let Some(keys) = &subscription.keys {
            body = DeviceKeys::parse(keys)
                .and_then(|keys| keys.encrypt(&body))
                .ok_or("the device's keys are invalid")?;
            headers.push(("Content-Encoding", "aes128gcm".to_owned()));
        }

        let client = Arc::clone(&self.client);
        let post = tokio::task::spawn_blocking(move || {
            client.post(&subscription.url, &headers, &body, REQUEST_TIMEOUT)
        });
        post.await.map_err(|error| error.to_string())?.map_err(|error| format!("{origin}: {error}"))
    }
}

/// `None` if no wanted type has changed.
fn state_change(account: &str, changed: &States, types: Option<&[String]>) -> Option<Value> {
    let mut wanted = changed.clone();
    wanted.retain(|name, _| types.is_none_or(|types| types.contains(name)));
    (!wanted.is_empty()).then(|| json!({ "@type": "StateChange", "changed": { account: wanted } }))
}

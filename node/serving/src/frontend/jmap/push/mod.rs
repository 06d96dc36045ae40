//! Sends the pushes of JMAP subscriptions (RFC 8620 §7.2), from the account's owner.
//!
//! The site that a client uses pushes every change once it has it, so the client finds what it is told about. Another
//! site pushes its own changes only while it cannot reach that one.
//!
//! Invariants:
//! - Each attempt first checks that the subscription exists, and that its client could still log in.
//! - Only the client's site ends a subscription for its credentials. Another may have other hashes of the same password.
//! - A URL gets nothing but its verification code until the client has returned that code.

mod crypto;
mod outbox;

use std::sync::Arc;
use std::time::Duration;

use account::Snapshot;
use async_trait::async_trait;
use auth::app_password::AppPassword;
use auth::authenticator::standing::MarkScope;
use auth::passdb::Network;
use auth::{LoginContext, Unavailable};
use http_client::{PostReply, PublicClient, TlsConfig, is_public};
use jmap::push::{CredentialKind, PushClient, PushCredential, PushKeys, PushSubscription, changed_states};
use jobs::{Job, Next, Runner, Trigger};
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use crate::accounts::Account;
use crate::accounts::observers::pushes::{PendingPush, PushQueue};
use crate::services::Services;
use crate::services::admission::{Occasion, is_allowed};
use crate::telemetry::metrics::ByOutcome;
use crate::time;
use crypto::DeviceKeys;
pub use crypto::ServerKey;
use outbox::{Backoff, Outboxes, PushMessage, Queued, Throttle};

const REQUESTS_MAX: usize = 128;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// After a push, the changes of this long become the next one.
const PAUSE: Duration = Duration::from_secs(1);
/// Bounds how often the states of a busy account are computed.
const REST: Duration = Duration::from_millis(100);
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
    /// This site's name.
    site: String,
    services: Arc<Services>,
    requests: Semaphore,
    outboxes: Outboxes,
}

enum Attempt {
    Sent,
    /// The subscription is gone, or its client gets nothing from this site now.
    Withheld,
    /// The subscription has ended.
    Ended,
    Refused(String),
    /// Another attempt may succeed.
    Failed(String, Throttle),
}

impl Attempt {
    fn name(&self) -> &'static str {
        match self {
            Self::Sent => "sent",
            Self::Withheld => "withheld",
            Self::Ended => "ended",
            Self::Refused(_) => "refused",
            Self::Failed(..) => "failed",
        }
    }

    fn of(reply: &PostReply) -> Self {
        let why = format!("the push service replies {}", reply.status);
        match (reply.status, reply.retry_after.as_deref().and_then(delay_until)) {
            (200..300, _) => Self::Sent,
            (404 | 410, _) => Self::Ended,
            (429 | 500.., Some(delay)) => Self::Failed(why, Throttle::RetryAfter(delay)),
            (429, None) => Self::Failed(why, Throttle::Unspecified),
            (500.., None) => Self::Failed(why, Throttle::None),
            _ => Self::Refused(why),
        }
    }
}

/// Reads `Retry-After`.
fn delay_until(text: &str) -> Option<Duration> {
    let of_date = || u64::try_from(message::date::parse(text.as_bytes())?.unix - time::unix_s()).ok();
    text.trim().parse().ok().or_else(of_date).map(Duration::from_secs)
}

/// The task that empties one subscription's outbox.
struct Sender {
    pusher: Arc<Pusher>,
    account: Arc<Account>,
    subscription: String,
    /// The account's share of the requests.
    requests: Arc<Semaphore>,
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
        for push in self.queue.next().await {
            self.pusher.distribute(&push);
            tokio::task::coop::consume_budget().await;
        }
        tokio::time::sleep(REST).await;
        Ok(Next::OnTrigger)
    }
}

impl Pusher {
    pub(super) fn start(
        options: PushOptions,
        site: &str,
        services: &Arc<Services>,
        jobs: &Runner,
    ) -> Arc<Self> {
        let PushOptions { key, contact, allowed_networks, tls } = options;
        let is_reachable = move |address| {
            is_public(address) || allowed_networks.iter().any(|network| network.contains(address))
        };
        let pusher = Arc::new(Self {
            key,
            contact,
            client: Arc::new(PublicClient::new(&tls, is_reachable)),
            site: site.to_owned(),
            services: Arc::clone(services),
            outboxes: Outboxes::default(),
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
        Ok(self.key.conceal(&self.services.auth.login_mark(login, "jmap", scope).await?))
    }

    pub(super) fn client_of(&self, facts: &LoginContext) -> PushClient {
        PushClient { site: self.site.clone(), remote: facts.remote, peer: facts.peer, tls: facts.tls }
    }

    fn is_clients_site(&self, credential: &PushCredential) -> bool {
        credential.client.as_ref().is_some_and(|client| client.site == self.site)
    }

    /// Puts the news into the outbox of each subscription that this site has to tell.
    fn distribute(self: &Arc<Self>, push: &PendingPush) {
        let account = &push.account;
        let changed = changed_states([&push.before, &push.after], account.generation(), &account.user);
        let earlier = PushSubscription::all_of(&push.before);

        for (id, PushSubscription { credential, types, is_verified, .. }) in
            PushSubscription::all_of(&push.after)
        {
            let replicator = self.services.registry.replicator();
            let is_left_to_peer =
                credential.client.as_ref().is_some_and(|client| replicator.reaches(&client.site));
            if !self.is_clients_site(&credential) && (is_left_to_peer || !push.has_local_change) {
                continue;
            }

            let mut wanted = changed.clone();
            wanted.retain(|name, _| types.as_ref().is_none_or(|types| types.contains(name)));
            let message = match is_verified {
                true if !wanted.is_empty() => PushMessage::Changed(wanted),
                false if !earlier.contains_key(&id) => PushMessage::Verification,
                true | false => continue,
            };

            match self.outboxes.add(account.id, &id, message) {
                Queued::NeedsSender(requests) => {
                    let sender = Sender {
                        pusher: Arc::clone(self),
                        account: Arc::clone(account),
                        subscription: id,
                        requests,
                    };
                    tokio::spawn(sender.run(Arc::clone(&push.after)));
                }
                Queued::HasSender => {}
                Queued::Dropped => {
                    tracing::warn!(user = account.user, "too many pushes wait; one is dropped")
                }
            }
        }
    }

    /// Returns what happens in place of the push, unless the subscription's client could still log in.
    async fn obstacle(
        &self,
        subscription: &PushSubscription,
        snapshot: &Snapshot,
    ) -> Result<Option<Attempt>, Unavailable> {
        let credential = &subscription.credential;
        if subscription.expires_s <= time::unix_s() || is_revoked(credential.kind, snapshot) {
            return Ok(Some(Attempt::Ended));
        }
        if self.mark(&credential.login, credential.kind).await? != credential.mark {
            return Ok(Some(if self.is_clients_site(credential) {
                Attempt::Ended
            } else {
                Attempt::Withheld
            }));
        }

        let Some(client) = &credential.client else { return Ok(None) };
        let facts =
            LoginContext { peer: client.peer, ..LoginContext::direct("jmap", client.remote, client.tls) };
        let answer = self.services.may_use(Occasion::Push(&credential.login), &facts).await;
        Ok((!is_allowed(answer)?).then_some(Attempt::Withheld))
    }

    async fn post(&self, subscription: PushSubscription, message: &Value) -> Result<PostReply, String> {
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

fn is_revoked(kind: CredentialKind, snapshot: &Snapshot) -> bool {
    let CredentialKind::AppPassword(id) = kind else { return false };
    let mut all = snapshot.metadata.app_passwords.values().flat_map(|stored| serde_json::from_slice(stored));
    !all.any(|password: AppPassword| password.id() == id && !password.is_expired(time::unix_s()))
}

impl Sender {
    /// `changed` serves for the first attempt, in case the account has just been closed.
    async fn run(self, changed: Arc<Snapshot>) {
        let Self { pusher, account, subscription: id, .. } = &self;
        let user = &account.user;
        let mut changed = Some(changed);
        let mut backoff = Backoff::default();
        let mut unsent = None;

        while let Some(message) = pusher.outboxes.take(account.id, id, unsent.take()) {
            let attempt = self.attempt(&message, changed.take()).await;
            pusher.services.metrics.pushes.get_or_create(&ByOutcome { result: attempt.name() }).inc();

            match attempt {
                Attempt::Sent | Attempt::Withheld => {}
                Attempt::Refused(why) => tracing::info!(user, id, why, "a push was refused"),
                Attempt::Ended => {
                    // After a failure, the next change finds it ended again.
                    let _ = account.request(PushSubscription::removal(id).into()).await;
                    tracing::info!(user, id, "a push subscription has ended");
                }
                Attempt::Failed(why, throttle) => {
                    let delay = backoff.fail(throttle).max(PAUSE);
                    tracing::info!(user, id, why, pause_s = delay.as_secs(), "an attempt to push has failed");
                    if !backoff.is_exhausted() {
                        unsent = Some(message);
                    }
                    tokio::time::sleep(delay).await;
                    continue;
                }
            }
            backoff = Backoff::default();
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn attempt(&self, message: &PushMessage, changed: Option<Arc<Snapshot>>) -> Attempt {
        let _own_turn = self.requests.acquire().await;
        let _turn = self.pusher.requests.acquire().await;

        let Some(snapshot) = self.account.snapshot().or(changed) else { return Attempt::Withheld };
        let Some(subscription) = PushSubscription::all_of(&snapshot).remove(&self.subscription) else {
            return Attempt::Withheld;
        };
        match self.pusher.obstacle(&subscription, &snapshot).await {
            Ok(None) => {}
            Ok(Some(instead)) => return instead,
            Err(Unavailable(why)) => return Attempt::Failed(why, Throttle::None),
        }

        let body = match message {
            PushMessage::Changed(states) => {
                json!({ "@type": "StateChange", "changed": { self.account.id.to_string(): states } })
            }
            PushMessage::Verification => json!({
                "@type": "PushVerification",
                "pushSubscriptionId": self.subscription,
                "verificationCode": subscription.verification_code,
            }),
        };
        match self.pusher.post(subscription, &body).await {
            Ok(reply) => Attempt::of(&reply),
            Err(why) => Attempt::Failed(why, Throttle::None),
        }
    }
}

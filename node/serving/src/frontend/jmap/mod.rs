//! Serves JMAP over HTTP. The methods are in the crate `jmap`.
//!
//! A proxy sends many users over one connection, and a shared account has another owner. Each request is therefore
//! authenticated, and each of its calls is routed, on its own.

mod accounts;
mod connection;
mod effort;
mod events;
mod forwarded;
mod guards;
mod host;
mod indexes;
mod login;
mod owner;
mod problem;
pub mod push;
mod routes;
mod slots;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use async_trait::async_trait;
use config::Config;
use jobs::{Job, Next, Runner, Trigger};
use model::SiteId;
use tokio::sync::watch;

use crate::services::Services;
pub use connection::JmapClient;
pub use login::SignedIn;

const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

pub struct JmapService {
    services: Arc<Services>,
    options: Arc<jmap::Options>,
    /// `jmap.url`, without a final slash.
    url: Option<String>,
    senders: config::Senders,
    pusher: Option<Arc<push::Pusher>>,
    router: axum::Router,
    logins: login::Logins,
    slots: slots::Slots,
    indexes: indexes::Indexes,
    /// True once the operations of other nodes must end.
    closing: watch::Receiver<bool>,
}

impl JmapService {
    /// Every full node has the service, because an edge or another node may listen for it. It serves
    /// `further_routes` too.
    pub fn start(
        config: &Config,
        services: &Arc<Services>,
        push: Option<push::PushOptions>,
        further_routes: axum::Router,
        closing: watch::Receiver<bool>,
        jobs: &Runner,
    ) -> Result<Arc<Self>> {
        let pusher = push.map(|options| push::Pusher::start(options, &config.cluster.site, services, jobs));
        let options = jmap::Options {
            site: SiteId::new(config.replication.slot).context("replication.slot is above 15")?,
            message_bytes_max: usize::try_from(config.limits.message_size.0)?,
            can_submit: services.relay.is_some(),
            can_reply: services.filter.relay.is_some(),
            sieve: jmap::SieveOptions {
                script_bytes_max: config.sieve.max_script_size.0,
                redirects_max: config.sieve.max_redirects,
                extensions: sieve::EXTENSIONS,
            },
            push_key: pusher.as_ref().map(|pusher| pusher.public_key()),
            sharing: Arc::clone(&services.sharing),
        };
        let service = Arc::new(Self {
            services: Arc::clone(services),
            options: Arc::new(options),
            url: config.jmap.url.as_deref().map(|url| url.trim_end_matches('/').to_owned()),
            senders: config.jmap.senders,
            pusher,
            router: routes::router().merge(further_routes),
            logins: login::Logins::default(),
            slots: slots::Slots::default(),
            indexes: indexes::Indexes::default(),
            closing,
        });

        jobs.start(Sweep(Arc::clone(&service)));
        Ok(service)
    }
}

struct Sweep(Arc<JmapService>);

#[async_trait]
impl Job for Sweep {
    fn name(&self) -> String {
        "expire JMAP's logins and indexes".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(SWEEP_INTERVAL)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        self.0.logins.sweep();
        self.0.indexes.sweep();
        Ok(Next::OnTrigger)
    }
}

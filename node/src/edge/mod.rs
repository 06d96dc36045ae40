//! A process with `node.role = "edge"`. It terminates TLS, runs the protocols up to the login, and relays the rest.
//!
//! An edge has no mail volume, user database or vote. Its certificate only lets it submit credentials.

mod jmap;
mod link;
mod nodes;
mod relay;
mod session;
mod submission;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::Result;
use auth::Authenticator;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::get;
use config::Config;
use nfs_compat::{DiskFs, Fs};
use replication::standby::Standby;
use rpc::tls::NodeTls;
use tokio::signal::unix::Signal;
use tokio::sync::{mpsc, watch};

use crate::frontend::edge_protocol::EdgeStatus;
use crate::frontend::key_files::{Copies, KeyFiles};
use crate::frontend::listener::{self, ListenerContext};
use crate::frontend::{protocols, tls};
use crate::roster::follower;
use crate::server::reconfigure::reload_socket::{self, ReloadOutcome, ReloadRequest};
use crate::server::shutdown::DRAIN_POLL_INTERVAL;
use crate::server::sockets::Sockets;
use crate::server::stop_signals::StopSignals;
use crate::server::{Misconfigured, http, options, peer_listener};
use crate::telemetry::metrics::Metrics;

struct Edge {
    listeners: ListenerContext,
    nodes: nodes::FullNodes,
    certificates: Arc<tls::Resolver>,
    /// `auth.mechanisms`, if the operator has changed it. It further restricts what the full nodes offer.
    mechanisms: Option<Vec<&'static str>>,
}

/// The members and the certificates in use.
struct FollowedSite {
    config: Config,
    tls: NodeTls,
}

pub(crate) async fn serve(
    config: Config,
    config_file: PathBuf,
    sockets: Sockets,
    mut hangup: Signal,
    mut reloads: mpsc::Receiver<ReloadRequest>,
) -> Result<()> {
    let mut signals = StopSignals::listen()?;

    let fs: Arc<dyn Fs> = Arc::new(DiskFs::new());
    let keys = Arc::new(sockets.keys);
    let name = options::node_name(&config);
    let (acceptor, certificates) =
        tls::acceptor(&options::tls(&config, &name), Arc::clone(&fs), Arc::clone(&keys))
            .map_err(Misconfigured::of)?;
    certificates.watch_directory();

    // Without databases, it only knows the trusted networks and the plaintext policy.
    let auth = Authenticator::new(
        config.auth_options([0; 32]),
        Arc::clone(&fs),
        Arc::new(auth::passdb::NoStorage),
        &|_| Err("an edge has no user database".into()),
    )?;

    let (stop, stopping) = watch::channel(false);
    let edge = Arc::new(Edge {
        mechanisms: (config.auth.mechanisms != config::Auth::default().mechanisms)
            .then(|| auth.mechanisms(true, false)),
        listeners: ListenerContext::new(
            &config,
            &name,
            Arc::new(auth),
            acceptor.clone(),
            Metrics::for_edge(),
            stopping.clone(),
        ),
        nodes: nodes::FullNodes::default(),
        certificates,
    });
    let mut site = edge.follow_nodes(config.clone(), &keys).map_err(Misconfigured::of)?;

    let routes = http::access::guard(edge.routes(), Arc::new(http::access::load_tokens(&config, &keys)?));
    for address in http::listen(sockets.http, &routes, config.api.tls.then_some(&acceptor), &stopping)? {
        tracing::info!(protocol = %"admin_http", %address, "listening");
    }

    let standby = Arc::new(Standby::new(&config, &fs));
    for (protocol, bound, has_proxy_header) in sockets.protocols {
        let bound = bound.into_async()?;
        if let Some(address) = bound.address() {
            tracing::info!(%protocol, %address, "listening");
        }
        tokio::spawn(listener::serve(
            bound,
            protocols::protocol(protocol, &config, &standby),
            has_proxy_header,
            Arc::clone(&edge),
        ));
    }

    let mut is_announced = false;
    loop {
        tokio::select! {
            () = edge.nodes.connected.notified(), if !is_announced => {
                is_announced = true;
                tracing::info!(node = %name, site = %config.cluster.site, role = "edge", "ready");
                let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
            }
            _ = hangup.recv() => drop(edge.reload(&config_file, &keys, &Copies::default(), &mut site)),
            Some(request) = reloads.recv() => {
                let outcome = edge.reload(&config_file, &keys, &request.handed, &mut site);
                request.answer(outcome).await;
            }
            () = follower::next_change(&site.config, &site.tls) => match edge.follow_nodes(site.config.clone(), &keys) {
                Ok(changed) => site = changed,
                Err(error) => tracing::error!("the site's changes are not applied: {error:#}"),
            },
            _ = signals.next() => break,
        }
    }

    stop.send_replace(true);
    let until = crate::time::now() + config.limits.drain_timeout;
    while edge.listeners.open.load(Ordering::Acquire) > 0 && crate::time::now() < until {
        tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
    }
    tracing::info!("stopped");
    Ok(())
}

impl Edge {
    fn follow_nodes(self: &Arc<Self>, config: Config, keys: &KeyFiles) -> Result<FollowedSite> {
        let config = follower::with_known_members(config);
        let tls = peer_listener::tls(&config, &DiskFs::new(), keys)?;
        nodes::follow(self, &tls, &config.cluster.member)?;
        Ok(FollowedSite { config, tls })
    }

    fn reload(
        self: &Arc<Self>,
        config_file: &Path,
        keys: &KeyFiles,
        handed: &Copies,
        site: &mut FollowedSite,
    ) -> ReloadOutcome {
        reload_socket::reload_with(config_file, keys, handed, Some(&self.certificates), |config, keys| {
            *site = self.follow_nodes(config, keys)?;
            Ok(())
        })
    }

    fn status(&self) -> EdgeStatus {
        let certificates = self.certificates.validities();
        EdgeStatus {
            name: self.listeners.host.to_string(),
            sessions: self.listeners.open.load(Ordering::Relaxed),
            skipped_certificates: self.certificates.skipped().into_keys().collect(),
            certificates: certificates
                .iter()
                .map(|(name, validity)| (name.clone(), validity.expiry))
                .collect(),
            renewal_deadlines: certificates
                .into_iter()
                .map(|(name, validity)| (name, validity.renewal_deadline()))
                .collect(),
        }
    }

    fn routes(self: &Arc<Self>) -> axum::Router {
        type Shared = axum::extract::State<Arc<Edge>>;
        let ready = async |edge: Shared| {
            if edge.nodes.is_any_ready() {
                Ok("ready\n")
            } else {
                Err((StatusCode::SERVICE_UNAVAILABLE, "no full node is ready\n"))
            }
        };
        let metrics = async |edge: Shared, headers: HeaderMap| {
            edge.listeners.metrics.set_certificates(edge.certificates.validities());
            http::metrics_reply(&headers, edge.listeners.metrics.text())
        };

        axum::Router::new()
            .route("/healthz", get("ok\n"))
            .route("/readyz", get(ready))
            .route("/metrics", get(metrics))
            .with_state(Arc::clone(self))
    }
}

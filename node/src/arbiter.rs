//! A process with `node.role = "arbiter"`. It votes, and has no mail volume and no users.
//!
//! Its certificate admits it to the coordination service alone.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use anyhow::{Context, Result, anyhow};
use axum::http::StatusCode;
use axum::routing::get;
use config::Config;
use locking::peer::AddressSource;
use locking::{Arbiter, Peers};
use nfs_compat::{DiskFs, Fs};
use rpc::tls::NodeTls;
use tokio::signal::unix::Signal;
use tokio::sync::{mpsc, watch};

use crate::frontend::key_files::{Copies, KeyFiles};
use crate::frontend::tls;
use crate::roster::follower;
use crate::server::admission::{self, Applicant};
use crate::server::reconfigure::reload_socket::{self, ReloadOutcome, ReloadRequest};
use crate::server::sockets::Sockets;
use crate::server::stop_signals::StopSignals;
use crate::server::{Misconfigured, http, join_site, options, peer_listener};

pub(crate) async fn serve(
    config: Config,
    config_file: PathBuf,
    sockets: Sockets,
    hangup: Signal,
    reloads: mpsc::Receiver<ReloadRequest>,
) -> Result<()> {
    let mut signals = StopSignals::listen()?;
    let (_end, ended) = watch::channel(false);

    let config = follower::with_known_members(config);
    let fs: Arc<dyn Fs> = Arc::new(DiskFs::new());
    let keys = Arc::new(sockets.keys);
    let tls = peer_listener::tls(&config, &*fs, &keys).map_err(Misconfigured::of)?;
    let handler = Arc::<locking::PeerHandler>::default();
    let socket = sockets.peer.context("an arbiter needs listen.peer")?;
    let address = peer_listener::serve_votes(socket, &config, &tls, Arc::clone(&handler), &ended)?;
    tracing::info!(protocol = %"peer", %address, "listening");

    let arbiter = Arc::new(OnceLock::new());
    let name = options::node_name(&config);
    let acceptor =
        config.api.tls.then(|| tls::acceptor(&options::tls(&config, &name), fs.clone(), keys.clone()));
    let acceptor = acceptor.transpose().map_err(Misconfigured::of)?.map(|(acceptor, _)| acceptor);
    let routes = http::access::guard(routes(&arbiter), Arc::new(http::access::load_tokens(&config, &keys)?));
    for address in http::listen(sockets.http, &routes, acceptor.as_ref(), &ended)? {
        tracing::info!(protocol = %"admin_http", %address, "listening");
    }

    let site = peer_listener::site(&tls, &config, handler, tokio::runtime::Handle::current())
        .context("an arbiter needs other members")?;
    let followed = FollowedSite { config: config.clone(), tls: tls.clone(), peers: Arc::clone(&site.peers) };
    tokio::spawn(followed.follow(config_file, keys, hangup, reloads));
    let options = join_site::locking_options(&config, &fs, 0, Some(site))?;
    // The state directory of an arbiter that has joined holds its certificate, so that one cannot return without it.
    let address = admission::address_in(&config).filter(|_| !config.cluster.joined);
    let applicant = Applicant { config: &config, tls: &tls, tree: None, address };
    let vote = async {
        let started = applicant
            .ask_during(Arbiter::start(options))
            .await
            .context("the coordination service cannot start")?;
        tracing::info!(node = %name, site = %config.cluster.site, role = "arbiter", "ready");
        let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
        Err(anyhow!("the coordination service stopped: {}", arbiter.get_or_init(|| started).run().await))
    };

    let outcome = tokio::select! {
        outcome = vote => outcome,
        _ = signals.next() => Ok(()),
    };
    if let Some(arbiter) = arbiter.get() {
        arbiter.shutdown().await;
    }
    tracing::info!("stopped");
    outcome
}

/// The members and the certificates in use.
struct FollowedSite {
    config: Config,
    tls: NodeTls,
    peers: Arc<dyn Peers>,
}

impl FollowedSite {
    /// Applies what the full nodes tell, and reloads.
    async fn follow(
        mut self,
        file: PathBuf,
        keys: Arc<KeyFiles>,
        mut hangup: Signal,
        mut reloads: mpsc::Receiver<ReloadRequest>,
    ) {
        loop {
            tokio::select! {
                () = follower::next_change(&self.config, &self.tls) => {
                    if let Err(error) = self.apply(self.config.clone(), &keys) {
                        tracing::error!("certificates not reloaded: {error:#}");
                    }
                }
                _ = hangup.recv() => drop(self.reload(&file, &keys, &Copies::default())),
                Some(request) = reloads.recv() => {
                    let outcome = self.reload(&file, &keys, &request.handed);
                    request.answer(outcome).await;
                }
            }
        }
    }

    fn reload(&mut self, file: &Path, keys: &KeyFiles, handed: &Copies) -> ReloadOutcome {
        reload_socket::reload_with(file, keys, handed, None, |new, keys| {
            let mut config = self.config.clone();
            config.cluster.member = new.cluster.member;
            config.cluster.tls = new.cluster.tls;
            self.apply(config, keys)
        })
    }

    fn apply(&mut self, config: Config, keys: &KeyFiles) -> Result<()> {
        self.config = follower::with_known_members(config);
        for member in self.config.cluster.member.iter() {
            self.peers.set_address(member.id, AddressSource::Site, &member.peer);
        }

        self.tls.replace(&peer_listener::tls(&self.config, &DiskFs::new(), keys)?);
        Ok(())
    }
}

fn routes(arbiter: &Arc<OnceLock<Arbiter>>) -> axum::Router {
    let ready = async |arbiter: axum::extract::State<Arc<OnceLock<Arbiter>>>| match arbiter.get() {
        Some(arbiter) if arbiter.has_majority().await => Ok("ready\n"),
        Some(_) | None => Err((StatusCode::SERVICE_UNAVAILABLE, "this arbiter is not part of a majority\n")),
    };
    axum::Router::new()
        .route("/healthz", get("ok\n"))
        .route("/readyz", get(ready))
        .with_state(Arc::clone(arbiter))
}

//! The socket on which an edge or an arbiter takes `roost config reload`, and tells `roost doctor` its sandbox.
//!
//! These roles may have no directory to write to, so the socket has an abstract name, made from the path of the
//! configuration file.
//!
//! Invariant: anybody can take or call such a name, so each end checks the other's uid. Keys go only to a process that
//! was root when it began to listen.

use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{self, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use config::Config;
use nix::unistd::geteuid;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;

use super::reload::{HANDED_BYTES_MAX, Reloaded, check_renewed_certificates};
use crate::frontend::edge_protocol::{receive, receive_up_to, send};
use crate::frontend::key_files::{Copies, KeyFiles};
use crate::frontend::tls;
use crate::sandbox::Confinement;
use crate::server::options;

const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
enum Request {
    /// The reply is a [`ReloadOutcome`].
    Reload(Copies),
    Sandbox,
}

pub(crate) type ReloadOutcome = Result<Reloaded, String>;

fn address(config_file: &Path) -> io::Result<SocketAddr> {
    let digest = Sha256::digest(std::path::absolute(config_file)?.as_os_str().as_bytes());
    SocketAddr::from_abstract_name(format!("roost-reload-{}", hex::encode(&digest[..16])))
}

/// Call this before root is dropped.
pub(crate) fn bind(config_file: &Path) -> Option<net::UnixListener> {
    let bound = address(config_file).and_then(|address| net::UnixListener::bind_addr(&address));
    let bound = bound.and_then(|listener| listener.set_nonblocking(true).map(|()| listener));
    bound.inspect_err(|error| tracing::warn!(%error, "`roost config reload` cannot reach this process")).ok()
}

/// A reload that its sender waits for.
pub(crate) struct ReloadRequest {
    pub(crate) handed: Copies,
    stream: UnixStream,
}

impl ReloadRequest {
    pub(crate) async fn answer(mut self, outcome: ReloadOutcome) {
        // The sender may have left.
        let _ = tokio::time::timeout(EXCHANGE_TIMEOUT, send(&mut self.stream, &outcome)).await;
    }
}

/// Serves the socket, and passes the reloads on.
pub(crate) fn serve(listener: Option<net::UnixListener>) -> io::Result<mpsc::Receiver<ReloadRequest>> {
    let (sender, reloads) = mpsc::channel(1);
    let Some(listener) = listener.map(UnixListener::from_std).transpose()? else { return Ok(reloads) };

    tokio::spawn(async move {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    drop(tokio::time::timeout(EXCHANGE_TIMEOUT, serve_one(stream, &sender)).await)
                }
                Err(_) => tokio::time::sleep(Duration::from_secs(1)).await,
            }
        }
    });
    Ok(reloads)
}

async fn serve_one(mut stream: UnixStream, reloads: &mpsc::Sender<ReloadRequest>) -> io::Result<()> {
    if ![0, geteuid().as_raw()].contains(&stream.peer_cred()?.uid()) {
        return Ok(());
    }
    match receive_up_to(&mut stream, HANDED_BYTES_MAX).await? {
        Request::Sandbox => send(&mut stream, &Confinement::in_force()).await,
        Request::Reload(handed) => {
            reloads.send(ReloadRequest { handed, stream }).await.map_err(io::Error::other)
        }
    }
}

/// Reads the file again, and takes the `handed` files if `apply` succeeds with them. Logs the outcome.
pub(crate) fn reload_with(
    config_file: &Path,
    keys: &KeyFiles,
    handed: &Copies,
    certificates: Option<&tls::Resolver>,
    apply: impl FnOnce(Config, &KeyFiles) -> anyhow::Result<()>,
) -> ReloadOutcome {
    let reload = || {
        let config =
            crate::server::load_config(config_file).map_err(|errors| anyhow::anyhow!(errors.join("; ")))?;
        let renewals = keys.renewals(&config, handed);
        let renewed = Arc::new(keys.with(&renewals));

        let mut applied = vec!["cluster.member".to_owned(), "cluster.tls".to_owned()];
        let has_new_default = check_renewed_certificates(&config, &renewals, &renewed)?;
        let options = options::tls(&config, &options::node_name(&config));
        let stale_files = renewed.stale(&config, handed);
        stale_files.iter().for_each(|file| tracing::warn!("{file}"));
        apply(config, &renewed)?;

        keys.renew(renewals);
        if certificates.is_some_and(|certificates| certificates.reload(&options)) || has_new_default {
            applied.push("tls".to_owned());
        }
        tracing::info!(
            "configuration reloaded: cluster.member and the certificates apply, and other keys need a restart"
        );
        anyhow::Ok(Reloaded { applied, needs_restart: Vec::new(), stale_files })
    };
    reload()
        .map_err(|error| format!("{error:#}"))
        .inspect_err(|why| tracing::error!("configuration not reloaded: {why}"))
}

fn call<T: DeserializeOwned>(config_file: &Path, request: impl FnOnce(u32) -> Request) -> io::Result<T> {
    let stream = net::UnixStream::connect_addr(&address(config_file)?)?;
    stream.set_nonblocking(true)?;

    let exchange = async {
        let mut stream = UnixStream::from_std(stream)?;
        let request = request(stream.peer_cred()?.uid());
        send(&mut stream, &request).await?;
        receive(&mut stream).await
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async { tokio::time::timeout(EXCHANGE_TIMEOUT, exchange).await? })
}

pub(crate) fn reload(config_file: &Path, files: Copies) -> io::Result<ReloadOutcome> {
    call(config_file, |uid| Request::Reload(if uid == 0 { files } else { Copies::default() }))
}

pub(crate) fn sandbox(config_file: &Path) -> Option<Confinement> {
    call(config_file, |_| Request::Sandbox).ok().flatten()
}

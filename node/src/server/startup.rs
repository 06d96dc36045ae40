//! Serves the admin socket and HTTP during startup. Until the node is running, they report what it is waiting
//! for.

use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::UnixListener;
use std::sync::Arc;
use std::time::Duration;

use config::Config;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::admin::{self, CommandRunner};
use crate::context::tokens::Tokens;
use crate::server::{NodeContext, http};

/// A handle to a node that may still be starting.
#[derive(Clone)]
pub struct Startup {
    running: watch::Receiver<Option<Arc<NodeContext>>>,
    other_members: Arc<[u8]>,
    missing_voters: watch::Receiver<Vec<u8>>,
}

/// The listeners that run during startup.
pub struct EarlyListeners {
    /// Publishes the node once it is running.
    pub started: watch::Sender<Option<Arc<NodeContext>>>,
    pub missing_voters: watch::Sender<Vec<u8>>,
    pub http_addresses: Vec<SocketAddr>,
    /// The task of the admin socket.
    pub commands: JoinHandle<()>,
}

impl Startup {
    /// Waits up to `within` for the node to start. The error says what it is waiting for.
    pub async fn running(&self, within: Duration) -> Result<Arc<NodeContext>, Arc<str>> {
        let mut running = self.running.clone();
        // After a timeout or a failed start, the value is still `None`.
        let _ = tokio::time::timeout(within, running.wait_for(Option::is_some)).await;
        running.borrow().clone().ok_or_else(|| self.waiting_for().into())
    }

    /// A node that has never been a member does not know the voters.
    fn waiting_for(&self) -> String {
        let missing = self.missing_voters.borrow();
        let awaited = if missing.is_empty() { &self.other_members[..] } else { &missing[..] };
        let awaited: Vec<String> = awaited.iter().map(u8::to_string).collect();
        let nodes = match awaited.as_slice() {
            [] => return "this node is starting; its log says what it waits for".to_owned(),
            [only] => format!("node {only}"),
            [first @ .., last] => format!("nodes {} and {last}", first.join(", ")),
        };

        format!(
            "this node is starting, and waiting for {nodes}: a majority of the site's voters must be up. Its log says \
             if it is not admitted. If the majority is gone for good, stop this node and run `roost cluster recover --yes`"
        )
    }
}

pub fn listen(
    config: &Config,
    admin: UnixListener,
    deliver: Option<UnixListener>,
    runner: &'static dyn CommandRunner,
    (http, acceptor, tokens): (Vec<TcpListener>, &tokio_rustls::TlsAcceptor, &Arc<Tokens>),
    ended: &watch::Receiver<bool>,
) -> std::io::Result<EarlyListeners> {
    let (started, running) = watch::channel(None);
    let missing_voters = watch::Sender::default();
    let members = config.cluster.member.iter().map(|member| member.id);
    let other_members = members.filter(|id| *id != config.node.id).collect();
    let startup = Startup { running, other_members, missing_voters: missing_voters.subscribe() };

    let http_addresses = http::listen(
        http,
        &http::routes(startup.clone(), tokens),
        config.api.tls.then_some(acceptor),
        ended,
    )?;
    if let Some(listener) = deliver {
        tokio::spawn(super::deliver_socket::serve(listener, startup.clone(), runner, ended.clone()));
    }
    let commands = tokio::spawn(admin::serve(admin, startup, runner, ended.clone()));
    Ok(EarlyListeners { started, missing_voters, http_addresses, commands })
}

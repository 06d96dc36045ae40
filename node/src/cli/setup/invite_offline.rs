//! Lets a machine join a site that has never run, so that all is set up while Dovecot still serves.
//!
//! Invariant: no node starts, so no store is touched. Only the roster changes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use config::{Config, Endpoint};
use nfs_compat::{DiskFs, Fs};
use rpc::enrolment::EnrolmentStream;
use rpc::peer::{self, Incoming};
use rpc::tls::{NodeTls, Pems};
use rpc::tree::{Handler as _, TreeView};
use rpc::{PeerIdentity, pki};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};

use super::misconfigured;
use crate::admin::AdminError;
use crate::admin::invite::Invite;
use crate::cli::Globals;
use crate::cli::exit::{Exit, eprint_line, print_line};
use crate::frontend::edge_protocol::{receive, send};
use crate::frontend::key_files::KeyFiles;
use crate::frontend::listener::bind_tcp;
use crate::roster::RosterRefusal;
use crate::roster::messages::{Offer, Request};
use crate::roster::store::RosterStore;
use crate::server::applicants::Host;
use crate::server::enrolment::to_json;
use crate::server::same_tree::TreeCheck;
use crate::server::{load_config, peer_listener, privileges};
use crate::time;

/// Connections are served one at a time, so a silent one may delay `roost join` by this much.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(3);

/// The configuration of a node that `roost init` or `roost join` has set up, unless it has run.
pub(crate) fn unstarted_site(globals: &Globals) -> Option<Config> {
    let config = load_config(&globals.config_file()).ok()?;
    let has_run = DiskFs::new().exists(&config.node.state_dir.join("raft")).unwrap_or(true);
    let is_served = DiskFs::new().exists(&store::paths::superblock(&config.mail.root)).unwrap_or(false);
    let is_starting = std::os::unix::net::UnixStream::connect(&config.node.admin_socket).is_ok();
    (config.cluster.joined && !has_run && !is_served && !is_starting).then_some(config)
}

pub(crate) fn run(invite: &Invite, config: Config, globals: &Globals) -> Result<Exit, AdminError> {
    invite.check_site(&config)?;
    let Some(Endpoint::Tcp(address)) = config.listen.peer else {
        return Err(misconfigured(
            "other machines cannot reach this node: set listen.peer to an address and port",
        ));
    };
    let socket = bind_tcp(address).map_err(|error| misconfigured(format!("listen.peer: {error:#}")))?;

    let fs: Arc<dyn Fs> = Arc::new(DiskFs::new());
    let ca = peer_listener::authority(&config, &*fs, &KeyFiles::default()).map_err(misconfigured)?;
    let identity = PeerIdentity::new(&config.cluster.site, config.node.id, false);
    let own = pki::issue(&ca, &identity, &[]).map_err(misconfigured)?;
    let pems = Pems { ca: &ca.certificate, certificate: &own.certificate, key: &own.key };
    let tls = NodeTls::new(identity, pems).map_err(misconfigured)?;

    let run_as = privileges::run_as(config.node.run_as.as_deref()).map_err(misconfigured)?;
    run_as.map(|run_as| run_as.drop_privileges()).transpose().map_err(misconfigured)?;
    let tree = TreeCheck::new(&fs, &config.mail.root);
    let roster = Arc::new(RosterStore::open(fs, config, Some(ca)).map_err(misconfigured)?);

    let invitation = invite.record(&roster, &tls.own_ca())?;
    print_line(if globals.json { json!(invitation).to_string() } else { invitation.token.clone() });
    eprint_line(format_args!("no node runs yet, so this command waits for `roost join` at {address}"));

    let host = Host {
        roster,
        config_file: globals.config_file(),
        own_ca: tls.own_ca(),
        linked_sites: Vec::new(),
        highest_edge: 0,
    };
    let reception = Reception { host, tree, tls, token: invitation.token };
    let valid = Duration::from_secs(invite.valid_s.unsigned_abs());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let joined = runtime.block_on(async { tokio::time::timeout(valid, reception.serve(socket)).await });
    joined.map_err(|_| AdminError::try_again("the token has expired unused"))??;
    Ok(Exit::Ok)
}

struct Reception {
    host: Host,
    tree: TreeCheck,
    tls: NodeTls,
    token: String,
}

impl Reception {
    /// Returns when the token has been used.
    async fn serve(&self, socket: std::net::TcpListener) -> std::io::Result<()> {
        let listener = TcpListener::from_std(socket)?;
        while self.host.roster.current_or_first().redeem(&self.token, 0).is_ok() {
            let (stream, remote) = listener.accept().await?;
            let _refused = tokio::time::timeout(CONNECTION_TIMEOUT, self.exchange(stream, remote)).await;
        }
        Ok(())
    }

    async fn exchange(&self, stream: TcpStream, remote: SocketAddr) -> Option<()> {
        let Incoming::Enrolment(EnrolmentStream { mut stream, .. }) =
            peer::accept(&self.tls, stream).await.ok()?
        else {
            return None;
        };

        let reply = self.answer(receive(&mut stream).await.ok()?).await;
        if let Err(why) = &reply {
            eprint_line(format_args!("refused {}: {why}", remote.ip()));
        }
        send(&mut stream, &reply).await.ok()
    }

    async fn answer(&self, request: Request) -> Result<Value, RosterRefusal> {
        let host = &self.host;
        if let Request::Examine { token, marker } = request {
            let mut roster = host.roster.current_or_first();
            let role = roster.redeem(&token, time::unix_s())?;
            let sees_marker = match marker {
                Some(marker) => self.tree.find(marker).await.view == TreeView::Same,
                None => false,
            };
            return to_json(Offer { awaits_start: true, ..host.offer(&roster, &role, sees_marker)? });
        }

        let Request::Redeem { token, applicant } = request else {
            return Err(RosterRefusal::Unavailable("no node of this site runs yet".to_owned()));
        };
        to_json(host.roster.change(|roster| {
            let role = roster.redeem(&token, time::unix_s())?;
            host.admit(roster, &role, &applicant)
        })?)
    }
}

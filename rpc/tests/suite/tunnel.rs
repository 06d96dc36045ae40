//! Tests of tunnelling through a gateway node, and of who may use a tunnel.
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "the tests open sockets and panic on unexpected results"
)]

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rpc::PeerIdentity;
use rpc::admin::{
    self, AdmittedCommand, Call, CommandForwardError, Declined, ForwardContext, ForwardHandler,
};
use rpc::peer::{self, Channels};
use rpc::pki::{self, CertificateAndKey};
use rpc::tls::{NodeTls, Pems};
use rpc::tunnel;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

const WITHIN: Duration = Duration::from_secs(40);
/// An address with no listener.
const NOWHERE: &str = "127.0.0.1:1";

fn tls(ca: &CertificateAndKey, site: &str, node: u8) -> NodeTls {
    let identity = PeerIdentity { site: site.to_owned(), node };
    let pair = pki::issue(ca, &identity, &["127.0.0.1".to_owned()]).unwrap();
    let pems = Pems { ca: &ca.certificate, certificate: &pair.certificate, key: &pair.key };
    NodeTls::new(identity, pems).unwrap()
}

/// Declines every call with a message that names the caller.
struct Owner;

impl ForwardHandler for Owner {
    async fn admit(&self, from: PeerIdentity, _call: Call) -> Result<AdmittedCommand, Declined> {
        Err(Declined::Unavailable(format!("hello {from}")))
    }
}

/// Starts a node that is also a gateway to the nodes in `channels`. Returns its address and a counter of
/// tunnel requests.
async fn serve(tls: NodeTls, channels: Channels) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (sender, connections) = mpsc::channel(8);
    let passed = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&passed);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let stream = match peer::accept(&tls, stream).await {
                Ok(peer::Incoming::Peer(stream)) if stream.wants_tunnel() => stream,
                Ok(peer::Incoming::Peer(stream)) => {
                    let _ = sender.send(stream).await;
                    continue;
                }
                Ok(peer::Incoming::Enrolment(_)) | Err(_) => continue,
            };
            let (channels, count) = (channels.clone(), Arc::clone(&count));
            tokio::spawn(async move {
                count.fetch_add(1, Ordering::SeqCst);
                let _ = tunnel::serve_tunnel(stream, &channels).await;
            });
        }
    });
    let routes = peer::Routes::new(admin::peer_service("a", Arc::new(Owner)));
    tokio::spawn(peer::serve(routes, connections, Box::pin(std::future::pending())));
    (address, passed)
}

async fn call_node(channels: &Channels, node: u8) -> CommandForwardError {
    let forwarded = ForwardContext { user: None, continued: false };
    let call = Call { arguments: vec!["who".into()], forwarded: Some(forwarded) };
    admin::begin(channels.to(node).unwrap(), &call, WITHIN).await.map(drop).unwrap_err()
}

fn hello(site: &str, node: u8) -> CommandForwardError {
    CommandForwardError::Declined(Declined::Unavailable(format!("hello node {node} of site {site}")))
}

/// Starts node 2, which only node 3 can reach. Returns node 1's channels and node 3's tunnel counter.
async fn cut_off(ca: &CertificateAndKey, silence: Duration) -> (Channels, Arc<AtomicUsize>) {
    let alone = Channels::new(tls(ca, "a", 2), "a", []);
    let (owner, _) = serve(tls(ca, "a", 2), alone).await;
    let (gate, passed) = serve(tls(ca, "a", 3), Channels::new(tls(ca, "a", 3), "a", [(2, owner)])).await;
    let addresses = [(2, NOWHERE.to_owned()), (3, gate)];
    (Channels::new(tls(ca, "a", 1), "a", addresses).tunnel_after(silence), passed)
}

#[tokio::test]
async fn an_unreachable_node_is_reached_through_a_gateway() {
    let ca = pki::make_ca().unwrap();
    let (channels, passed) = cut_off(&ca, Duration::ZERO).await;
    assert_eq!(call_node(&channels, 2).await, hello("a", 1), "the target sees the original caller");
    assert_eq!(call_node(&channels, 2).await, hello("a", 1));
    assert_eq!(passed.load(Ordering::SeqCst), 1, "one connection serves all calls");
    assert_eq!(call_node(&channels, 3).await, hello("a", 1), "the other one is reached as ever");
}

#[tokio::test]
async fn no_tunnel_is_tried_before_the_configured_delay() {
    let ca = pki::make_ca().unwrap();
    let (channels, passed) = cut_off(&ca, Duration::from_secs(3600)).await;
    assert!(matches!(call_node(&channels, 2).await, CommandForwardError::Unreachable(_)));
    assert_eq!(passed.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn the_direct_error_is_reported_if_no_gateway_works() {
    let ca = pki::make_ca().unwrap();
    let (gate, passed) =
        serve(tls(&ca, "a", 3), Channels::new(tls(&ca, "a", 3), "a", [(2, NOWHERE.to_owned())])).await;
    let addresses = [(2, NOWHERE.to_owned()), (3, gate)];
    let channels = Channels::new(tls(&ca, "a", 1), "a", addresses).tunnel_after(Duration::ZERO);
    let CommandForwardError::Unreachable(why) = call_node(&channels, 2).await else { panic!("reached") };
    assert!(why.contains("refused"), "{why}");
    assert!(passed.load(Ordering::SeqCst) > 0);
}

#[tokio::test]
async fn a_tunnel_to_a_frozen_node_times_out() {
    let ca = pki::make_ca().unwrap();
    // The kernel accepts the connection, but no process performs the handshake.
    let still = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = still.local_addr().unwrap().to_string();
    let (gate, _) = serve(tls(&ca, "a", 3), Channels::new(tls(&ca, "a", 3), "a", [(2, address)])).await;
    let addresses = [(2, NOWHERE.to_owned()), (3, gate)];
    let channels = Channels::new(tls(&ca, "a", 1), "a", addresses).tunnel_after(Duration::ZERO);
    let asked = tokio::time::timeout(WITHIN / 2, call_node(&channels, 2));
    assert!(matches!(asked.await, Ok(CommandForwardError::Unreachable(_))));
}

#[tokio::test]
async fn a_node_of_another_site_cannot_open_a_tunnel() {
    let ca = pki::make_ca().unwrap();
    let (owner, _) = serve(tls(&ca, "a", 2), Channels::new(tls(&ca, "a", 2), "a", [])).await;
    let gate = tls(&ca, "a", 3).trusting("b", &ca.certificate).unwrap();
    let (gate, passed) = serve(gate, Channels::new(tls(&ca, "a", 3), "a", [(2, owner)])).await;
    let stranger = tls(&ca, "b", 1).trusting("a", &ca.certificate).unwrap();
    let addresses = [(2, NOWHERE.to_owned()), (3, gate)];
    let channels = Channels::new(stranger, "a", addresses).tunnel_after(Duration::ZERO);
    assert!(matches!(call_node(&channels, 2).await, CommandForwardError::Unreachable(_)));
    assert!(passed.load(Ordering::SeqCst) > 0, "it was asked, and said no");
}

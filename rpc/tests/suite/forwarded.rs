//! Commands forwarded between nodes over mutual TLS, and the replacement and revocation of certificates.
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "the tests open sockets and panic on unexpected results"
)]

use std::sync::Arc;
use std::time::Duration;

use rpc::PeerIdentity;
use rpc::admin::{
    self, AdmittedCommand, Call, CommandForwardError, Declined, Event, ForwardContext, ForwardHandler,
};
use rpc::peer::{self, Channels};
use rpc::pki::{self, CertificateAndKey};
use rpc::tls::{NodeTls, Pems};
use tokio::net::TcpListener;
use tokio::sync::mpsc;

const WITHIN: Duration = Duration::from_secs(40);

fn identity(site: &str, node: u8) -> PeerIdentity {
    PeerIdentity { site: site.to_owned(), node }
}

fn issued(ca: &CertificateAndKey, site: &str, node: u8) -> CertificateAndKey {
    pki::issue(ca, &identity(site, node), &["127.0.0.1".to_owned()]).unwrap()
}

fn pems<'a>(ca: &'a CertificateAndKey, pair: &'a CertificateAndKey) -> Pems<'a> {
    Pems { ca: &ca.certificate, certificate: &pair.certificate, key: &pair.key }
}

fn tls(ca: &CertificateAndKey, site: &str, node: u8) -> NodeTls {
    NodeTls::new(identity(site, node), pems(ca, &issued(ca, site, node))).unwrap()
}

/// Prints the caller and the user, and echoes its input.
struct Echo;

impl ForwardHandler for Echo {
    async fn admit(&self, from: PeerIdentity, call: Call) -> Result<AdmittedCommand, Declined> {
        let forwarded = call.forwarded.unwrap();
        match call.arguments[0].as_str() {
            "moved" => Err(Declined::NotOwner(7)),
            "busy" => Err(Declined::Unavailable("not now".into())),
            _ => Ok(Box::new(move |mut input, events| {
                Box::pin(async move {
                    events.stderr(format!("{from}: {:?}", forwarded.user)).await.unwrap();
                    let bytes = input.read_all(1 << 24).await;
                    events.stdout(bytes.unwrap_or_else(|error| error.to_string().into())).await.unwrap();
                    9
                })
            })),
        }
    }
}

async fn serve(tls: NodeTls) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (sender, connections) = mpsc::channel(8);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(peer::Incoming::Peer(stream)) = peer::accept(&tls, stream).await {
                let _ = sender.send(stream).await;
            }
        }
    });
    let routes = peer::Routes::new(admin::peer_service("a", Arc::new(Echo)));
    tokio::spawn(peer::serve(routes, connections, Box::pin(std::future::pending())));
    address
}

fn call(word: &str) -> Call {
    let forwarded = ForwardContext { user: Some("ada".into()), continued: false };
    Call { arguments: vec![word.to_owned()], forwarded: Some(forwarded) }
}

async fn collect_events(mut replies: admin::Replies) -> Vec<Event> {
    let mut events = Vec::new();
    while let Some(event) = replies.next().await.unwrap() {
        events.push(event);
    }
    events
}

#[tokio::test]
async fn a_forwarded_command_returns_its_output_or_is_declined() {
    let ca = pki::make_ca().unwrap();
    let address = serve(tls(&ca, "a", 2)).await;
    let channels = Channels::new(tls(&ca, "a", 1), "a", [(2, address)]);
    let started = admin::begin(channels.to(2).unwrap(), &call("echo"), WITHIN).await.unwrap();
    let output = "node 1 of site a: Some(\"ada\")";
    assert_eq!(collect_events(started.run(None)).await, [Event::Stderr(output.into()), Event::Finished(9)]);
    let declined =
        async |word| admin::begin(channels.to(2).unwrap(), &call(word), WITHIN).await.map(drop).unwrap_err();
    assert_eq!(declined("moved").await, CommandForwardError::Declined(Declined::NotOwner(7)));
    assert_eq!(
        declined("busy").await,
        CommandForwardError::Declined(Declined::Unavailable("not now".into()))
    );
}

#[tokio::test]
async fn commands_from_another_site_are_refused() {
    let ca = pki::make_ca().unwrap();
    let ours = tls(&ca, "a", 2).trusting("b", &ca.certificate).unwrap();
    let address = serve(ours).await;
    let theirs = tls(&ca, "b", 1).trusting("a", &ca.certificate).unwrap();
    let channels = Channels::new(theirs, "a", [(2, address)]);
    let refused = admin::begin(channels.to(2).unwrap(), &call("echo"), WITHIN).await.map(drop).unwrap_err();
    assert!(
        matches!(&refused, CommandForwardError::Refused(why) if why.contains("may not run commands")),
        "{refused}"
    );
}

#[tokio::test]
async fn replacing_a_certificate_affects_only_new_connections() {
    let (old, new) = (pki::make_ca().unwrap(), pki::make_ca().unwrap());
    let (server, client) = (tls(&old, "a", 2), tls(&old, "a", 1));
    let address = serve(server.clone()).await;
    let before = Channels::new(client.clone(), "a", [(2, address.clone())]);
    let asked = async |channels: &Channels| {
        admin::begin(channels.to(2).unwrap(), &call("busy"), WITHIN).await.map(drop).unwrap_err()
    };
    let answered = CommandForwardError::Declined(Declined::Unavailable("not now".into()));
    assert_eq!(asked(&before).await, answered);
    // A certificate for another node or from another CA is rejected.
    assert!(NodeTls::new(identity("a", 2), pems(&new, &issued(&new, "a", 3))).is_err());
    assert!(NodeTls::new(identity("a", 2), pems(&old, &issued(&new, "a", 2))).is_err());
    let renewed = tls(&new, "a", 2);
    assert!(!server.same_config(&renewed));
    server.replace(&renewed);
    assert!(server.same_config(&renewed));
    assert_eq!(asked(&before).await, answered, "the connection goes on");
    let after = Channels::new(client.clone(), "a", [(2, address.clone())]);
    assert!(
        matches!(asked(&after).await, CommandForwardError::Unreachable(_)),
        "two CAs that do not know each other"
    );
    client.replace(&tls(&new, "a", 1));
    let again = Channels::new(client, "a", [(2, address)]);
    assert_eq!(asked(&again).await, answered);
}

/// A stolen key is refused immediately, both as a client and as a server. The real node continues with a new
/// key.
#[tokio::test]
async fn revocation_applies_to_established_and_new_connections() {
    let ca = pki::make_ca().unwrap();
    let stolen = issued(&ca, "a", 1);
    let thief = NodeTls::new(identity("a", 1), pems(&ca, &stolen)).unwrap();
    let server = tls(&ca, "a", 2);
    let address = serve(server.clone()).await;
    let asked = async |channels: &Channels| {
        admin::begin(channels.to(2).unwrap(), &call("busy"), WITHIN).await.map(drop).unwrap_err()
    };
    let answered = CommandForwardError::Declined(Declined::Unavailable("not now".into()));
    let before = Channels::new(thief.clone(), "a", [(2, address.clone())]);
    assert_eq!(asked(&before).await, answered);
    let refusing = |tls: NodeTls| tls.revoking(&stolen.certificate);
    server.replace(&refusing(tls(&ca, "a", 2)).unwrap());
    assert!(
        matches!(asked(&before).await, CommandForwardError::Unreachable(_) | CommandForwardError::Refused(_)),
        "it ends"
    );
    assert!(matches!(asked(&before).await, CommandForwardError::Unreachable(_)), "and cannot begin anew");
    let replaced = Channels::new(tls(&ca, "a", 1), "a", [(2, address)]);
    assert_eq!(asked(&replaced).await, answered, "another key of the same node");
    assert!(refusing(thief).is_err(), "a node cannot revoke its own key");

    let address = serve(NodeTls::new(identity("a", 1), pems(&ca, &stolen)).unwrap()).await;
    let calls = Channels::new(server, "a", [(1, address)]);
    let refused = admin::begin(calls.to(1).unwrap(), &call("busy"), WITHIN).await.map(drop).unwrap_err();
    assert!(matches!(refused, CommandForwardError::Unreachable(_)), "{refused}");
}

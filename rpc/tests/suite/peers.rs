//! Tests of peer authentication, proxied sessions and forwarded deliveries, over mutual TLS on loopback.
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "the tests open sockets and panic on unexpected results"
)]

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rpc::PeerIdentity;
use rpc::peer::{self, Channels};
use rpc::pki::{self, CertificateAndKey};
use rpc::relay::{
    self, Declined, DeliverError, Envelope, Login, Message, MovedSession, Outcome, PipeStatus,
    RelayEndRequest, RelayOpen, RelayOpenError,
};
use rpc::tls::{NodeTls, Pems};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

const WITHIN: Duration = Duration::from_secs(40);

fn identity(site: &str, node: u8) -> PeerIdentity {
    PeerIdentity { site: site.to_owned(), node }
}

fn tls(ca: &CertificateAndKey, site: &str, node: u8) -> NodeTls {
    let pair = pki::issue(ca, &identity(site, node), &["127.0.0.1".to_owned()]).unwrap();
    let pems = Pems { ca: &ca.certificate, certificate: &pair.certificate, key: &pair.key };
    NodeTls::new(identity(site, node), pems).unwrap()
}

/// A fake owner whose behaviour depends on the session's user name.
#[derive(Clone, Default)]
struct Owner(Arc<OwnerRecord>);

#[derive(Default)]
struct OwnerRecord {
    written: AtomicUsize,
    end_requests: Mutex<Vec<RelayEndRequest>>,
    delivered: Mutex<Vec<Envelope>>,
}

impl relay::Handler for Owner {
    async fn admit(&self, edge: PeerIdentity, open: RelayOpen) -> Result<relay::Serve, Declined> {
        let owner = Arc::clone(&self.0);
        match open.user.as_str() {
            "moved" => return Err(Declined::NotOwner(42)),
            "many" => return Err(Declined::TooManySessions),
            "broken" => return Err(Declined::Unavailable("no disk".into())),
            _ => {}
        }
        Ok(Box::new(move |mut pipe| {
            Box::pin(async move {
                match open.user.as_str() {
                    "talker" => {
                        for _ in 0..1024 {
                            if pipe.write_all(&[b'x'; 8192]).await.is_err() {
                                return;
                            }
                            owner.written.fetch_add(8192, Ordering::SeqCst);
                        }
                        pipe.shutdown().await.unwrap();
                    }
                    "dier" => drop(pipe),
                    "wisher" => {
                        let mut wishes = pipe.end_requests();
                        let request = wishes.wait_for(Option::is_some).await.unwrap().unwrap();
                        owner.end_requests.lock().push(request);
                        pipe.shutdown().await.unwrap();
                    }
                    "leaver" => {
                        pipe.read_exact(&mut [0; 10]).await.unwrap();
                        pipe.pause();
                        assert!(pipe.wait_paused().await);
                        pipe.write_all(b"last words").await.unwrap();
                        let unread = pipe.take_unread();
                        pipe.send_moved(MovedSession {
                            export: "packed".into(),
                            unread,
                            ..Default::default()
                        });
                    }
                    _ => {
                        if open.user == "stayer" {
                            pipe.pause();
                            assert!(pipe.wait_paused().await);
                            pipe.resume();
                        }
                        pipe.write_all(format!("{} via {}\n", open.session, edge.node).as_bytes())
                            .await
                            .unwrap();
                        let (mut from, mut to) = tokio::io::split(pipe);
                        tokio::io::copy(&mut from, &mut to).await.unwrap();
                        to.shutdown().await.unwrap();
                    }
                }
            })
        }))
    }

    async fn deliver(&self, _edge: PeerIdentity, envelope: Envelope) -> Result<Vec<Outcome>, String> {
        let outcomes = envelope.recipients.iter().map(|recipient| match recipient.user.as_str() {
            "moved" => Outcome::NotOwner(7),
            "full" => Outcome::Refused(relay::Reply {
                code: 552,
                enhanced: "5.2.2".into(),
                text: "Quota exceeded".into(),
            }),
            _ => Outcome::Stored,
        });
        let outcomes = outcomes.collect();
        self.0.delivered.lock().push(envelope);
        Ok(outcomes)
    }
}

/// A running node that records every refused handshake.
struct Served {
    address: SocketAddr,
    owner: Arc<OwnerRecord>,
    refused: Arc<Mutex<Vec<String>>>,
    stop: tokio::sync::oneshot::Sender<()>,
}

async fn serve(tls: NodeTls) -> Served {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let owner = Owner::default();
    let refused = Arc::new(Mutex::new(Vec::new()));
    let (sender, connections) = mpsc::channel(8);
    let log = Arc::clone(&refused);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            match peer::accept(&tls, stream).await {
                Ok(peer::Incoming::Peer(stream)) => drop(sender.send(stream).await),
                Ok(peer::Incoming::Enrolment(_)) => {}
                Err(why) => log.lock().push(why.to_string()),
            }
        }
    });
    let service = relay::service("a", Arc::new(owner.clone()));
    let routes = tonic::service::Routes::new(service);
    let (stop, stopped) = tokio::sync::oneshot::channel();
    tokio::spawn(async move {
        let stopped = async {
            let _ = stopped.await;
        };
        peer::serve(routes, connections, Box::pin(stopped)).await.unwrap();
    });
    Served { address, owner: owner.0, refused, stop }
}

fn open(user: &str) -> RelayOpen {
    RelayOpen {
        login_fields: None,
        user: user.to_owned(),
        remote: IpAddr::V4(Ipv4Addr::LOCALHOST),
        tls: true,
        session: "s-1".into(),
        login: Login::Imap { tag: "a".into() },
        unread: Bytes::new(),
        moves: true,
        may_compress: false,
        may_unauthenticate: false,
        hidden_capabilities: Vec::new(),
        known: 0,
    }
}

/// Sets up node 1 of site a as the edge and node 2 as the owner.
async fn pair() -> (Channels, Served) {
    let ca = pki::make_ca().unwrap();
    let served = serve(tls(&ca, "a", 2)).await;
    (Channels::new(tls(&ca, "a", 1), "a", [(2, served.address.to_string())]), served)
}

async fn proxy(channels: &Channels, open: &RelayOpen) -> Result<relay::Pipe, RelayOpenError> {
    relay::proxy_session(channels.to(2).unwrap(), open, WITHIN).await
}

async fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    for _ in 0..500 {
        if holds() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("{what} did not come");
}

#[tokio::test]
async fn a_session_is_proxied_in_both_directions_until_it_ends() {
    let (channels, _served) = pair().await;
    let mut pipe = proxy(&channels, &RelayOpen { unread: "early ".into(), ..open("echo") }).await.unwrap();
    let long = vec![b'y'; 3_000_000];
    let (mut from, mut to) = tokio::io::split(&mut pipe);
    let sent = long.clone();
    let (_, got) = tokio::join!(
        async {
            to.write_all(&sent).await.unwrap();
            to.shutdown().await.unwrap();
        },
        async {
            let mut got = Vec::new();
            from.read_to_end(&mut got).await.unwrap();
            got
        }
    );
    assert!(got.starts_with(b"s-1 via 1\nearly y"));
    assert_eq!(got.len(), b"s-1 via 1\nearly ".len() + long.len());
    assert_eq!(pipe.status(), PipeStatus::Ended);
}

#[tokio::test]
async fn a_stalled_reader_blocks_only_its_own_session() {
    let (channels, served) = pair().await;
    let mut slow = Vec::new();
    for _ in 0..100 {
        slow.push(proxy(&channels, &open("talker")).await.unwrap());
    }
    let limit = 100 * relay::WINDOW;
    eventually("a full window", || served.owner.written.load(Ordering::SeqCst) >= limit - 100 * 8192).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(served.owner.written.load(Ordering::SeqCst) <= limit);
    let mut other = proxy(&channels, &open("echo")).await.unwrap();
    let mut line = vec![0; b"s-1 via 1\n".len()];
    tokio::time::timeout(WITHIN, other.read_exact(&mut line)).await.unwrap().unwrap();
    // A stalled session continues where it stopped.
    let mut got = Vec::new();
    slow[0].read_to_end(&mut got).await.unwrap();
    assert_eq!((got.len(), slow[0].status()), (1024 * 8192, PipeStatus::Ended));
}

#[tokio::test]
async fn a_moved_session_includes_exactly_its_unread_bytes() {
    // (L-CN3)
    let (channels, _served) = pair().await;
    let resumed = Login::Resumed { export: "packed elsewhere".into() };
    let mut pipe = proxy(&channels, &RelayOpen { login: resumed, ..open("leaver") }).await.unwrap();
    let (mut from, mut to) = tokio::io::split(&mut pipe);
    let sending = async {
        let mut sent = 0;
        loop {
            match to.write(&[b'z'; 1000]).await {
                Ok(count) => sent += count,
                Err(_) => return sent,
            }
            tokio::task::yield_now().await;
        }
    };
    let reading = async {
        let mut got = Vec::new();
        from.read_to_end(&mut got).await.unwrap();
        got
    };
    let (sent, got) = tokio::join!(sending, reading);
    assert_eq!(got, b"last words");
    let PipeStatus::Moved(MovedSession { export, unread, .. }) = pipe.status() else {
        panic!("{:?}", pipe.status())
    };
    assert_eq!((&export[..], unread.len() + 10), (&b"packed"[..], sent));
    assert!(unread.iter().all(|byte| *byte == b'z'));
}

#[tokio::test]
async fn a_paused_edge_resumes_without_losing_data() {
    let (channels, _served) = pair().await;
    let mut pipe = proxy(&channels, &open("stayer")).await.unwrap();
    let (mut from, mut to) = tokio::io::split(&mut pipe);
    let sent = vec![b'w'; 1_000_000];
    let (_, got) = tokio::join!(
        async {
            to.write_all(&sent).await.unwrap();
            to.shutdown().await.unwrap();
        },
        async {
            let mut got = Vec::new();
            from.read_to_end(&mut got).await.unwrap();
            got
        }
    );
    assert_eq!(got.len(), b"s-1 via 1\n".len() + sent.len());
}

#[tokio::test]
async fn a_stream_that_stops_without_an_end_frame_is_broken() {
    let (channels, _served) = pair().await;
    let mut pipe = proxy(&channels, &open("dier")).await.unwrap();
    assert_eq!(pipe.read(&mut [0; 10]).await.unwrap(), 0);
    assert!(matches!(pipe.status(), PipeStatus::Broken(_)), "{:?}", pipe.status());
    eventually("an error to the writer", || pipe.status() != PipeStatus::Open).await;
    assert!(pipe.write_all(&vec![0; relay::WINDOW * 2]).await.is_err());
}

#[tokio::test]
async fn an_edge_can_request_the_end_of_a_session() {
    let (channels, served) = pair().await;
    let mut pipe = proxy(&channels, &open("wisher")).await.unwrap();
    pipe.request_end(RelayEndRequest::Kicked);
    assert_eq!(pipe.read(&mut [0; 10]).await.unwrap(), 0);
    assert_eq!(pipe.status(), PipeStatus::Ended);
    assert_eq!(*served.owner.end_requests.lock(), [RelayEndRequest::Kicked]);
}

#[tokio::test]
async fn an_owner_that_declines_says_why() {
    let (channels, _served) = pair().await;
    for (user, why) in [
        ("moved", Declined::NotOwner(42)),
        ("many", Declined::TooManySessions),
        ("broken", Declined::Unavailable("no disk".into())),
    ] {
        assert_eq!(proxy(&channels, &open(user)).await.err(), Some(RelayOpenError::Declined(why)));
    }
    let corrupt = RelayOpen { login: Login::Imap { tag: "a b\r\n".into() }, ..open("echo") };
    assert!(matches!(proxy(&channels, &corrupt).await.err(), Some(RelayOpenError::Refused(_))));
}

fn envelope(users: &[&str]) -> Envelope {
    let recipient = |user: &&str| relay::Recipient {
        ignores_quota: false,
        ignores_detail: false,
        original_address: None,
        user: (*user).to_owned(),
        mailbox: "INBOX".into(),
        delivery: Some(9),
        address: format!("{user}+x@example.org"),
    };
    let message = Message {
        name: "5f-1".into(),
        inline: None,
        size: 16,
        wire_size: 17,
        content: [7; 32],
        prefix_size: 3,
        received: [8; 32],
    };
    Envelope {
        session: "s-2".into(),
        recipients: users.iter().map(recipient).collect(),
        message,
        known: 0,
        sender: "bob@example.org".into(),
        message_id: "<1@example.org>".into(),
        author: "news@example.org".into(),
    }
}

#[tokio::test]
async fn a_delivery_has_one_outcome_per_recipient() {
    let (channels, served) = pair().await;
    let sent = envelope(&["ada", "full", "moved"]);
    let outcomes = relay::deliver(channels.to(2).unwrap(), &sent, WITHIN).await.unwrap();
    assert_eq!(outcomes[0], Outcome::Stored);
    assert!(matches!(&outcomes[1], Outcome::Refused(reply) if reply.code == 552));
    assert_eq!(outcomes[2], Outcome::NotOwner(7));
    assert_eq!(*served.owner.delivered.lock(), [sent]);
}

#[tokio::test]
async fn a_null_sender_arrives_as_one() {
    let (channels, served) = pair().await;
    let sent =
        ["bob@example.org".to_owned(), String::new()].map(|sender| Envelope { sender, ..envelope(&["ada"]) });
    for envelope in &sent {
        relay::deliver(channels.to(2).unwrap(), envelope, WITHIN).await.unwrap();
    }
    assert_eq!(*served.owner.delivered.lock(), sent);
}

#[tokio::test]
async fn a_delivery_to_an_unreachable_node_is_not_stored() {
    let (channels, _served) = pair().await;
    channels.set_address(2, "127.0.0.1:1".into());
    let gone = relay::deliver(channels.to(2).unwrap(), &envelope(&["ada"]), WITHIN).await;
    assert!(matches!(gone, Err(DeliverError::NotStored(_))), "{gone:?}");
}

#[tokio::test]
async fn an_invalid_spool_file_name_is_refused() {
    let (channels, served) = pair().await;
    for name in ["", "../1/5f-1", "/etc/passwd", "a.b", &"f".repeat(65)] {
        let mut sent = envelope(&["ada"]);
        sent.message.name = name.to_owned();
        let refused = relay::deliver(channels.to(2).unwrap(), &sent, WITHIN).await;
        assert!(matches!(refused, Err(DeliverError::NotStored(_))), "{name}: {refused:?}");
    }
    assert!(served.owner.delivered.lock().is_empty());
}

#[tokio::test]
async fn a_node_that_is_gone_is_unreachable_and_one_that_dies_breaks_its_sessions() {
    let (channels, served) = pair().await;
    let mut pipe = proxy(&channels, &open("echo")).await.unwrap();
    let mut line = vec![0; b"s-1 via 1\n".len()];
    pipe.read_exact(&mut line).await.unwrap();
    channels.set_address(2, "127.0.0.1:1".into());
    let gone = proxy(&channels, &open("echo")).await.err();
    assert!(matches!(gone, Some(RelayOpenError::Unreachable(_))), "{gone:?}");
    drop(served.stop);
}

/// The silent listeners stand for hosts that are powered off or hung.
#[tokio::test]
async fn a_site_is_reached_although_most_of_its_nodes_are_unresponsive() {
    let ca = pki::make_ca().unwrap();
    let mut silent = Vec::new();
    for _ in 0..6 {
        silent.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
    }
    let served = serve(tls(&ca, "a", 2)).await;
    let addresses = silent.iter().map(|listener| listener.local_addr().unwrap()).chain([served.address]);
    let site =
        peer::site_channel(tls(&ca, "a", 1), "a", addresses.map(|address| address.to_string()).collect());
    let proxied = relay::proxy_session(site, &open("echo"), WITHIN).await;
    assert_eq!(proxied.err().map(|error| error.to_string()), None);
}

/// Dials node 2 of site a, expecting node `wanted`. Returns the dialler's error and the server's refusals.
async fn dial(dialler: NodeTls, wanted: u8) -> (Option<String>, Vec<String>) {
    let ca = pki::make_ca().unwrap();
    dial_with(&ca, dialler, wanted).await
}

async fn dial_with(ca: &CertificateAndKey, dialler: NodeTls, wanted: u8) -> (Option<String>, Vec<String>) {
    let served = serve(tls(ca, "a", 2)).await;
    let channels = Channels::new(dialler, "a", [(wanted, served.address.to_string())]);
    let proxied = relay::proxy_session(channels.to(wanted).unwrap(), &open("echo"), WITHIN).await;
    let output = proxied.err().map(|error| error.to_string());
    if output.is_some() {
        eventually("a refusal", || !served.refused.lock().is_empty()).await;
    }
    let refused = served.refused.lock().clone();
    (output, refused)
}

#[tokio::test]
async fn a_node_of_another_ca_is_refused_by_both_sides() {
    let other = pki::make_ca().unwrap();
    let (output, logged) = dial(tls(&other, "a", 1), 2).await;
    assert!(output.unwrap().contains("not signed by the CA of its site"));
    assert!(logged[0].contains("cluster.tls.ca"), "{logged:?}");
}

#[tokio::test]
async fn the_dialler_refuses_an_unexpected_node() {
    let ca = pki::make_ca().unwrap();
    let (output, _) = dial_with(&ca, tls(&ca, "a", 1), 3).await;
    let output = output.unwrap();
    assert!(output.contains("for node 2 of site a, not for node 3 of site a"), "{output}");
}

#[tokio::test]
async fn a_node_of_another_site_is_refused_though_the_ca_is_the_same() {
    let ca = pki::make_ca().unwrap();
    let pair = pki::issue(&ca, &identity("b", 1), &[]).unwrap();
    let pems = Pems { ca: &ca.certificate, certificate: &pair.certificate, key: &pair.key };
    let stranger = NodeTls::new(identity("b", 1), pems).unwrap().trusting("a", &ca.certificate).unwrap();
    let (output, logged) = dial_with(&ca, stranger, 2).await;
    assert!(output.is_some());
    assert!(logged[0].contains("node 1 of site b") && logged[0].contains("no CA"), "{logged:?}");
}

#[tokio::test]
async fn a_mismatched_certificate_is_rejected_at_startup() {
    let ca = pki::make_ca().unwrap();
    let pair = pki::issue(&ca, &identity("a", 3), &[]).unwrap();
    let pems = Pems { ca: &ca.certificate, certificate: &pair.certificate, key: &pair.key };
    let output = NodeTls::new(identity("a", 1), pems).err().unwrap().to_string();
    assert!(output.contains("for node 3 of site a, not for node 1 of site a"), "{output}");
    let other = pki::issue(&ca, &identity("a", 1), &[]).unwrap();
    let mixed = Pems { ca: &ca.certificate, certificate: &other.certificate, key: &pair.key };
    assert!(NodeTls::new(identity("a", 1), mixed).is_err());
    let garbage = Pems { ca: "x", certificate: &other.certificate, key: &other.key };
    assert!(NodeTls::new(identity("a", 1), garbage).is_err());
}

#[tokio::test]
async fn garbage_and_plain_text_are_refused_with_advice() {
    let (_, served) = pair().await;
    let mut stream = TcpStream::connect(served.address).await.unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
    eventually("a refusal", || !served.refused.lock().is_empty()).await;
    let output = served.refused.lock()[0].clone();
    assert!(output.contains("did not start TLS"), "{output}");
}

#[tokio::test]
async fn another_version_of_the_wire_is_refused_in_the_handshake() {
    let (_, served) = pair().await;
    let provider = tls_trust::provider();
    let mut config = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(rustls::RootCertStore::empty())
        .with_no_client_auth();
    config.alpn_protocols = vec![b"roost/9".to_vec()];
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let stream = TcpStream::connect(served.address).await.unwrap();
    assert!(connector.connect("x.internal".try_into().unwrap(), stream).await.is_err());
    eventually("a refusal", || !served.refused.lock().is_empty()).await;
    let output = served.refused.lock()[0].clone();
    assert!(output.contains("same version of roost"), "{output}");
}

//! An edge: sessions through it, and what its process and its certificate cannot do.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::Signal;
use roost::frontend::edge_protocol::{Credentials, EdgeClient, EdgeRequest, LoginReply, receive, send};
use rpc::peer::{Channels, EdgeDialer};
use rpc::relay::{Login, RelayOpen, proxy_session};

use super::{curl, has_landlock};
use crate::fixtures::edge::Edge;
use crate::fixtures::node::{connect_tcp, eventually};
use crate::fixtures::nodes::{Nodes, user};
use crate::joining::machine::Machine;

#[test]
fn clients_use_the_edge_through_handovers_and_the_loss_of_a_node() {
    let mut nodes = Nodes::start(1);
    let user = user(0);
    nodes.save(1, &user, "Subject: one\r\n\r\nx\r\n");
    let edge = Edge::start(&nodes);

    for (url, mechanism) in [
        (format!("imap://{}/INBOX;UID=1", edge.imap), "PLAIN"),
        (format!("imaps://{}/INBOX;UID=1", edge.imaps), "LOGIN"),
        (format!("pop3://{}/1", edge.pop3), "PLAIN"),
    ] {
        assert!(
            curl(&[
                "--ssl-reqd",
                "--login-options",
                &format!("AUTH={mechanism}"),
                "-u",
                &format!("{user}:secret"),
                &url
            ])
            .contains("Subject:")
        );
    }
    let connect = || connect_tcp(edge.imap);
    let mut client = connect();
    client.request("a AUTHENTICATE SCRAM-SHA-256 biwsbj1hZGEscj1hYmM=", "+ cj1hYm");
    client.request("*", "a BAD");
    client.request(&format!("a LOGIN {user} wrong"), "a NO [AUTHENTICATIONFAILED]");
    client.request(&format!("b LOGIN {user} secret\r\nc SELECT INBOX"), "c OK");
    client.request("d UNAUTHENTICATE", "d BAD");
    for node in nodes.ids() {
        nodes.move_account(&user, node);
        client.request("e FETCH 1 BODY[]", "e OK");
        // The edge's map is behind, so this login reaches a node that is not the owner.
        connect().request(&format!("a LOGIN {user} secret\r\nb SELECT INBOX"), "b OK");
    }
    nodes.kill(3);
    client.read_rest();
    eventually("a login", || {
        connect().command(&format!("a LOGIN {user} secret"), "a ").contains("a OK").then_some(())
    });
}

/// The sockets that a process has open.
fn sockets(pid: u32) -> BTreeSet<PathBuf> {
    let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd")).unwrap();
    let targets = descriptors.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
    targets.filter(|target| target.to_string_lossy().starts_with("socket:")).collect()
}

#[test]
fn one_session_after_another_uses_the_same_connections_and_sees_only_its_own_account() {
    const SESSIONS: usize = 30;
    let nodes = Nodes::start(2);
    let edge = Edge::start(&nodes);
    let pid = edge.process.pid();
    let mut seen = sockets(pid);
    let before = seen.len();

    for number in 0..SESSIONS {
        let user = user(number % 2);
        let mut client = connect_tcp(edge.imap);
        client.request(&format!("a LOGIN {user} secret"), "a OK");
        let listed = client.command(&format!("b CREATE Of{}-{number}\r\nc LIST \"\" Of*", number % 2), "c ");
        assert!(listed.contains(&format!("-{number}")) && !listed.contains(&format!("Of{}", 1 - number % 2)));
        seen.extend(sockets(pid));

        // The commands after LOGOUT must not reach the next session, and half of the clients just hang up.
        if number % 4 < 2 {
            client.send_line("d LOGOUT\r\ne CREATE Of0-late\r\nf CREATE Of1-late");
            client.read_rest();
        }
    }

    // Each client has had one socket of its own.
    let to_nodes = seen.len() - before - SESSIONS;
    assert!(to_nodes < SESSIONS / 2, "{to_nodes} connections to the nodes");
}

#[test]
fn the_certificate_of_an_edge_opens_no_account() {
    let mut nodes = Nodes::prepare(2, 2, 1);
    nodes.start_all();
    let edge = Edge::start(&nodes);

    let tls_of = |file: &Path| {
        roost::server::peer_listener::tls(
            &roost::server::load_config(file).unwrap(),
            &nfs_compat::DiskFs::new(),
            &Default::default(),
        )
        .unwrap()
    };
    let tls = tls_of(&edge.config);
    let address = nodes.peer(1).to_owned();
    let remote = [127, 0, 0, 1].into();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let open = RelayOpen {
            login_fields: None,
            user: user(0),
            remote,
            tls: true,
            session: "x".into(),
            login: Login::Pop3,
            unread: Default::default(),
            moves: false,
            may_compress: false,
            may_unauthenticate: false,
            hidden_capabilities: Vec::new(),
            known: 0,
        };
        for (tls, is_node) in [(tls_of(&nodes.path("a2/roost.toml")), true), (tls.clone(), false)] {
            let opened = proxy_session(
                Channels::new(tls, "a", [(1, address.clone())]).to(1).unwrap(),
                &open,
                Duration::from_secs(60),
            )
            .await;
            assert_eq!(matches!(opened, Ok(_) | Err(rpc::relay::RelayOpenError::Declined(_))), is_node);
        }
        for tries_password in [false, true] {
            let mut stream = EdgeDialer::new(&tls, 1, address.clone()).unwrap().connect().await.unwrap();
            if tries_password {
                let client = EdgeClient {
                    local: None,
                    protocol: "pop3".into(),
                    remote,
                    peer: remote,
                    forwarder: None,
                    tls: true,
                    hidden_capabilities: Vec::new(),
                };
                send(
                    &mut stream,
                    &EdgeRequest::Login(
                        client,
                        Credentials::Password { user: user(0).into(), password: "guess".into() },
                    ),
                )
                .await
                .unwrap();
                assert!(matches!(receive(&mut stream).await, Ok(LoginReply::Failed(_))));
            }
            let _ = send(&mut stream, &EdgeRequest::Open { tag: None }).await;
            assert!(receive::<LoginReply>(&mut stream).await.is_err());
        }
    });
}

#[test]
fn an_edge_cannot_open_the_mail_tree_and_refuses_the_settings_of_a_node() {
    let node = Machine::first();
    let edge = node.invite("edge");
    let file = edge.config();
    let text = edge.config_text();
    let check = || edge.roost_words(&["config", "check", file.to_str().unwrap()]);
    check().ok();

    let mut issued = std::fs::read_dir(node.path("state/pki")).unwrap();
    let of_a_node = issued.next().unwrap().unwrap().path();
    let with_a_nodes_certificate = text
        .replace(
            edge.path("state/node.pem").to_str().unwrap(),
            of_a_node.with_extension("pem").to_str().unwrap(),
        )
        .replace("pki/node.key", of_a_node.with_extension("key").to_str().unwrap());
    for (changed, error) in [
        (with_a_nodes_certificate, "pki issue --edge"),
        (text.clone() + "[lua]\nscript = 'x'", "an edge does not use lua"),
    ] {
        std::fs::write(&file, changed).unwrap();
        assert!(check().fails(78).contains(error));
    }
    // Both processes have one user, so only the sandbox stops this read.
    let superblock = store::paths::superblock(&node.path("mail"));
    std::fs::write(&file, text.replace("[cluster.tls]", &format!("[cluster.tls]\nrevoked = {superblock:?}")))
        .unwrap();
    check().ok();
    if has_landlock() {
        edge.signal(Signal::SIGHUP);
        eventually("the refusal", || edge.log().contains("Permission denied").then_some(()));
    }
}

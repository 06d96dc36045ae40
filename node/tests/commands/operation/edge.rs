//! The demo's edge: sessions through it, and what its process and its certificate cannot do.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use roost::frontend::edge_protocol::{Credentials, EdgeClient, EdgeRequest, LoginReply, receive, send};
use rpc::peer::{Channels, EdgeDialer};
use rpc::relay::{Login, RelayOpen, proxy_session};

use super::{curl, has_landlock};
use crate::fixtures::node::{ADA, connect_tcp, eventually, run};
use crate::setup::demo::Demo;

fn edge<'a>(demo: &'a Demo, key: &str) -> &'a str {
    demo.value["sites"][0]["edges"][0][key].as_str().unwrap()
}

#[test]
fn clients_use_the_edge_through_handovers_and_the_loss_of_a_node() {
    let demo = Demo::start(&[]);
    let (user, password) = demo.login(0);
    for (scheme, path, mechanism) in
        [("imap", "INBOX;UID=1", "PLAIN"), ("imaps", "INBOX;UID=1", "LOGIN"), ("pop3", "1", "PLAIN")]
    {
        let url = format!("{scheme}://{}/{path}", edge(&demo, scheme));
        assert!(
            curl(&[
                "--ssl-reqd",
                "--login-options",
                &format!("AUTH={mechanism}"),
                "-u",
                &format!("{user}:{password}"),
                &url
            ])
            .contains("Subject:")
        );
    }
    let connect = || connect_tcp(edge(&demo, "imap").parse().unwrap());
    let mut client = connect();
    client.request("a AUTHENTICATE SCRAM-SHA-256 biwsbj1hZGEscj1hYmM=", "+ cj1hYm");
    client.request("*", "a BAD");
    client.request(&format!("a LOGIN {user} wrong"), "a NO [AUTHENTICATIONFAILED]");
    client.request(&format!("b LOGIN {user} {password}\r\nc SELECT INBOX"), "c OK");
    client.request("d UNAUTHENTICATE", "d BAD");
    for node in ["1", "2", "3"] {
        eventually("the move", || {
            (run(&["--config", demo.config(0), "cluster", "move", user, node], b"").code == 0).then_some(())
        });
        client.request("e FETCH 1 BODY[]", "e OK");
        // The edge's map is behind, so this login reaches a node that is not the owner.
        connect().request(&format!("a LOGIN {user} {password}\r\nb SELECT INBOX"), "b OK");
    }
    kill(Pid::from_raw(demo.pid(2) as i32), Signal::SIGKILL).unwrap();
    client.read_rest();
    eventually("a login", || {
        connect().command(&format!("a LOGIN {user} {password}"), "a ").contains("a OK").then_some(())
    });
}

/// The sockets that a process has open.
fn sockets(pid: u64) -> BTreeSet<PathBuf> {
    let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd")).unwrap();
    let targets = descriptors.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
    targets.filter(|target| target.to_string_lossy().starts_with("socket:")).collect()
}

#[test]
fn one_session_after_another_uses_the_same_connections_and_sees_only_its_own_account() {
    const SESSIONS: usize = 30;
    let demo = Demo::start(&[]);
    let pid = demo.value["sites"][0]["edges"][0]["pid"].as_u64().unwrap();
    let mut seen = sockets(pid);
    let before = seen.len();

    for number in 0..SESSIONS {
        let (user, password) = demo.login(number % 2);
        let mut client = connect_tcp(edge(&demo, "imap").parse().unwrap());
        client.request(&format!("a LOGIN {user} {password}"), "a OK");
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
    let demo = Demo::start(&[]);
    let tls_of = |file: &str| {
        roost::server::peer_listener::tls(
            &roost::server::load_config(file.as_ref()).unwrap(),
            &nfs_compat::DiskFs::new(),
            &Default::default(),
        )
        .unwrap()
    };
    let (tls, address) =
        (tls_of(edge(&demo, "config")), demo.field((0, 0), "peer").as_str().unwrap().to_owned());
    let remote = [127, 0, 0, 1].into();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let open = RelayOpen {
            user: ADA.into(),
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
        for (tls, is_node) in [(tls_of(demo.config(1)), true), (tls.clone(), false)] {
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
                        Credentials::Password { user: ADA.into(), password: "guess".into() },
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
    let demo = Demo::start(&[]);
    let file = PathBuf::from(edge(&demo, "config"));
    let (text, check) =
        (std::fs::read_to_string(&file).unwrap(), || run(&["config", "check", edge(&demo, "config")], b""));
    check().ok();

    let mut issued = std::fs::read_dir(Path::new(demo.config(0)).with_file_name("state/pki")).unwrap();
    let of_a_node = issued.next().unwrap().unwrap().path();
    let with_a_nodes_certificate = text
        .replace(
            file.with_file_name("state/node.pem").to_str().unwrap(),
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
    // The demo's processes all have one user, so only the sandbox stops this read.
    let superblock =
        store::paths::superblock(&file.ancestors().nth(2).unwrap_or(Path::new("/")).join("a/mail"));
    std::fs::write(&file, text.replace("[cluster.tls]", &format!("[cluster.tls]\nrevoked = {superblock:?}")))
        .unwrap();
    check().ok();
    if has_landlock() {
        kill(
            Pid::from_raw(demo.value["sites"][0]["edges"][0]["pid"].as_i64().unwrap() as i32),
            Signal::SIGHUP,
        )
        .unwrap();
        eventually("the refusal", || {
            std::fs::read_to_string(file.with_file_name("log"))
                .unwrap()
                .contains("Permission denied")
                .then_some(())
        });
    }
}

//! Who may use JMAP, and from where.

use serde_json::json;
use testkit::client::jmap::{Jmap, Response, basic};

use super::{Calls, Server};
use crate::fixtures::node::{ADA, GRACE, Node, TIMEOUT, eventually};

impl Server {
    fn session_for(&self, authorization: Option<&str>, fields: &str) -> Response {
        Jmap::connect(self.address, authorization, TIMEOUT)
            .unwrap()
            .http("GET", "/.well-known/jmap", fields, b"")
            .unwrap()
    }
}

#[test]
fn a_request_without_the_right_password_is_refused_and_logged() {
    let server = Server::start();
    server.ada();
    for authorization in [None, Some(&*basic(ADA, "wrong")), Some("Bearer secret"), Some("Basic !")] {
        let response = server.session_for(authorization, "");
        assert!(response.status == 401 && response.head.contains("www-authenticate: basic"), "{response:?}");
    }
    let log = server.node.log();
    assert!(
        log.lines().any(|line| line.contains("failed") && line.contains("jmap") && line.contains(ADA))
            && !log.contains("wrong\""),
        "{log}"
    );

    let preflight =
        Jmap::connect(server.address, None, TIMEOUT).unwrap().http("OPTIONS", "/jmap/api", "", b"").unwrap();
    assert!(
        preflight.status == 204 && preflight.head.contains("access-control-allow-headers: authorization"),
        "{preflight:?}"
    );
}

#[test]
fn only_a_trusted_proxy_names_the_client_and_its_tls() {
    let node = Node::prepare();
    node.set_users(format!("{ADA}:{{PLAIN}}secret::::::allow_nets=192.0.2.0/24\n"));
    let mut server = Server::start_on(
        node.with_edit("[auth]\n", "[auth]\nplaintext_without_tls = \"never\"\nfailure_delay = \"0s\"\n"),
    );
    let ada = basic(ADA, "secret");
    let from =
        |address: &str| format!("X-Forwarded-For: 192.0.2.9, {address}\r\nX-Forwarded-Proto: https\r\n");
    assert_eq!(
        [Some(&*ada), None].map(|credentials| server.session_for(credentials, &from("192.0.2.1")).status),
        [403, 403]
    );

    server.node.restart_with("[auth]\n", "[auth]\ntrusted_networks = [\"127.0.0.0/8\"]\n");
    let session = server.session_for(Some(&ada), &from("192.0.2.1")).json();
    assert_eq!(session["apiUrl"], format!("https://{}/jmap/api", server.address));
    // The login that was just remembered does not count for another address.
    assert_eq!(server.session_for(Some(&ada), &from("198.51.100.1")).status, 401);
}

#[test]
fn ending_a_users_sessions_ends_a_remembered_login() {
    let server = Server::start();
    let added = |services| {
        server.node.roost(&["password", "add", ADA, services, "--services", services, "--json"]).json()
    };
    let [for_jmap, for_imap] = ["jmap", "imap"].map(|services| super::text(&added(services)["password"]));
    assert!(Jmap::login(server.address, ADA, &for_imap, TIMEOUT).is_err());
    let mut phone = Jmap::login(server.address, ADA, &for_jmap, TIMEOUT).unwrap();
    phone.listen("types=*", None).unwrap();
    assert!(server.node.roost(&["who"]).ok().contains("jmap"));

    server.node.roost(&["password", "revoke", ADA, "jmap"]).ok();
    server.node.roost(&["kick", ADA]).ok();
    assert!(phone.next_event().is_err());
    assert!(Jmap::login(server.address, ADA, &for_jmap, TIMEOUT).is_err());
}

#[test]
fn a_renamed_account_keeps_its_ids_and_its_former_name_opens_nothing_of_it() {
    let server = Server::start();
    let mut ada = server.ada();
    let id = ada.import("Subject: mine\n\nx\n", 1);
    let state = ada.state();
    let renamed = "lovelace@example.org";
    server.node.set_users(format!("{renamed}:{{PLAIN}}secret::::::\n{GRACE}:{{PLAIN}}hopper::::::\n"));
    eventually("the rename", || {
        (server.node.roost(&["account", "rename", ADA, renamed]).code == 0).then_some(())
    });

    assert!(Jmap::login(server.address, ADA, "secret", TIMEOUT).is_err());
    let mut lovelace = Jmap::login(server.address, renamed, "secret", TIMEOUT).unwrap();
    assert_eq!(lovelace.account, ada.account);
    assert_eq!(lovelace.query(json!({})), [id]);
    assert_eq!(lovelace.ok("Email/changes", json!({ "sinceState": state }))["destroyed"], json!([]));
    assert_eq!(lovelace.ok("Identity/get", json!({}))["list"][0]["email"], renamed);
}

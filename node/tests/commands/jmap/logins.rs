//! Who may use JMAP, and from where.

use serde_json::json;
use testkit::client::jmap::{Jmap, Response, basic};

use super::{Calls, Server};
use crate::fixtures::node::{ADA, GRACE, Node, TIMEOUT, eventually};
use crate::fixtures::old_server::has_tool;
use crate::user_databases::sql::sqlite;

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
    // Behind two trusted proxies, the client is the last address that is not theirs.
    let statuses = ["192.0.2.1, 127.0.0.2", "198.51.100.1, 127.0.0.2"]
        .map(|chain| server.session_for(Some(&ada), &from(chain)).status);
    assert_eq!(statuses, [200, 401]);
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
    phone.follow("*").unwrap();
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

#[test]
fn the_verdict_says_why_a_query_that_names_each_service_fails_for_jmap() {
    if !has_tool("/usr/bin/sqlite3") {
        return;
    }
    let node = Node::prepare();
    sqlite(
        &node,
        "CREATE TABLE users (name, password, disableimap, disablesmtp); INSERT INTO users VALUES ('ada@example.org', '{PLAIN}secret', 'n', 'y');",
    );
    let passdb = format!(
        "[[auth.passdb]]\ndriver = 'sql'\nurl = 'sqlite:{}'\n\
         password_query = \"SELECT password FROM users WHERE name = '%u' AND disable%Ls = 'n'\"\n[[auth.userdb]]\n",
        node.path("users.db").display()
    );
    let server = Server::start_on(node.with_edit("[[auth.passdb]]\n", &passdb));
    let check = server.node.roost(&["check"]);
    assert!(check.code == 1 && check.stdout.contains("disablejmap"), "{check:?}");

    sqlite(&server.node, "ALTER TABLE users ADD disablejmap DEFAULT 'n';");
    let mut ada = server.ada();
    let refusal = crate::sending::submit(&mut ada, &format!("From: {ADA}\r\nTo: a@x\r\n\r\n"));
    assert_eq!(refusal["description"], "this user may not send mail");
    assert!(!server.node.log().contains("login failed"));
}

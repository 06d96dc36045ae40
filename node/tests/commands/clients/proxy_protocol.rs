//! The PROXY protocol, behind Debian's HAProxy, and the forwarding of addresses with XCLIENT and ID.

use std::net::SocketAddr;
use std::process::Command;

use crate::fixtures::node::{ADA, ChildGuard, GRACE, Node, connect_tcp, write_file};
use crate::fixtures::old_server::has_tool;
use crate::fixtures::pair::{addresses, pki};

const HAPROXY: &str = "/usr/sbin/haproxy";

fn node(imap: SocketAddr, imaps: SocketAddr) -> Node {
    let node = Node::prepare();
    node.edit_config("[auth]\n", "[auth]\nfailure_delay = \"0s\"\ntrusted_networks = [\"127.0.0.1\"]\n");
    let listener =
        |name, address| format!("{name} = [{{ address = \"{address}\", proxy_protocol = true }}]\n");
    node.with_edit("imap = [\"unix:run/imap\"]\n", &(listener("imap", imap) + &listener("imaps", imaps)))
        .started()
}

#[test]
fn the_clients_address_and_tls_come_from_haproxy() {
    if !has_tool(HAPROXY) || !has_tool("/usr/bin/curl") {
        return;
    }
    let [imap, imaps, passing, terminating, plain] = addresses();
    let (node, pki) = (node(imap, imaps), pki(&["a"]));
    node.set_users(format!("{ADA}:{{PLAIN}}x::::::allow_nets=192.0.2.7 allow_real_nets=127.0.0.1\n\
         {GRACE}:{{PLAIN}}x::::::allow_nets=127.0.0.1\nreal@example.org:{{PLAIN}}x::::::allow_real_nets=192.0.2.7\n"));
    std::fs::copy(pki.path().join("a-1.key"), pki.path().join("a-1.pem.key")).unwrap();
    let mut config =
        "global\nmaxconn 50\ndefaults\nmode tcp\ntimeout connect 1m\ntimeout client 1m\ntimeout server 1m\n"
            .to_owned();
    for (front, tls, back, version) in [
        (passing, "", imaps, ""),
        (terminating, "ssl crt a-1.pem", imap, "-v2-ssl"),
        (plain, "", imap, "-v2-ssl"),
    ] {
        config += &format!(
            "listen p{}\nbind {front} {tls}\ntcp-request connection set-src ipv4(192.0.2.7)\nserver a {back} send-proxy{version}\n",
            front.port()
        );
    }
    let config = write_file(pki.path(), "haproxy.cfg", &config);
    let _balancer = ChildGuard(
        Command::new(HAPROXY).args(["-db", "-f", &config]).current_dir(pki.path()).spawn().unwrap(),
    );
    // The client is not on loopback, although the balancer is.
    assert!(connect_tcp(plain).command("a CAPABILITY", "a OK").contains("LOGINDISABLED"));
    for front in [passing, terminating] {
        let curl = |user| {
            let words = ["-sk", "--noproxy", "*", "-u", &format!("{user}:x"), &format!("imaps://{front}/")];
            Command::new("curl").args(words).output().unwrap().status.code().unwrap()
        };
        assert_eq!([ADA, GRACE, "real@example.org"].map(curl), [0, 67, 67]);
    }
    assert!(node.log().contains("remote=192.0.2.7 tls=true"));
}

#[test]
fn a_header_is_required_and_must_come_from_a_trusted_network() {
    let [imap, imaps] = addresses();
    let mut node = node(imap, imaps);
    let is_greeted = |line| {
        let mut client = connect_tcp(imap);
        client.send_line(line);
        client.try_read_reply("* OK").is_ok()
    };
    let header = "PROXY TCP4 192.0.2.7 127.0.0.1 1 143";
    assert_eq!([header, "a LOGIN ada secret", "PROXY TCP4 x y 1 143"].map(is_greeted), [true, false, false]);
    node.restart_with("[\"127.0.0.1\"]", "[\"192.0.2.0/24\"]");
    assert!(!is_greeted(header));
    assert!(node.log().contains("not in auth.trusted_networks"));
}

#[test]
fn only_a_trusted_proxy_names_its_client_and_only_once() {
    let mut node = Node::start();
    node.set_users(format!("{ADA}:{{PLAIN}}secret::::::allow_nets=192.0.2.7\n"));
    let id = |address| format!("a ID (\"x-originating-ip\" \"{address}\")\r\n");
    let logins = |node: &Node| {
        [
("imap", format!("{}{}b LOGIN {ADA} secret\r\nc LOGOUT", id("192.0.2.7"), id("192.0.2.8")), "b OK"),
("pop3", format!("XCLIENT PORT=1 ADDR=192.0.2.7\r\nXCLIENT ADDR=::1\r\nUSER {ADA}\r\nPASS secret\r\nQUIT"), "Maildrop has"),
("managesieve", "XCLIENT ADDR=192.0.2.7\r\nAUTHENTICATE \"PLAIN\" \"AGFkYUBleGFtcGxlLm9yZwBzZWNyZXQ=\"\r\nCAPABILITY\r\nLOGOUT".to_owned(), "OWNER"),
("lmtp", "LHLO x\r\nXCLIENT ADDR=IPV6:2001:db8::1\r\nQUIT".to_owned(), "\r\n220 "),
].map(|(protocol, lines, success)| { let mut client = node.connect(protocol); client.send_line(&lines); String::from_utf8(client.read_rest()).unwrap().contains(success) })
    };
    node.restart_with("[auth]\n", "[auth]\nfailure_delay = \"0s\"\ntrusted_networks = [\"10.0.0.1\"]\n");
    assert_eq!(logins(&node), [false; 4]);
    node.restart_with("10.0.0.1", "127.0.0.1");
    assert_eq!(logins(&node), [true; 4]);
    assert_eq!(node.log().matches("remote=192.0.2.7 tls=false").count(), 3);
    let mut open = node.connect("imap");
    open.command(&format!("{}b LOGIN {ADA} secret", id("192.0.2.7")), "b OK");
    assert!(node.roost(&["who"]).ok().contains("192.0.2.7"));
}

#[test]
fn a_forwarded_address_that_cannot_be_read_lets_nobody_in() {
    let node = Node::prepare()
        .with_edit("[auth]\n", "[auth]\nfailure_delay = '0s'\ntrusted_networks = ['127.0.0.1']\n");
    node.set_users(format!("{ADA}:{{PLAIN}}secret::::::allow_nets=127.0.0.1,192.0.2.7\n"));
    let node = node.started();

    let plain = "AGFkYUBleGFtcGxlLm9yZwBzZWNyZXQ=";
    let conversations = [
        ("imap", format!("a ID (\"x-originating-ip\" \"?\")\r\nb LOGIN {ADA} secret\r\nc LOGOUT"), "b OK"),
        ("pop3", format!("XCLIENT ADDR=?\r\nUSER {ADA}\r\nPASS secret\r\nQUIT"), "Maildrop has"),
        (
            "managesieve",
            format!("XCLIENT ADDR=?\r\nAUTHENTICATE \"PLAIN\" \"{plain}\"\r\nCAPABILITY\r\nLOGOUT"),
            "OWNER",
        ),
    ];
    for (address, expected) in
        [("192.0.2.7:1", true), ("192.0.2.8:1", false), ("unknown", false), ("", false)]
    {
        for (protocol, lines, success) in &conversations {
            let mut client = node.connect(protocol);
            client.send_line(&lines.replace('?', address));
            let replies = String::from_utf8(client.read_rest()).unwrap();
            assert_eq!(replies.contains(success), expected, "{address}: {replies}");
        }
    }
}

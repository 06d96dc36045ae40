//! Reverse proxies: the manual's block for nginx, and the fields that name a client.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Command;

use serde_json::json;
use testkit::client::jmap::Jmap;

use super::{Calls, Server};
use crate::fixtures::node::{ADA, CliOutput, Node, TIMEOUT, eventually};
use crate::fixtures::old_server::has_tool;

const MANUAL: &str = include_str!("../../../../docs/features/jmap.md");

struct Nginx(std::process::Child);

impl Drop for Nginx {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn the_manuals_nginx_passes_urls_addresses_uploads_and_events() {
    if !has_tool("/usr/sbin/nginx") {
        return;
    }
    let node = Node::prepare()
        .with_edit("[auth]\n", "[auth]\ntrusted_networks = ['127.0.0.1']\nfailure_delay = '0s'\n");
    let server = Server::start_on(node);
    let outer = testkit::reserve_port();
    let block = MANUAL.split("```nginx\n").nth(1).unwrap().split("```").next().unwrap();
    let temporary =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|name| format!("{name}_temp_path {name};"));
    server.node.write("nginx/conf", &format!(
        "daemon off; master_process off; pid pid; events {{}} http {{ access_log off; {} server {{ listen {outer}; {} }} }}",
        temporary.concat(),
        block.replace("127.0.0.1:8080", &server.address.to_string()),
    ));
    let mut nginx = Command::new("/usr/sbin/nginx");
    let _nginx = Nginx(
        nginx.args(["-e", "stderr", "-c", "conf", "-p"]).arg(server.node.path("nginx")).spawn().unwrap(),
    );

    let mut ada = eventually("nginx listens", || Jmap::login(outer, ADA, "secret", TIMEOUT).ok());
    assert_eq!(ada.session["apiUrl"], json!(format!("http://{outer}/jmap/api")));
    let mut events = Jmap::login(outer, ADA, "secret", TIMEOUT).unwrap();
    events.follow("Email").unwrap();
    ada.import(&format!("Subject: large\n\n{}", "a line\n".repeat(300_000)), 1);
    assert_eq!(events.next_event().unwrap().unwrap()["data"]["changed"][&ada.account]["Email"], ada.state());

    // A client cannot name another address.
    let mut curl = Command::new("curl");
    curl.args(["-sS", "--noproxy", "*", "--interface", "127.0.0.9", "-u", &format!("{ADA}:wrong")]);
    curl.args(["-H", "X-Forwarded-For: 192.0.2.1", &format!("http://{outer}/.well-known/jmap")]);
    CliOutput::from(curl.output().unwrap()).ok();
    let log = server.node.log();
    assert!(log.contains("service=\"jmap\" remote=127.0.0.9") && !log.contains("192.0.2.1"), "{log}");
}

#[test]
fn a_forwarded_address_is_read_or_refused_and_never_taken_for_the_proxys() {
    let node = Node::prepare()
        .with_edit("[auth]\n", "[auth]\ntrusted_networks = ['127.0.0.0/8']\nfailure_delay = '0s'\n");
    node.set_users(format!("{ADA}:{{PLAIN}}secret::::::allow_nets=127.0.0.0/8,192.0.2.1\n"));
    let server = Server::start_on(node);

    for (fields, status) in [
        ("X-Forwarded-For: 192.0.2.1:51234", "200"),
        ("X-Forwarded-For: unknown, 192.0.2.1, [::ffff:127.0.0.2]:1", "200"),
        ("Forwarded: for=192.0.2.7, proto=https;For=\"192.0.2.1:1\"", "200"),
        ("X-Forwarded-For: 192.0.2.7:51234", "401"),
        ("X-Forwarded-For: [2001:db8::7]:443", "401"),
        ("X-Forwarded-For: ü, 192.0.2.7", "401"),
        ("X-Forwarded-For: 192.0.2.1\r\nX-Forwarded-For: 192.0.2.7:1", "401"),
        ("X-Real-IP: 192.0.2.7", "401"),
        ("X-Forwarded-For: unknown, 127.0.0.2", "400"),
        ("X-Forwarded-For: 192.0.2.1,", "400"),
        ("Forwarded: for=_hidden", "400"),
    ] {
        let mut stream = std::net::TcpStream::connect(server.address).unwrap();
        let request = format!(
            "GET /.well-known/jmap HTTP/1.1\r\nHost: x\r\nX-Forwarded-Proto: https\r\n{fields}\r\n\
             Authorization: Basic YWRhQGV4YW1wbGUub3JnOnNlY3JldA==\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).unwrap();

        let mut line = String::new();
        BufReader::new(stream).read_line(&mut line).unwrap();
        assert_eq!(line.split(' ').nth(1), Some(status), "{fields}");
    }
}

//! The manual's block for nginx.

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

//! What a reload and the import say about files of secrets that a running node does not read again.

use std::os::unix::fs::PermissionsExt as _;

use nix::sys::signal::Signal;
use serde_json::json;

use super::certificate;
use crate::fixtures::node::{Node, eventually, has_root};

fn set_mode(node: &Node, name: &str, mode: u32) {
    std::fs::set_permissions(node.path(name), std::fs::Permissions::from_mode(mode)).unwrap();
}

fn node_with_private_files() -> Node {
    let node = Node::start();
    node.write("private/token", "first-token");
    certificate(&node.path("private/mail"), 3);
    set_mode(&node, "private", 0o700);
    node
}

#[test]
fn a_reload_names_the_files_that_it_cannot_read() {
    if !has_root() {
        return;
    }
    let mut node = node_with_private_files();
    node.edit_config("[listen]", &format!("[listen]\nadmin_http = \"{}\"", testkit::reserve_port()));
    node.restart_adding(
        "[tls]\ncertificate = 'private/mail.pem'\nkey = 'private/mail.key'\n\
         [api]\ntokens = [{ name = 'billing', token = 'file:private/token', scope = 'read' }]",
    );
    node.write("private/token", "second-token");
    certificate(&node.path("private/mail"), 90);

    let text = node.roost(&["config", "reload"]).ok();
    for name in ["private/token", "private/mail.pem"] {
        assert!(text.lines().any(|line| line.contains(name) && line.contains("as root")), "{text}");
    }
    node.signal(Signal::SIGHUP);
    eventually("the warning", || node.log().contains("mail.key: not reloaded").then_some(()));

    set_mode(&node, "private", 0o755);
    let reloaded = node.roost(&["config", "reload", "--json"]).json();
    assert_eq!(reloaded, json!({ "applied": ["api.tokens"], "needs_restart": [] }));
}

#[test]
fn a_reload_names_a_changed_file_that_is_read_only_at_the_start() {
    let node = Node::prepare();
    let address = testkit::reserve_port();
    node.write("provider", &format!("http://roost:first@{address}/"));
    let node = node
        .with_sections("[[auth.passdb]]\ndriver = 'oauth2'\nurl = 'file:provider'\naudience = '*'")
        .started();
    assert!(node.roost(&["config", "reload"]).ok().contains("nothing has changed"));

    node.write("provider", &format!("http://roost:second@{address}/"));
    assert_eq!(
        node.roost(&["config", "reload", "--json"]).json()["needs_restart"],
        json!([node.path("provider")])
    );
}

#[test]
fn the_import_says_that_a_private_certificate_needs_a_hook() {
    let node = node_with_private_files();
    node.write("dovecot.conf", "ssl_cert = <@DIR@/private/mail.pem\nssl_key = <@DIR@/private/mail.key\n");
    let notes = || node.roost(&["config", "import", node.path("dovecot.conf").to_str().unwrap()]).stderr;
    assert!(notes().contains("renewal hook"));

    set_mode(&node, "private", 0o755);
    assert!(!notes().contains("renewal hook"));
}

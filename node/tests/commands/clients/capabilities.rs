//! `quirks.hidden_capabilities` on a node and on an edge, and what `roost config import` puts there.

use std::path::Path;
use std::process::Command;

use testkit::roost::{has_logged_ready, run_as, serve};
use testkit::socket::Endpoint;

use crate::fixtures::node::{ADA, Node, ROOST, connect_tcp, run, write_file};
use crate::fixtures::old_server::Session;
use crate::fixtures::pair::{addresses, pki, prepared_site};

fn hide(node: &mut Node, names: &[impl std::fmt::Debug]) {
    node.restart_with("[quirks]", &format!("[quirks]\nhidden_capabilities = {names:?}"));
}

fn session(node: &Node) -> Session {
    Session::login(&Endpoint::Unix(node.path("run/imap")))
}

/// The capabilities that are hidden after the import of these Dovecot settings.
fn imported(settings: &str) -> Vec<String> {
    let directory = tempfile::tempdir().unwrap();
    let text = format!(
        "protocols = imap\nssl = no\nmail_uid = 5000\nmail_gid = 5000\nmail_location = maildir:/var/vmail/%d/%n\n\
         passdb {{\n driver = passwd-file\n args = users\n}}\n{settings}\n"
    );
    let file = write_file(directory.path(), "dovecot.conf", &text);

    let toml = run(&["config", "import", &file], b"").ok();
    assert!(!toml.contains("not supported"), "{toml}");
    config::load(&toml, Path::new("/roost.toml")).unwrap().quirks.hidden_capabilities
}

#[test]
fn mailbox_names_keep_their_spelling_after_a_switch_whatever_the_client_enables() {
    let hidden = imported("");
    assert_eq!(hidden, ["IMAP4rev2", "UTF8=ACCEPT"]);
    let mut node = Node::prepare();
    hide(&mut node, &hidden);
    node.roost(&["mailbox", "create", ADA, "Q&A", "Reçus"]).ok();

    let mut client = session(&node);
    assert!(!client.request("CAPABILITY").contains("UTF8"));
    assert!(client.request("ENABLE utf8=accept IMAP4rev2 CONDSTORE").contains("* ENABLED CONDSTORE\r\n"));
    let listed = client.request("LIST \"\" *");
    assert!(listed.contains("Q&-A") && listed.contains("Re&AOc-us"), "{listed}");
}

#[test]
fn the_import_hides_what_dovecot_did_not_offer() {
    for (settings, hidden) in [
        ("mail_utf8_extensions = yes", "IMAP4rev2"),
        ("protocol imap {\n imap4rev2_enable = yes\n mail_utf8_extensions = yes\n}", ""),
        ("imap_capability = +SPECIAL-USE", "IMAP4rev2 UTF8=ACCEPT"),
        (
            "imap_capability {\n NOTIFY = no\n \"THREAD=REFS\" = no\n}",
            "IMAP4rev2 NOTIFY THREAD=REFS UTF8=ACCEPT",
        ),
    ] {
        assert_eq!(imported(settings).join(" "), hidden, "{settings}");
    }

    let mut node = Node::prepare();
    hide(&mut node, &imported("protocol imap {\n imap_capability = IMAP4rev1 Literal+  move\n}"));
    let offered = session(&node).request("CAPABILITY");
    assert!(offered.contains("* CAPABILITY IMAP4rev1 LITERAL+ MOVE\r\n"), "{offered}");
}

#[test]
fn a_name_that_cannot_be_hidden_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    for name in ["UTF8", "STARTTLS", "IMAP4rev1", "IDLE MOVE"] {
        let text = format!(
            "[quirks]\nhidden_capabilities = [{name:?}]\n[[auth.passdb]]\ndriver = 'passwd-file'\npath = 'users'\n"
        );
        let file = write_file(directory.path(), "roost.toml", &text);
        let error = run(&["config", "check", "--syntax-only", &file], b"").fails(78);
        assert!(error.contains("cannot be hidden"), "{error}");
    }
}

#[test]
fn an_edge_hides_its_own_list_and_that_of_the_full_node() {
    let pki = pki(&["a"]);
    let [peer, imap] = addresses();
    let mut node = prepared_site(pki.path(), 0, &[peer], ("", ""));
    hide(&mut node, &[" imap4REV2", "BINARY"]);

    run(&["cluster", "pki", "issue", pki.path().to_str().unwrap(), "--edge", "--site=a", "--node=1"], b"")
        .ok();
    let run_as = run_as();
    let text = format!(
        "[node]\nrole = 'edge'\n{run_as}\n[listen]\nimap = '{imap}'\n[quirks]\nhidden_capabilities = ['IDLE', 'NOTIFY']\n\
         [cluster.tls]\nca = 'ca.pem'\ncertificate = 'a-edge-1.pem'\nkey = 'a-edge-1.key'\n\
         [[cluster.member]]\nid = 1\npeer = '{peer}'\n"
    );
    let config = write_file(pki.path(), "edge.toml", &text);
    let mut edge = serve(&mut Command::new(ROOST), Path::new(&config), &node.path("edge.log")).unwrap();
    edge.wait_until(has_logged_ready).unwrap();

    let offered = connect_tcp(imap).command(&format!("a CAPABILITY\r\nb LOGIN {ADA} secret"), "b ");
    assert!(offered.contains("UIDPLUS"), "{offered}");
    for name in ["IMAP4rev2", "BINARY", "IDLE", "NOTIFY"] {
        assert!(!offered.contains(name), "{name}: {offered}");
    }
}

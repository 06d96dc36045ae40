//! A directory with a certificate for each customer.

use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Stdio};

use crate::fixtures::node::has_root;
use crate::joining::machine::Machine;

const YEAR_AHEAD: i32 = 2090;
const YEAR_PAST: i32 = 2020;

/// Writes a pair as certbot does, and returns the certificate.
fn issue(machine: &Machine, directory: &str, name: &str, expires: i32) -> String {
    let mut parameters = rcgen::CertificateParams::new([name.to_owned()]).unwrap();
    parameters.not_after = rcgen::date_time_ymd(expires, 1, 1);
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = parameters.self_signed(&key).unwrap().pem();

    machine.write(&format!("{directory}/privkey.pem"), key.serialize_pem());
    machine.write(&format!("{directory}/fullchain.pem"), &certificate);
    certificate
}

fn presents(machine: &Machine, name: &str, certificate: &str) -> bool {
    let mut openssl = Command::new("openssl");
    openssl.args([
        "s_client",
        "-starttls",
        "imap",
        "-servername",
        name,
        "-connect",
        &machine.imap.to_string(),
    ]);
    String::from_utf8_lossy(&openssl.stdin(Stdio::null()).output().unwrap().stdout)
        .contains(certificate.trim())
}

#[test]
fn a_reload_adds_renews_and_removes_customers_at_a_node_and_an_edge() {
    let prepare = |machine: &Machine| {
        let certificate = issue(machine, "live/first", "mail.example.org", YEAR_AHEAD);
        machine.write("live/README", "");
        machine.set("tls.directory = '../live'");
        if has_root() {
            std::fs::set_permissions(machine.path("live"), std::fs::Permissions::from_mode(0o700)).unwrap();
        }
        certificate
    };
    let mut node = Machine::initialized(None);
    let of_node = prepare(&node);
    node.start();
    let mut edge = node.enrol("edge");
    let of_edge = prepare(&edge);
    edge.start();

    for (machine, first) in [(&node, of_node), (&edge, of_edge)] {
        assert!(presents(machine, "MAIL.example.org", &first));
        let second = issue(machine, "live/second", "*.example.com", YEAR_AHEAD);
        let renewed = issue(machine, "live/first", "mail.example.org", YEAR_AHEAD);
        machine.roost("config reload").ok();
        assert!(
            presents(machine, "imap.example.com", &second) && presents(machine, "mail.example.org", &renewed)
        );

        std::fs::remove_dir_all(machine.path("live/second")).unwrap();
        machine.roost("config reload").ok();
        assert!(!presents(machine, "imap.example.com", &second));
    }
    node.verdict(0, "1 of 1 nodes ready");
}

#[test]
fn bad_certificates_make_one_warning_and_affect_nobody_else() {
    let mut node = Machine::initialized(None);
    let good = issue(&node, "live/good", "mail.example.org", YEAR_AHEAD);
    let expired = issue(&node, "live/expired", "mail.example.com", YEAR_PAST);
    issue(&node, "live/cut", "mail.example.net", YEAR_AHEAD);
    node.write("live/cut/fullchain.pem", "-----BEGIN CERTIFICATE-----\n");
    issue(&node, "live/mixed", "mail.example.edu", YEAR_AHEAD);
    std::fs::copy(node.path("live/good/privkey.pem"), node.path("live/mixed/privkey.pem")).unwrap();
    node.set(
        "tls.directory = '../live'
         tls.sni = [{ name = 'gone.example', certificate = '../gone/fullchain.pem', key = '../gone/privkey.pem' }]",
    );
    node.start();

    assert!(presents(&node, "mail.example.org", &good) && !presents(&node, "mail.example.com", &expired));
    node.verdict(1, "4 certificates are expired or unusable: cut, expired, gone.example, mixed");
    let check = node.roost("config check");
    assert!(check.code == 0 && format!("{check:?}").contains("mixed"), "{check:?}");

    for directory in ["cut", "expired", "mixed"] {
        std::fs::remove_dir_all(node.path("live").join(directory)).unwrap();
    }
    node.edit_config("../gone/fullchain.pem", "../live/good/fullchain.pem");
    node.edit_config("../gone/privkey.pem", "../live/good/privkey.pem");
    node.roost("config reload").ok();
    assert!(presents(&node, "gone.example", &good));
    node.verdict(0, "1 of 1 nodes ready");
}

#[test]
fn a_pair_that_was_saved_on_windows_is_served() {
    let mut node = Machine::initialized(None);
    let certificate = issue(&node, "live/bought", "mail.example.org", YEAR_AHEAD);
    for file in ["live/bought/fullchain.pem", "live/bought/privkey.pem"] {
        let text = std::fs::read_to_string(node.path(file)).unwrap();
        node.write(file, format!("\u{feff}{}", text.replace('\n', "\r\n")));
    }
    node.set("tls.directory = '../live'");
    node.start();

    assert!(presents(&node, "mail.example.org", &certificate));
}

//! `roost dsync` over implicit TLS (`imaps://`) and STARTTLS (`imap://`). The password is never sent to a
//! server with an untrusted certificate.

use std::net::{IpAddr, UdpSocket};
use std::path::Path;

use tempfile::TempDir;

use super::dsync::{counts, letter};
use crate::fixtures::node::{ADA, CliOutput, Node, run, write_file};
use crate::fixtures::pair::{addresses, pki};

/// A source server with a certificate for one address, signed by a private CA.
struct TlsTestSource {
    node: Node,
    pki: TempDir,
    /// The server's URLs for implicit TLS and for STARTTLS.
    sources: [String; 2],
}

impl TlsTestSource {
    fn listening_at(address: IpAddr, certified: &str) -> Self {
        let pki = pki(&[]);
        let at = pki.path().to_str().unwrap();
        run(&["cluster", "pki", "issue", "--site", "old", "--node", "1", "--address", certified, at], b"")
            .ok();
        for name in ["old-1.pem", "old-1.key"] {
            let mode = std::os::unix::fs::PermissionsExt::from_mode(0o644);
            std::fs::set_permissions(pki.path().join(name), mode).unwrap();
        }
        let [imaps, imap] = addresses().map(|free| format!("{address}:{}", free.port()));
        let tls = format!("[tls]\ncertificate = \"{at}/old-1.pem\"\nkey = \"{at}/old-1.key\"\n");
        let mut node =
            Node::prepare().with_listen(&format!("imaps = [\"{imaps}\"]")).with_sections(&tls).started();
        node.stop();
        let config = std::fs::read_to_string(node.path("roost.toml")).unwrap();
        std::fs::write(node.path("roost.toml"), config.replace("unix:run/imap", &imap)).unwrap();
        node.start_again();
        Self { node, pki, sources: [format!("imaps://{imaps}"), format!("imap://{imap}")] }
    }

    /// Checks that a new message syncs over both ports when the PKI file `name` is given as `--source-ca`.
    #[track_caller]
    fn assert_trusted(&self, node: &Node, name: &str) {
        for source in &self.sources {
            self.node.save(ADA, "INBOX", &letter(1));
            assert_eq!(counts(&sync(node, source, Some(&self.pki.path().join(name))).json()), [1, 0, 0]);
            assert_eq!(node.inbox_count(ADA), self.node.inbox_count(ADA));
        }
    }

    #[track_caller]
    fn assert_refused(&self, node: &Node, ca: Option<&Path>, because: &str) {
        for source in &self.sources {
            let why = sync(node, source, ca).fails(77);
            assert!(why.contains(because) && why.contains("--source-ca"), "{source}: {why}");
        }
    }
}

fn sync(node: &Node, source: &str, ca: Option<&Path>) -> CliOutput {
    let password = write_file(&node.path("."), "password", "secret\n");
    // The node reads the file, within its sandbox.
    let ca = ca.map(|ca| write_file(&node.path("."), "source-ca", &std::fs::read_to_string(ca).unwrap()));
    let mut words = vec!["dsync", "sync", "--json", "--remember-as", "old", "--with", source];
    words.extend(ca.iter().flat_map(|ca| ["--source-ca", ca]));
    node.roost(&[&words[..], &["--password-file", &password, ADA]].concat())
}

#[test]
fn a_source_is_trusted_if_its_certificate_is_pinned_or_signed_by_the_ca_for_its_address() {
    let (old, node) = (TlsTestSource::listening_at([127, 0, 0, 1].into(), "127.0.0.1"), Node::start());
    old.assert_refused(&node, Some(&pki(&[]).path().join("ca.pem")), "invalid peer certificate");
    old.assert_trusted(&node, "ca.pem");

    let (misnamed, node) =
        (TlsTestSource::listening_at([127, 0, 0, 1].into(), "old.example.org"), Node::start());
    misnamed.assert_refused(&node, Some(&misnamed.pki.path().join("ca.pem")), "not valid for name");
    misnamed.assert_trusted(&node, "old-1.pem");
}

/// Any certificate is accepted on loopback, so this test uses the machine's external address.
#[test]
fn a_source_with_a_private_ca_is_refused_until_the_ca_is_given() {
    // Connecting a UDP socket sends nothing. It only makes the kernel choose a source address.
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    if socket.connect("198.51.100.1:9").is_err() {
        return testkit::skip_unsupported("this machine has no address but loopback");
    }
    let address = socket.local_addr().unwrap().ip();
    let (old, node) = (TlsTestSource::listening_at(address, &address.to_string()), Node::start());
    old.assert_refused(&node, None, "--source-ca");
    old.assert_trusted(&node, "ca.pem");
}

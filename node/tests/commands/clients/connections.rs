//! Limits on connections and open files, and certificates.

use std::io::{BufRead as _, BufReader};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;

use nix::sys::signal::Signal;
use rustls::pki_types::CertificateDer;

use crate::fixtures::node::{ADA, Node, TIMEOUT, eventually};

fn first_line(address: SocketAddr) -> (TcpStream, String) {
    let (stream, mut line) = (TcpStream::connect(address).unwrap(), String::new());
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let _ = BufReader::new(&stream).read_line(&mut line);
    (stream, line)
}

fn with_imaps(address: SocketAddr, rest: &str) -> Node {
    Node::prepare().with_listen(&format!("imaps = [\"{address}\"]")).with_sections(rest).started()
}

/// Writes `STEM.pem` and `STEM.key`, sets the key file's mode, and returns the certificate.
fn certificate(node: &Node, stem: &str, name: &str, mode: u32) -> CertificateDer<'static> {
    let made = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    std::fs::write(node.path(&format!("{stem}.key")), made.signing_key.serialize_pem()).unwrap();
    std::fs::set_permissions(node.path(&format!("{stem}.key")), std::fs::Permissions::from_mode(mode))
        .unwrap();
    std::fs::write(node.path(&format!("{stem}.pem")), made.cert.pem()).unwrap();
    made.cert.der().clone()
}

/// True if the server presents `expected` to a client that asks for `name`.
fn presents(address: SocketAddr, name: &'static str, expected: &CertificateDer<'static>) -> bool {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(expected.clone()).unwrap();
    let config = rustls::ClientConfig::builder_with_provider(tls_trust::provider());
    let config = config
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let mut client = rustls::ClientConnection::new(Arc::new(config), name.try_into().unwrap()).unwrap();
    client.complete_io(&mut TcpStream::connect(address).unwrap()).is_ok()
}

#[test]
fn silent_tls_connections_are_limited_per_address_and_do_not_block_delivery() {
    let address = testkit::reserve_port();
    let node = with_imaps(address, "[limits]\nconnections = 12\nconnections_unauthenticated = 5\n");
    let _silent: Vec<_> = (0..20).map(|_| TcpStream::connect(address).unwrap()).collect();
    eventually("the surplus is closed", || {
        (node.log().matches("too many connections without a login").count() == 15).then_some(())
    });
    assert!(node.deliver_to(ADA, "x").starts_with("250 "));
}

#[test]
fn a_client_over_the_connection_limit_gets_bye_and_delivery_still_works() {
    let node = Node::prepare();
    let address = testkit::reserve_port();
    node.reconfigure("info", "[limits]\nconnections = 4\nconnections_unauthenticated = 2\n");
    node.edit_config("[auth]\n", "[auth]\ntrusted_networks = [\"127.0.0.0/8\"]\n");
    let node = node.with_edit("unix:run/imap", &address.to_string()).started();
    let held: Vec<_> = (0..5).map(|_| first_line(address)).collect();
    assert!(held[..4].iter().all(|(_, line)| line.starts_with("* OK")), "the network is trusted: {held:?}");
    assert!(held[4].1.starts_with("* BYE [UNAVAILABLE] too many"), "{held:?}");
    assert!(node.deliver_to(ADA, "x").starts_with("250 "));
}

#[test]
fn the_node_raises_its_soft_limits() {
    let address = testkit::reserve_port();
    let node = with_imaps(address, "");
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", node.pid())).unwrap();
    let files = limits.lines().find_map(|line| line.strip_prefix("Max open files")).unwrap();
    let files: Vec<u64> = files.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    assert_eq!(files[0], files[1].min(1 << 20));
    // While the node is paused, the kernel queues more connections than the standard library's backlog
    // of 128.
    node.signal(Signal::SIGSTOP);
    let connect = |_| TcpStream::connect_timeout(&address, std::time::Duration::from_secs(10)).ok();
    let queued: Vec<_> = (0..300).map_while(connect).collect();
    node.signal(Signal::SIGCONT);
    assert_eq!(queued.len(), 300);
}

#[test]
#[ignore = "qualify: it creates 5,000 accounts"]
fn thousands_of_accounts_receive_mail_with_1024_open_files() {
    let count = 5000;
    // Durability is not under test, so skip fsync.
    let mut node = Node::prepare().with_mail("durability = \"relaxed\"");
    node.set_users((0..count).map(|at| format!("u{at}@example.org:{{PLAIN}}pw\n")).collect::<String>());
    node.start_again_with_few_files();
    assert!(node.log().contains("the limit of 1024 open files allows"));
    let mut mta = node.connect("lmtp");
    mta.request("LHLO x", "250 ");
    mta.read_until("\r\n");
    for first in (0..count).step_by(1000) {
        let recipients = first..count.min(first + 1000);
        mta.request("MAIL FROM:<list@example.net>", "\r\n");
        recipients.clone().for_each(|at| drop(mta.request(&format!("RCPT TO:<u{at}@example.org>"), "\r\n")));
        mta.request("DATA", "\r\n");
        mta.send_line("Subject: to all\r\n\r\nhello\r\n.");
        for at in recipients {
            let output = mta.read_until("\r\n");
            assert!(output.starts_with("250 "), "u{at}: {output}");
        }
    }
    for user in ["u0@example.org".to_owned(), format!("u{}@example.org", count - 1)] {
        assert!(node.deliver_to(&user, "again").starts_with("250 "));
        let mut client = node.connect("imap");
        client.request(&format!("a LOGIN {user} pw"), "a OK");
        assert!(client.request("b SELECT INBOX", "b OK").contains("* 2 EXISTS"));
    }
    node.kill();
}

#[test]
fn a_wildcard_name_matches_one_label() {
    let address = testkit::reserve_port();
    let mut node = with_imaps(address, "");
    let wildcard = certificate(&node, "any", "*.example.org", 0o644);
    node.restart_with(
        "[auth]\n",
        "[[tls.sni]]\nname = \"*.Example.org\"\ncertificate = \"any.pem\"\nkey = \"any.key\"\n[auth]\n",
    );
    assert!(presents(address, "imap.example.org", &wildcard));
    assert!(!presents(address, "example.org", &wildcard));
}

#[test]
fn a_root_only_key_is_served_and_a_renewed_key_is_loaded_once_readable() {
    if !nix::unistd::geteuid().is_root() {
        return testkit::skip("only root can give up root");
    }
    let address = testkit::reserve_port();
    let mut node = with_imaps(address, "");
    let first = certificate(&node, "mail", "mail.example.org", 0o600);
    node.restart_with("[auth]\n", "[tls]\ncertificate = \"mail.pem\"\nkey = \"mail.key\"\n[auth]\n");
    assert!(presents(address, "mail.example.org", &first));
    let renewed = certificate(&node, "mail", "mail.example.org", 0o600);
    assert!(presents(address, "mail.example.org", &first));
    assert!(node.log().contains("run `roost config reload` as root, or let the user"));
    // A renewal hook would do this. It does not change the modification time.
    std::fs::set_permissions(node.path("mail.key"), std::fs::Permissions::from_mode(0o644)).unwrap();
    assert!(presents(address, "mail.example.org", &renewed));
}

#[test]
fn an_imap_line_up_to_a_raised_limit_is_answered_and_a_longer_one_is_refused() {
    let node = Node::prepare().with_sections("[limits]\nimap_line = \"1MiB\"").started();
    let mut client = node.connect("imap");
    client.request(&format!("a LOGIN {ADA} secret"), "a OK");
    client.request("b SELECT INBOX", "b OK");
    let search = |length| format!("SEARCH HEADER {} x", "y".repeat(length));
    client.request(&format!("c {}", search(300_000)), "c OK");
    client.request(&format!("d {}", search(3_000_000)), "d BAD");
}

#[test]
fn each_protocol_has_its_own_limit_on_a_users_sessions() {
    let node = Node::prepare().with_sections("[limits]\nconnections_per_user = 1\n").started();
    let login = format!("a LOGIN {ADA} secret");
    let mut imap = node.connect("imap");
    imap.request(&login, "a OK");
    imap.request("b NOOP", "b OK");
    node.connect("imap").request(&login, "a NO [LIMIT]");

    let mut pop3 = node.connect("pop3");
    let replies = pop3.request(&format!("USER {ADA}\r\nPASS secret\r\nQUIT"), "\r\n");
    let replies = replies + &String::from_utf8(pop3.read_rest()).unwrap();
    assert!(!replies.contains("-ERR"), "{replies}");
}

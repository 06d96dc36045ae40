//! Fixture: single-node sites that replicate.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use serde_json::Value;
use tempfile::TempDir;
use testkit::roost::{create_ca, issue_certificate};

use super::node::{Node, ROOST, eventually};

pub(crate) struct Pair {
    pub(crate) a: Node,
    pub(crate) b: Node,
    pub(crate) _pki: TempDir,
}

/// Starts two sites. Each gets extra lines for `[replication]`, and for the `[[replication.site]]` entry of
/// its peer.
pub(crate) fn pair([of_a, of_b]: [(&str, &str); 2]) -> Pair {
    let pki = pki(&["a", "b"]);
    let addresses = addresses::<2>();
    let mail = Path::new("mail");
    let a = Node::start_with(mail, &site_config(pki.path(), 0, &addresses, of_a));
    let b = Node::start_with(mail, &site_config(pki.path(), 1, &addresses, of_b));
    Pair { a, b, _pki: pki }
}

/// Starts three fully connected sites.
pub(crate) fn three_sites() -> ([Node; 3], TempDir) {
    let pki = pki(&["a", "b", "c"]);
    let addresses = addresses::<3>();
    let start =
        |own| Node::start_with(Path::new("mail"), &site_config(pki.path(), own, &addresses, ("", "")));
    ([0, 1, 2].map(start), pki)
}

pub(crate) fn addresses<const N: usize>() -> [SocketAddr; N] {
    [(); N].map(|()| testkit::reserve_port())
}

/// Creates a CA and a certificate for node 1 of each site.
pub(crate) fn pki(sites: &[&str]) -> TempDir {
    let pki = tempfile::tempdir().unwrap();
    create_ca(Path::new(ROOST), pki.path()).unwrap();
    for site in sites {
        issue_certificate(Path::new(ROOST), pki.path(), site, 1, Ipv4Addr::LOCALHOST).unwrap();
    }
    pki
}

const NAMES: [&str; 3] = ["a", "b", "c"];

pub(crate) fn site_config(
    pki: &Path,
    own: usize,
    addresses: &[SocketAddr],
    (role, mode): (&str, &str),
) -> [String; 3] {
    let (name, pki) = (NAMES[own], pki.display());
    let listen = format!("peer = \"{}\"\n", addresses[own]);
    let mut rest = format!(
        "[cluster]\nsite = \"{name}\"\n[cluster.tls]\nca = \"{pki}/ca.pem\"\ncertificate = \"{pki}/{name}-1.pem\"\n\
         key = \"{pki}/{name}-1.key\"\n[replication]\nslot = {own}\n{role}"
    );
    for (slot, address) in addresses.iter().enumerate().filter(|(slot, _)| *slot != own) {
        rest.push_str(&peer_config(slot, *address, mode));
    }
    // Site a uses Maildir and the others mdbox, so that replication crosses formats.
    let mail = if own == 0 { "" } else { "format = \"mdbox\"\n" };
    [mail.to_owned(), listen, rest]
}

/// Returns the `[[replication.site]]` entry for a peer, to append to a configuration.
pub(crate) fn peer_config(slot: usize, address: SocketAddr, mode: &str) -> String {
    let name = NAMES[slot];
    format!("[[replication.site]]\nname = \"{name}\"\nslot = {slot}\npeers = [\"{address}\"]\n{mode}")
}

impl Node {
    /// Delivers a message over LMTP, and returns the final reply or the refusal of RCPT.
    pub(crate) fn deliver_to(&self, user: &str, queue_id: &str) -> String {
        let mut mta = self.connect("lmtp");
        mta.read_until("\r\n");
        mta.request("LHLO x", "250 ");
        mta.read_until("\r\n");
        mta.request("MAIL FROM:<>", "\r\n");
        let recipient = mta.request(&format!("RCPT TO:<{user}>"), "\r\n");
        if !recipient.starts_with("250 ") {
            return recipient;
        }
        mta.request("DATA", "\r\n");
        let message = format!("Received: by mx id {queue_id}\r\nSubject: {queue_id}\r\n\r\nhello\r\n.");
        mta.request(&message, "\r\n")
    }

    pub(crate) fn peer_status(&self) -> Value {
        self.roost(&["replication", "status", "--json"]).json()[0]["sites"][0].clone()
    }

    /// Waits until all peer sites are reported as up, or all as down.
    pub(crate) fn wait_for_peers(&self, up: bool) {
        eventually("the other site comes or goes", || {
            let status = self.roost(&["replication", "status", "--json"]).json();
            status[0]["sites"].as_array()?.iter().all(|site| site["up"] == up).then_some(())
        });
    }

    pub(crate) fn inbox_count(&self, user: &str) -> usize {
        let found = self.roost(&["fetch", "--json", user, "uid", "mailbox", "INBOX"]).json();
        found.as_array().unwrap().len()
    }
}

//! Writes the demo's files before the nodes start: users, certificates and each node's configuration.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use auth::Scheme;
use nfs_compat::{DiskFs, Fs, publish};
use rpc::{PeerIdentity, pki};

use super::ports::Ports;
use super::{Account, cannot_create};
use crate::admin::{AdminError, ErrorKind};
use crate::server::privileges::{self, RunAs};

/// The user that owns the mail if the demo is started as root.
const RUN_AS: &str = "nobody";
const USERS: [&str; 2] = ["ada@example.org", "grace@example.org"];
const PASSWORD_CHARACTERS: usize = 16;
const SOCKET: &str = "admin.sock";
const PKI: &str = "pki";
/// The lease is short so that failover after killing a node is quick to watch.
const LEASE_S: u8 = 5;
/// Password characters, without letters and digits that are easily confused.
const ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
/// The system's limit on a socket path, excluding the terminating NUL.
const SOCKET_PATH_BYTES_MAX: usize = 107;

/// A demo site, whose nodes share one mail tree. `ports` is the offset from the port numbers of site a.
pub(super) struct Site {
    pub(super) name: &'static str,
    slot: u8,
    edges: u8,
    nodes: u8,
    ports: u16,
}

pub(super) const SITES: [Site; 2] = [
    Site { name: "a", slot: 0, nodes: 3, edges: 1, ports: 0 },
    Site { name: "b", slot: 1, nodes: 1, edges: 0, ports: 1000 },
];

/// The demo's accounts, nodes and reserved ports.
pub(super) struct Layout {
    pub(super) accounts: Vec<Account>,
    pub(super) nodes: Vec<NodeLayout>,
    ports: Option<Ports>,
}

/// A node's files and addresses.
pub(super) struct NodeLayout {
    pub(super) site: &'static str,
    pub(super) id: u8,
    pub(super) config: PathBuf,
    pub(super) log: PathBuf,
    pub(super) imap: SocketAddr,
    pub(super) imaps: SocketAddr,
    pub(super) pop3: SocketAddr,
    /// An edge has neither this nor `peer`.
    pub(super) lmtp: Option<SocketAddr>,
    pub(super) admin_http: SocketAddr,
    pub(super) peer: Option<SocketAddr>,
}

impl Layout {
    pub(super) fn write(directory: &Path, mut ports: Ports) -> Result<Self, AdminError> {
        let run_as = privileges::run_as(Some(RUN_AS));
        let run_as =
            run_as.map_err(|error| AdminError::new(ErrorKind::NotPermitted, format!("{error:#}")))?;
        let fs = DiskFs::new();
        for site in SITES {
            fs.create_dir_all(&directory.join(site.name).join("mail")).map_err(cannot_create)?;
        }
        let accounts = USERS.map(|user| Account { user: user.to_owned(), password: password() }).to_vec();
        let users = users(&accounts)?;
        publish::publish(&fs, directory, "users", users.as_bytes()).map_err(cannot_create)?;

        let ids = SITES.iter().flat_map(|site| (1..=site.nodes + site.edges).map(move |id| (site, id)));
        let nodes: Result<Vec<_>, _> =
            ids.map(|(site, id)| NodeLayout::prepare(&fs, directory, (site, id), &mut ports)).collect();
        let nodes = nodes?;
        write_certificates(&fs, directory, &nodes)?;
        for node in &nodes {
            let text = node.config_text(directory, &nodes, run_as.is_some());
            publish::publish(&fs, &node.directory(directory), "roost.toml", text.as_bytes())
                .map_err(cannot_create)?;
        }
        if let Some(run_as) = run_as {
            chown_tree(run_as, &fs, directory)?;
        }
        Ok(Self { accounts, nodes, ports: Some(ports) })
    }

    /// Releases the reserved ports so that the nodes can bind them.
    pub(super) fn release_ports(&mut self) {
        self.ports = None;
    }
}

impl NodeLayout {
    fn prepare(
        fs: &dyn Fs,
        directory: &Path,
        (site, id): (&Site, u8),
        ports: &mut Ports,
    ) -> Result<Self, AdminError> {
        let is_edge = id > site.nodes;
        let node = directory.join(name_of(site.name, id, is_edge));
        fs.create_dir_all(&node).map_err(cannot_create)?;
        let socket = node.join(SOCKET);
        if socket.as_os_str().len() > SOCKET_PATH_BYTES_MAX {
            let message = format!("{} is too long for a socket: name a shorter --dir", socket.display());
            return Err(AdminError::new(ErrorKind::CannotCreate, message));
        }

        let mut take = |liked: u16, step: u16| ports.reserve(liked + site.ports + step * (u16::from(id) - 1));
        Ok(Self {
            site: site.name,
            id,
            config: node.join("roost.toml"),
            log: node.join("log"),
            imap: take(11143, 100)?,
            imaps: take(11993, 100)?,
            pop3: take(11110, 100)?,
            lmtp: if is_edge { None } else { Some(take(11024, 100)?) },
            admin_http: take(11080, 100)?,
            peer: if is_edge { None } else { Some(take(17001, 1)?) },
        })
    }

    fn directory(&self, demo: &Path) -> PathBuf {
        demo.join(self.name())
    }

    pub(super) fn name(&self) -> String {
        name_of(self.site, self.id, self.peer.is_none())
    }

    /// The directory of the certificate. An edge must not be able to read the keys of the other nodes.
    fn pki(&self, demo: &Path) -> PathBuf {
        if self.peer.is_some() { demo.join(PKI) } else { self.directory(demo) }
    }

    fn config_text(&self, demo: &Path, members: &[Self], as_root: bool) -> String {
        let quoted = |path: PathBuf| toml::Value::String(path.to_string_lossy().into_owned()).to_string();
        let run_as = if as_root { format!("run_as = \"{RUN_AS}\"\n") } else { String::new() };
        let node = self.directory(demo);
        let pki = self.pki(demo);

        let member = |member: &Self| {
            Some(format!("[[cluster.member]]\nid = {}\npeer = \"{}\"\n", member.id, member.peer?))
        };
        let (own, others): (Vec<_>, Vec<_>) = members.iter().partition(|member| member.site == self.site);
        let own: String = own.into_iter().filter_map(member).collect();

        let slot = SITES.iter().find(|site| site.name == self.site).map_or(0, |site| site.slot);
        let other = |site: &Site| {
            let peers: Vec<_> = others
                .iter()
                .filter(|peer| peer.site == site.name)
                .filter_map(|peer| Some(peer.peer?.to_string()))
                .collect();
            format!(
                "[[replication.site]]\nname = \"{}\"\nslot = {}\npeers = {peers:?}\n",
                site.name, site.slot
            )
        };
        let others: String = SITES.iter().filter(|site| site.name != self.site).map(other).collect();

        let (role, full) = match self.lmtp.zip(self.peer) {
            None => ("role = \"edge\"".to_owned(), String::new()),
            Some((lmtp, peer)) => (
                format!(
                    "state_dir = {}\nadmin_socket = {}",
                    quoted(node.join("state")),
                    quoted(node.join(SOCKET))
                ),
                format!(
                    "lmtp = [\"{lmtp}\"]\npeer = \"{peer}\"\n\n[mail]\nroot = {root}\nformat = \"maildir\"\n\n\
                     [auth]\nmechanisms = [\"PLAIN\", \"LOGIN\", \"SCRAM-SHA-256\"]\n\n[[auth.passdb]]\n\
                     driver = \"passwd-file\"\npath = {users}\n\n[replication]\nslot = {slot}\n\n{others}",
                    root = quoted(demo.join(self.site).join("mail")),
                    users = quoted(demo.join("users"))
                ),
            ),
        };

        format!(
            "# Written by roost demo.\n\n[node]\nid = {id}\nname = \"{name}\"\n{role}\n{run_as}\n\
             [cluster]\nsite = \"{site}\"\nlease = \"{LEASE_S}s\"\n\n\
             [cluster.tls]\nca = {ca}\ncertificate = {certificate}\nkey = {key}\n\n{own}\n\
             [listen]\nimap = [\"{imap}\"]\nimaps = [\"{imaps}\"]\npop3 = [\"{pop3}\"]\n\
             admin_http = [\"{http}\"]\n{full}",
            id = self.id,
            name = self.name(),
            site = self.site,
            imap = self.imap,
            imaps = self.imaps,
            pop3 = self.pop3,
            http = self.admin_http,
            ca = quoted(pki.join("ca.pem")),
            certificate = quoted(pki.join(format!("{}-{}.pem", self.site, self.id))),
            key = quoted(pki.join(format!("{}-{}.key", self.site, self.id))),
        )
    }
}

fn name_of(site: &str, id: u8, is_edge: bool) -> String {
    if is_edge { format!("{site}-edge") } else { format!("{site}{id}") }
}

/// Creates a new CA and a certificate for each node, on every run.
fn write_certificates(fs: &dyn Fs, demo: &Path, nodes: &[NodeLayout]) -> Result<(), AdminError> {
    fs.create_dir_all(&demo.join(PKI)).map_err(cannot_create)?;
    let failed = |error: pki::PkiError| AdminError::new(ErrorKind::Software, error.to_string());
    let ca = pki::make_ca().map_err(failed)?;

    for node @ NodeLayout { site, id, .. } in nodes {
        let write = |name: String, text: &str| {
            publish::publish(fs, &node.pki(demo), &name, text.as_bytes()).map(drop).map_err(cannot_create)
        };
        write("ca.pem".to_owned(), &ca.certificate)?;
        let identity = PeerIdentity::new(site, *id, node.peer.is_none());
        let pair = pki::issue(&ca, &identity, &["127.0.0.1".to_owned()]).map_err(failed)?;
        write(format!("{site}-{id}.key"), &pair.key)?;
        write(format!("{site}-{id}.pem"), &pair.certificate)?;
    }
    Ok(())
}

fn password() -> String {
    let mut random = [0_u8; PASSWORD_CHARACTERS];
    rand::fill(&mut random);
    random.iter().map(|byte| char::from(ALPHABET[usize::from(byte % 32)])).collect()
}

/// Builds a passwd file in Dovecot's syntax. The hash scheme supports both PLAIN and SCRAM-SHA-256.
fn users(accounts: &[Account]) -> Result<String, AdminError> {
    let mut text = String::new();
    for Account { user, password } in accounts {
        let hash = auth::scheme::hash(Scheme::ScramSha256, password);
        let hash = hash.map_err(|error| AdminError::new(ErrorKind::Software, error.to_string()))?;
        text.push_str(&format!("{user}:{hash}::::::\n"));
    }
    Ok(text)
}

/// Recursively changes the owner of `directory` to the user that the nodes run as.
fn chown_tree(run_as: RunAs, fs: &dyn Fs, directory: &Path) -> Result<(), AdminError> {
    let failed = |error: anyhow::Error| AdminError::new(ErrorKind::NotPermitted, format!("{error:#}"));
    run_as.chown(directory).map_err(failed)?;
    for entry in fs.read_dir(directory)? {
        let path = directory.join(&entry.name);
        if entry.kind == nfs_compat::EntryKind::Directory {
            chown_tree(run_as, fs, &path)?;
        } else {
            run_as.chown(&path).map_err(failed)?;
        }
    }
    Ok(())
}

//! Sets the demo's nodes up with `roost init`, `invite` and `join`, and writes its users.
//!
//! A node from an earlier demo in the same directory keeps its files, and gets new ports for its clients.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use auth::Scheme;
use nfs_compat::{DiskFs, Fs, publish};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use toml::Table;

use super::ports::Ports;
use super::{Account, cannot_create};
use crate::admin::{AdminError, ErrorKind};
use crate::server::load_config;
use crate::server::privileges::{self, RunAs};
use crate::settings::keys::{remove, set};

/// The user that owns the mail if the demo is started as root.
const RUN_AS: &str = "nobody";
const USERS: [&str; 3] = [DOMAIN_ADMIN, "grace@example.org", "alan@example.com"];
/// She administers her domain.
pub(super) const DOMAIN_ADMIN: &str = "ada@example.org";
const PASSWORD_CHARACTERS: usize = 16;
const SOCKET: &str = "admin.sock";
const CONFIG: &str = "roost.toml";
/// Password characters, without letters and digits that are easily confused.
const ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
/// The system's limit on a socket path, excluding the terminating NUL.
const SOCKET_PATH_BYTES_MAX: usize = 107;

/// A demo site, whose nodes share one mail tree. `ports` is the offset from the port numbers of site a.
pub(super) struct Site {
    pub(super) name: &'static str,
    edges: u8,
    nodes: u8,
    ports: u16,
}

pub(super) const SITES: [Site; 2] =
    [Site { name: "a", nodes: 3, edges: 1, ports: 0 }, Site { name: "b", nodes: 1, edges: 0, ports: 1000 }];

/// The demo's accounts, nodes and reserved ports.
pub(super) struct Layout {
    pub(super) accounts: Vec<Account>,
    pub(super) api_token: String,
    /// The first one invites the others.
    pub(super) nodes: Vec<NodeLayout>,
    pub(super) mta: SocketAddr,
    directory: PathBuf,
    run_as: Option<RunAs>,
    _ports: Ports,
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
    pub(super) jmap: SocketAddr,
    /// An edge has neither this nor `peer`.
    pub(super) lmtp: Option<SocketAddr>,
    pub(super) admin_http: SocketAddr,
    pub(super) peer: Option<SocketAddr>,
}

impl Layout {
    pub(super) fn write(directory: &Path) -> Result<Self, AdminError> {
        let run_as = privileges::run_as(Some(RUN_AS)).map_err(not_permitted)?;
        if let Some(run_as) = run_as {
            check_reachable(directory, run_as)?;
        }
        let accounts = USERS.map(|user| Account { user: user.to_owned(), password: password() }).to_vec();
        publish::publish(&DiskFs::new(), directory, "users", users(&accounts)?.as_bytes())
            .map_err(cannot_create)?;

        let mut ports = Ports::default();
        let ids = SITES.iter().flat_map(|site| (1..=site.nodes + site.edges).map(move |id| (site, id)));
        for (site, id) in ids.clone() {
            if let Some(peer) = earlier_peer(&directory.join(name_of(site.name, id, id > site.nodes))) {
                ports.keep(peer);
            }
        }
        let nodes = ids
            .map(|(site, id)| NodeLayout::prepare(directory, site, id, &mut ports))
            .collect::<Result<_, _>>()?;
        let layout = Self {
            accounts,
            api_token: password(),
            nodes,
            mta: ports.reserve(11025)?,
            directory: directory.to_owned(),
            run_as,
            _ports: ports,
        };

        layout.give_to_node(directory)?;
        layout.give_to_node(&directory.join("users"))?;
        Ok(layout)
    }

    fn give_to_node(&self, path: &Path) -> Result<(), AdminError> {
        self.run_as.map_or(Ok(()), |run_as| run_as.chown(path).map_err(not_permitted))
    }

    /// Whether the node can start while the first one is down.
    pub(super) fn starts_first(&self, node: &NodeLayout) -> bool {
        node.config.exists() || node.config == self.nodes[0].config
    }

    pub(super) async fn set_up(&self, node: &NodeLayout) -> Result<(), AdminError> {
        let directory = node.config.parent().unwrap_or(&self.directory);
        DiskFs::new().create_dir_all(directory).map_err(cannot_create)?;
        self.give_to_node(directory)?;

        if !node.config.exists() {
            self.enrol(node).await?;
        }
        publish::publish(&DiskFs::new(), directory, CONFIG, self.adjusted(node)?.as_bytes())
            .map_err(cannot_create)?;
        self.give_to_node(&node.config)
    }

    async fn enrol(&self, node: &NodeLayout) -> Result<(), AdminError> {
        let first = &self.nodes[0];
        let mut command = roost(&node.config)?;
        let mut token = Vec::new();
        if node.config == first.config {
            command.arg("init");
        } else {
            let role = match node.peer {
                None => vec!["edge"],
                Some(_) if node.site == first.site => vec!["node"],
                Some(_) => vec!["site", node.site],
            };
            token = output(roost(&first.config)?.arg("invite").args(role), &[]).await?;
            command.args(["join", "-"]);
        }

        command.arg("--state-dir").arg(node.config.with_file_name("state"));
        if let Some(peer) = node.peer {
            command.arg(format!("--address={peer}"));
            command.arg("--admin-socket").arg(node.config.with_file_name(SOCKET));
            command.arg("--mail-root").arg(self.directory.join(node.site).join("mail"));
            command.arg("--users").arg(self.directory.join("users"));
        }
        if self.run_as.is_some() {
            command.args(["--run-as", RUN_AS]);
        }
        output(&mut command, &token).await.map(drop)
    }

    /// The node's configuration with this run's ports and API token.
    fn adjusted(&self, node: &NodeLayout) -> Result<String, AdminError> {
        let text = String::from_utf8_lossy(&DiskFs::new().read(&node.config, 1 << 20)?).into_owned();
        let mut table: Table = text.parse().map_err(AdminError::internal)?;
        set(&mut table, "node.name", name_of(node.site, node.id, node.peer.is_none()));
        remove(&mut table, "node.sandbox");
        remove(&mut table, "listen.managesieve");

        let always = [
            ("imap", node.imap),
            ("imaps", node.imaps),
            ("pop3", node.pop3),
            ("jmap", node.jmap),
            ("admin_http", node.admin_http),
        ];
        for (name, address) in always.into_iter().chain(node.lmtp.map(|lmtp| ("lmtp", lmtp))) {
            set(&mut table, &format!("listen.{name}"), vec![address.to_string()]);
        }

        if node.peer.is_some() {
            let mut token = Table::new();
            for (key, value) in [("name", "demo"), ("scope", "admin"), ("token", &self.api_token)] {
                set(&mut token, key, value);
            }
            set(&mut table, "api.tokens", vec![token]);
            set(&mut table, "api.self_service", true);
            set(&mut table, "relay.to", vec![self.mta.to_string()]);
            set(&mut table, "auth.mechanisms", vec!["PLAIN", "LOGIN", "SCRAM-SHA-256"]);
        }
        Ok(format!("# Written by roost demo.\n\n{table}"))
    }
}

impl NodeLayout {
    fn prepare(directory: &Path, site: &Site, id: u8, ports: &mut Ports) -> Result<Self, AdminError> {
        let is_edge = id > site.nodes;
        let node = directory.join(name_of(site.name, id, is_edge));
        let socket = node.join(SOCKET);
        if socket.as_os_str().len() > SOCKET_PATH_BYTES_MAX {
            let message = format!("{} is too long for a socket: name a shorter --dir", socket.display());
            return Err(AdminError::new(ErrorKind::CannotCreate, message));
        }

        let config = node.join(CONFIG);
        let earlier = earlier_peer(&node);
        let peer = match earlier {
            // A node keeps its peer port for as long as the directory is used, so demos should not prefer the same ones.
            None if !is_edge => Some(ports.reserve_any()?),
            Some(_) | None => earlier,
        };

        let mut take = |liked: u16| ports.reserve(liked + site.ports + 100 * (u16::from(id) - 1));
        Ok(Self {
            site: site.name,
            id,
            config,
            log: node.join("log"),
            imap: take(11143)?,
            imaps: take(11993)?,
            pop3: take(11110)?,
            jmap: take(11088)?,
            lmtp: if is_edge { None } else { Some(take(11024)?) },
            admin_http: take(11080)?,
            peer,
        })
    }
}

/// Root can use a directory that the nodes, which drop root, cannot reach.
fn check_reachable(directory: &Path, run_as: RunAs) -> Result<(), AdminError> {
    let is_closed = |parent: &&Path| nix::unistd::eaccess(*parent, nix::unistd::AccessFlags::X_OK).is_err();
    let closed = run_as.while_acting(|| directory.ancestors().skip(1).filter(is_closed).last());
    let Some(closed) = closed.map_err(AdminError::internal)? else { return Ok(()) };

    let closed = closed.display();
    let why = format!(
        "the nodes run as {RUN_AS}, who cannot enter {closed}: run `chmod o+x {closed}`, or choose another --dir"
    );
    Err(AdminError::new(ErrorKind::NotPermitted, why))
}

/// The peer address that a node has from an earlier demo in its directory.
fn earlier_peer(node: &Path) -> Option<SocketAddr> {
    load_config(&node.join(CONFIG)).ok()?.listen.peer?.to_string().parse().ok()
}

fn name_of(site: &str, id: u8, is_edge: bool) -> String {
    if is_edge { format!("{site}-edge") } else { format!("{site}{id}") }
}

fn not_permitted(error: anyhow::Error) -> AdminError {
    AdminError::new(ErrorKind::NotPermitted, format!("{error:#}"))
}

fn roost(config: &Path) -> Result<Command, AdminError> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("--config").arg(config).kill_on_drop(true);
    Ok(command)
}

async fn output(command: &mut Command, input: &[u8]) -> Result<Vec<u8>, AdminError> {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(input).await?;
    }

    let output = child.wait_with_output().await?;
    if !output.status.success() {
        return Err(AdminError::internal(format!(
            "cannot set a node up: {}",
            String::from_utf8_lossy(&output.stderr)
        )));
    }
    Ok(output.stdout)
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
        let rights = if user == DOMAIN_ADMIN { " admin_of=*@example.org" } else { "" };
        text.push_str(&format!("{user}:{hash}::::::quota_group=%d quota_group_rule=*:storage=5G{rights}\n"));
    }
    Ok(text)
}

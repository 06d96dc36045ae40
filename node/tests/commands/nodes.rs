//! Fixture: a site of real processes that share one mail tree. A test can start, kill and restart each node.

use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;
use testkit::process::ServerProcess;
use testkit::roost::{admin_http, create_ca, has_logged_ready, issue_certificate, run_as, serve};
use testkit::{http, wait};

use super::node::{CliOutput, ROOST, SocketClient, TIMEOUT, eventually, run};

pub(crate) const LEASE: Duration = Duration::from_secs(5);

/// The nodes of a site. They are killed when this is dropped.
pub(crate) struct Nodes {
    // The processes must end before their directory is deleted.
    running: Vec<Option<ServerProcess>>,
    directory: TempDir,
    /// Peer addresses, indexed by node ID minus one.
    peers: Vec<String>,
}

pub(crate) fn user(number: usize) -> String {
    format!("user{number}@example.org")
}

impl Nodes {
    /// Writes configurations and certificates for `known` nodes without starting them. The first `members`
    /// nodes are the founding members.
    pub(crate) fn prepare(members: usize, known: usize, users: usize) -> Self {
        let directory = tempfile::Builder::new().prefix("roost-site").tempdir().unwrap();
        let at = directory.path();
        open_to_all(at);
        let line = |number| format!("{}:{{PLAIN}}secret::::::\n", user(number));
        std::fs::write(at.join("users"), (0..users).map(line).collect::<String>()).unwrap();
        let peers: Vec<String> = (0..known).map(|_| testkit::reserve_port().to_string()).collect();
        create_ca(Path::new(ROOST), &at.join("pki")).unwrap();
        let nodes = Self { running: (0..known).map(|_| None).collect(), peers, directory };
        for id in 1..=known {
            nodes.issue(id);
            let of = if id <= members { members } else { known };
            nodes.configure(id, of, "");
        }
        nodes
    }

    /// Starts a three-node site and waits until it is ready.
    pub(crate) fn start(users: usize) -> Self {
        Self::start_with_groups(users, 1)
    }

    /// Starts a three-node site whose accounts are divided among `groups` Raft groups.
    pub(crate) fn start_with_groups(users: usize, groups: u16) -> Self {
        let mut nodes = Self::prepare(3, 3, users);
        (1..=3).for_each(|id| nodes.edit(id, "[cluster]\n", &format!("[cluster]\ngroups = {groups}\n")));
        (1..=3).for_each(|id| nodes.launch(id));
        (1..=3).for_each(|id| nodes.wait_ready(id));
        nodes
    }

    /// Issues a certificate for a node, replacing any existing one.
    pub(crate) fn issue(&self, id: usize) {
        let pki = self.path("pki");
        for end in ["pem", "key"] {
            // The file does not exist the first time.
            let _ = std::fs::remove_file(pki.join(format!("a-{id}.{end}")));
        }
        issue_certificate(Path::new(ROOST), &pki, "a", id, Ipv4Addr::LOCALHOST).unwrap();
    }

    /// Writes a node's configuration, listing the first `members` nodes as members.
    pub(crate) fn configure(&self, id: usize, members: usize, more: &str) {
        let at = self.node(id);
        for directory in [&at, &at.join("run")] {
            std::fs::create_dir_all(directory).unwrap();
            open_to_all(directory);
        }
        let run_as = run_as();
        let member =
            |(id, peer): (usize, &String)| format!("[[cluster.member]]\nid = {id}\npeer = \"{peer}\"\n");
        let members: String = (1..).zip(&self.peers).take(members).map(member).collect();
        let text = format!(
            "[node]\nid = {id}\nname = \"a{id}\"\nstate_dir = \"state\"\nadmin_socket = \"run/admin\"\n{run_as}[mail]\n\
             root = \"../mail\"\n[listen]\nimap = [\"unix:run/imap\"]\nlmtp = [\"unix:run/lmtp\"]\n\
             admin_http = [\"127.0.0.1:0\"]\npeer = \"{peer}\"\n[auth]\n[[auth.passdb]]\ndriver = \"passwd-file\"\n\
             path = \"../users\"\n[limits]\ndrain_timeout = \"2s\"\n[cluster]\nsite = \"a\"\nlease = \"{lease}s\"\n\
             [cluster.tls]\nca = \"../pki/ca.pem\"\ncertificate = \"../pki/a-{id}.pem\"\nkey = \"../pki/a-{id}.key\"\n\
             {members}{more}",
            peer = self.peers[id - 1],
            lease = LEASE.as_secs(),
        );
        std::fs::write(at.join("roost.toml"), text).unwrap();
    }

    /// Replaces text in a node's configuration. The change applies at its next start.
    pub(crate) fn edit(&self, id: usize, old: &str, new: &str) {
        let file = self.node(id).join("roost.toml");
        let text = std::fs::read_to_string(&file).unwrap();
        assert!(text.contains(old), "{text}");
        std::fs::write(file, text.replace(old, new)).unwrap();
    }

    fn node(&self, id: usize) -> PathBuf {
        self.path(&format!("a{id}"))
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn peer(&self, id: usize) -> &str {
        &self.peers[id - 1]
    }

    pub(crate) fn pid(&self, id: usize) -> u32 {
        self.running[id - 1].as_ref().unwrap().pid()
    }

    pub(crate) fn log(&self, id: usize) -> String {
        std::fs::read_to_string(self.node(id).join("log")).unwrap_or_default()
    }

    /// Starts a node's process without waiting until it is ready.
    pub(crate) fn launch(&mut self, id: usize) {
        let log = self.node(id).join("log");
        std::fs::write(&log, "").unwrap();
        self.running[id - 1] =
            Some(serve(&mut Command::new(ROOST), &self.node(id).join("roost.toml"), &log).unwrap());
    }

    #[track_caller]
    pub(crate) fn wait_ready(&mut self, id: usize) {
        self.running[id - 1].as_mut().unwrap().wait_until(has_logged_ready).unwrap();
    }

    pub(crate) fn kill(&mut self, id: usize) {
        self.running[id - 1].take().unwrap().kill().unwrap();
    }

    pub(crate) fn stop(&mut self, id: usize) {
        self.running[id - 1].take().unwrap().close_input().unwrap();
    }

    /// Runs a command on a node, retrying after temporary failures. On a busy machine there can briefly be no
    /// leader, or an account can be moving.
    pub(crate) fn roost(&self, id: usize, words: &[&str]) -> CliOutput {
        let settled = wait::until(TIMEOUT, || Some(self.roost_once(id, words)).filter(|ran| ran.code != 75));
        settled.unwrap_or_else(|| self.roost_once(id, words))
    }

    pub(crate) fn roost_once(&self, id: usize, words: &[&str]) -> CliOutput {
        self.roost_with(id, words, b"")
    }

    pub(crate) fn roost_with(&self, id: usize, words: &[&str], input: &[u8]) -> CliOutput {
        let socket = self.node(id).join("run/admin");
        run(&[&["--socket", socket.to_str().unwrap()], words].concat(), input)
    }

    /// Returns a node's `cluster status`, retrying until it knows a leader.
    pub(crate) fn status(&self, id: usize) -> Value {
        self.roost(id, &["cluster", "status", "--json"]).json()
    }

    /// Waits until node `id` knows a leader, and returns the leader's ID.
    pub(crate) fn leader(&self, id: usize) -> usize {
        eventually("a leader", || {
            let text = self.roost_once(id, &["cluster", "status", "--json"]);
            let status: Value = serde_json::from_str(&text.stdout).ok()?;
            usize::try_from(status["leader"].as_u64()?).ok()
        })
    }

    /// Waits until the user's account has an owner, and returns the owner's ID.
    pub(crate) fn owner(&self, id: usize, user: &str) -> usize {
        eventually(&format!("an owner of {user}"), || {
            let shown = self.roost(id, &["lock", "show", user, "--json"]).json();
            usize::try_from(shown[0]["owner_id"].as_u64()?).ok()
        })
    }

    pub(crate) fn save(&self, id: usize, user: &str, message: &str) {
        // The command fails temporarily just after a leader change.
        let saved = eventually("a site that takes mail", || {
            let ran = self.roost_with(id, &["save", user], message.as_bytes());
            (ran.code != 75).then_some(ran)
        });
        saved.ok();
    }

    /// Connects to a node's UNIX socket. Returns `None` if the connection fails.
    pub(crate) fn connect(&self, id: usize, protocol: &str) -> Option<SocketClient> {
        let stream = UnixStream::connect(self.node(id).join("run").join(protocol)).ok()?;
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Some(SocketClient::new(stream))
    }

    /// Fetches a path from `admin_http`, and returns the response with its status line.
    pub(crate) fn http_get(&self, id: usize, path: &str) -> String {
        http::get(admin_http(&self.log(id)).unwrap(), path, None, TIMEOUT).unwrap()
    }
}

fn open_to_all(path: &Path) {
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o777)).unwrap();
}

impl Drop for Nodes {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for id in 1..=self.peers.len() {
                eprintln!("the log of node {id}:\n{}", self.log(id));
            }
        }
    }
}

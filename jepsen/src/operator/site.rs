//! One site on loopback: its files, its processes and its `roost` commands.
//!
//! The other site reaches each node through a proxy, so the link can be cut without privileges, and several runs can
//! share a machine.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::Value;
use testkit::databases::DatabaseProcess;
use testkit::process::{ServerProcess, chown_to_server};
use testkit::proxy::Proxy;
use testkit::roost::{has_logged_ready, issue_certificate, run_as, serve};
use testkit::socket::Endpoint;
use testkit::storage::{P256, bucket_keys, encryption_keys};
use testkit::{reserve_port, wait};

use super::dovecot::Imported;
use super::journal::Journal;
use super::settings::{OBJECTS, SiteSettings};
use crate::external::{ProgramOutput, run_with};
use crate::server::roost_binary;
use crate::site::node::faketime;

/// How long a command, a client or a verdict may keep the operator waiting.
pub(super) const PATIENCE: Duration = Duration::from_secs(90);
pub(super) const EXIT_TRY_AGAIN: i32 = 75;

/// An index into [`SITE_NAMES`], and the site's `replication.slot`.
pub(super) type SiteId = usize;
pub(super) const SITE_NAMES: [&str; 2] = ["a", "b"];
pub(super) const SITES: [SiteId; 2] = [0, 1];

pub(super) fn other(site: SiteId) -> SiteId {
    1 - site
}

#[derive(Clone, Copy)]
pub(super) struct Ports {
    pub(super) imap: SocketAddr,
    pub(super) jmap: SocketAddr,
    pub(super) lmtp: SocketAddr,
    peer: SocketAddr,
}

/// How a start ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    Ready,
    /// A node has named `roost cluster rebuild`, and all are down again.
    NeedsRebuild,
}

pub(super) struct Node {
    pub(super) ports: Ports,
    pub(super) proxy: Proxy,
    process: Option<ServerProcess>,
}

pub(super) struct Site {
    id: SiteId,
    pub(super) settings: SiteSettings,
    pub(super) imported: Option<Imported>,
    pub(super) dir: PathBuf,
    pub(super) nodes: Vec<Node>,
    /// The node that gets the commands.
    pub(super) console: usize,
    /// The other site's proxies.
    pub(super) peers: Vec<String>,
    /// The numbers of the private keys for the next start. The last one encrypts new mail.
    pub(super) keys: Range<u32>,
    pub(super) bucket: Option<DatabaseProcess>,
    /// The port of the S3 server that takes the backups. Without one, they go to a directory.
    pub(super) backup_port: Option<u16>,
    /// Whether all accounts have been saved to the current destination.
    pub(super) has_backup: bool,
    /// How far the clock is ahead from the next start on.
    pub(super) clock_ahead_s: u32,
    journal: Journal,
}

impl Site {
    pub(super) fn create(id: SiteId, settings: SiteSettings, all: &Path, journal: Journal) -> Result<Self> {
        let dir = all.join(SITE_NAMES[id]);
        create_empty(&dir)?;

        let mut nodes = Vec::new();
        for number in 1..=settings.nodes {
            issue_certificate(
                &roost_binary()?,
                &all.join("pki"),
                SITE_NAMES[id],
                number,
                Ipv4Addr::LOCALHOST,
            )?;
            let ports = Ports {
                imap: reserve_port(),
                jmap: reserve_port(),
                lmtp: reserve_port(),
                peer: reserve_port(),
            };
            nodes.push(Node { ports, proxy: Proxy::to(Endpoint::Tcp(ports.peer)), process: None });
        }

        let bucket = if settings.format == OBJECTS { DatabaseProcess::minio(false) } else { None };
        let mut site = Self {
            id,
            settings,
            imported: None,
            dir,
            nodes,
            console: 0,
            peers: Vec::new(),
            keys: 0..0,
            bucket,
            backup_port: None,
            has_backup: false,
            clock_ahead_s: 0,
            journal,
        };
        site.empty_volumes()?;
        create_empty(&site.dir.join("backups"))?;
        if settings.is_encrypted {
            site.add_key();
        }
        Ok(site)
    }

    pub(super) fn name(&self) -> &'static str {
        SITE_NAMES[self.id]
    }

    pub(super) fn note(&self, what: &str) {
        self.journal.note(format_args!("  {}: {what}", self.name()));
    }

    pub(super) fn mail_volumes(&self) -> [PathBuf; 4] {
        ["mail", "stores", "old", "alternative"].map(|name| self.dir.join(name))
    }

    pub(super) fn volumes(&self) -> Vec<PathBuf> {
        self.mail_volumes().into_iter().chain([self.dir.join("state")]).collect()
    }

    pub(super) fn empty_volumes(&self) -> Result<()> {
        self.volumes().iter().try_for_each(|volume| create_empty(volume))
    }

    /// The path of a home that the user database names.
    pub(super) fn named_home(&self, home: &str) -> PathBuf {
        self.dir.join("mail/panel").join(home)
    }

    pub(super) fn add_key(&mut self) {
        encryption_keys(&self.dir.join(format!("key{}", self.keys.end)), P256);
        self.keys.end += 1;
        self.has_backup = false;
    }

    fn node_file(&self, node: usize, extension: &str) -> PathBuf {
        self.dir.join(format!("{}{}.{extension}", self.name(), node + 1))
    }

    fn mail_keys(&self) -> String {
        let dir = self.dir.display();
        let format = self.settings.format;
        let mut keys = match &self.imported {
            Some(imported) => imported.mail.clone(),
            None => format!("root = \"{dir}/mail\"\nformat = \"{format}\"\n"),
        };
        keys += &format!("alternative = \"{dir}/alternative\"\n");
        if let Some(period) = self.settings.keep_deleted {
            keys += &format!("keep_deleted = \"{period}\"\n");
        }

        if let Some(newest) = self.keys.clone().next_back() {
            let private: Vec<String> = self.keys.clone().map(|key| format!("{dir}/key{key}.key")).collect();
            keys += &format!("encryption.public_key = \"{dir}/key{newest}.pub\"\n");
            keys += &format!("encryption.private_keys = {private:?}\ncompression = \"zstd\"\n");
        }
        if let Some(bucket) = &self.bucket {
            keys += &bucket_keys((Ipv4Addr::LOCALHOST, bucket.port).into());
            // A cache would hide a lost object.
            keys += "objects.cache = \"0\"\n";
        }
        keys
    }

    /// Old backups need the old private key, which the operator removes. So each key has its own destination.
    fn backup_keys(&self) -> String {
        let name = format!("backups/{}{}", self.name(), self.keys.end);
        match self.backup_port {
            None => format!("to = \"{name}\"\n"),
            Some(port) => format!(
                "to = \"s3://mail/{name}\"\nendpoint = \"http://127.0.0.1:{port}\"\n\
                 access_key = \"roost\"\nsecret_key = \"roost-secret\"\n"
            ),
        }
    }

    fn config(&self, node: usize) -> String {
        let Ports { imap, jmap, lmtp, peer } = self.nodes[node].ports;
        let mut members = String::new();
        for (id, member) in (1..).zip(&self.nodes) {
            members += &format!("[[cluster.member]]\nid = {id}\npeer = \"{}\"\n", member.ports.peer);
        }

        let databases = match &self.imported {
            Some(imported) => &imported.databases,
            None => "[[auth.passdb]]\ndriver = \"passwd-file\"\npath = \"users\"\n",
        };

        format!(
            "[node]\nid = {id}\nname = \"{site}{id}\"\nstate_dir = \"state/{id}\"\nadmin_socket = \"{site}{id}.sock\"\n{run_as}\
             [mail]\n{mail}[backup]\n{backup}\
             [listen]\nimap = [\"{imap}\"]\nimaps = []\njmap = [\"{jmap}\"]\nlmtp = [\"{lmtp}\"]\npeer = \"{peer}\"\n\
             [auth]\nfailure_delay = \"0s\"\n{databases}\
             [limits]\ndrain_timeout = \"1s\"\nvolume_reserve_percent = 0\n\
             [cluster]\nsite = \"{site}\"\n{members}\
             [cluster.tls]\nca = \"../pki/ca.pem\"\ncertificate = \"../pki/{site}-{id}.pem\"\nkey = \"../pki/{site}-{id}.key\"\n\
             [replication]\nslot = {slot}\nstandby = {standby}\nstandby_imap = {standby}\n\
             [[replication.site]]\nname = \"{peer_name}\"\nslot = {peer_slot}\npeers = {peers:?}\n{rules}",
            id = node + 1,
            site = self.name(),
            run_as = run_as(),
            mail = self.mail_keys(),
            backup = self.backup_keys(),
            slot = self.id,
            standby = self.settings.is_standby,
            peer_name = SITE_NAMES[other(self.id)],
            peer_slot = other(self.id),
            peers = self.peers,
            rules = self.settings.rules.config(),
        )
    }

    fn server_command(&self) -> Result<Command> {
        let mut command = Command::new(roost_binary()?);
        if let Some(library) = faketime().filter(|_| self.clock_ahead_s > 0) {
            command.env("LD_PRELOAD", library);
            command
                .env("FAKETIME", format!("+{}", self.clock_ahead_s))
                .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        }
        Ok(command)
    }

    /// Starts the nodes that are down, and waits for them.
    pub(super) fn start(&mut self) -> Result<()> {
        self.spawn()?;
        self.processes().try_for_each(|process| process.wait_until(has_logged_ready))
    }

    /// Starts nodes whose state may be too old.
    pub(super) fn try_start(&mut self) -> Result<Start> {
        self.spawn()?;
        let start = wait::until(PATIENCE, || {
            if self.processes().any(|process| process.log().contains("roost cluster rebuild")) {
                return Some(Start::NeedsRebuild);
            }
            self.processes().all(|process| has_logged_ready(process)).then_some(Start::Ready)
        });

        let start = start.with_context(|| format!("{} neither starts nor names a remedy", self.name()))?;
        if start == Start::NeedsRebuild {
            self.nodes.iter_mut().for_each(|node| node.process = None);
        }
        Ok(start)
    }

    /// The nodes must be down.
    pub(super) fn rebuild_state(&self) -> Result<()> {
        create_empty(&self.dir.join("state"))?;
        self.roost("cluster rebuild").map(drop)
    }

    pub(super) fn signal(&mut self, signal: Signal) -> Result<()> {
        self.processes().try_for_each(|process| process.signal(signal))
    }

    fn spawn(&mut self) -> Result<()> {
        self.note("start");
        for node in 0..self.nodes.len() {
            if self.nodes[node].process.is_none() {
                let config = self.node_file(node, "toml");
                fs::write(&config, self.config(node))?;
                let process = serve(&mut self.server_command()?, &config, &self.node_file(node, "log"))?;
                self.nodes[node].process = Some(process);
            }
        }
        Ok(())
    }

    pub(super) fn stop(&mut self) -> Result<()> {
        self.note("stop");
        self.check_processes()?;
        self.signal(Signal::SIGTERM)?;

        for mut process in self.nodes.iter_mut().filter_map(|node| node.process.take()) {
            wait::promptly(PATIENCE, || process.poll_exit().transpose())
                .context("a node does not stop")??;
        }
        Ok(())
    }

    pub(super) fn kill(&mut self, node: usize) -> Result<()> {
        self.note(&format!("kill -9 node {}", node + 1));
        self.check_processes()?;
        self.nodes[node].process = None;
        Ok(())
    }

    /// Kills all nodes, and loses the volumes and the bucket of the mail.
    pub(super) fn destroy(&mut self) -> Result<()> {
        for node in 0..self.nodes.len() {
            self.kill(node)?;
        }

        self.note("lose all storage");
        if self.bucket.take().is_some() {
            self.bucket = DatabaseProcess::minio(false);
        }
        self.empty_volumes()
    }

    pub(super) fn back_up(&mut self) -> Result<()> {
        self.roost("backup create -A")?;
        self.has_backup = true;
        Ok(())
    }

    fn processes(&mut self) -> impl Iterator<Item = &mut ServerProcess> {
        self.nodes.iter_mut().filter_map(|node| node.process.as_mut())
    }

    /// Fails if a node has exited or panicked.
    pub(super) fn check_processes(&mut self) -> Result<()> {
        let name = self.name();
        for process in self.processes() {
            process.alive()?;
            ensure!(!process.log().contains("panicked at"), "a node of site {name} has panicked");
        }
        Ok(())
    }

    /// Runs `roost LINE` once.
    pub(super) fn attempt(&self, line: &str) -> Result<ProgramOutput> {
        let mut command = Command::new(roost_binary()?);
        command.arg("--json").arg("--config").arg(self.node_file(self.console, "toml"));
        run_with(command.args(line.split(' ')).current_dir(&self.dir), b"", PATIENCE)
    }

    /// Runs `roost LINE`, and repeats it while it fails temporarily.
    pub(super) fn persist(&self, line: &str) -> Result<ProgramOutput> {
        let is_final = |output: &ProgramOutput| output.status.code() != Some(EXIT_TRY_AGAIN);
        let output = wait::until(PATIENCE, || match self.attempt(line) {
            Ok(output) if !is_final(&output) => None,
            outcome => Some(outcome),
        });
        output.unwrap_or_else(|| self.attempt(line))
    }

    /// Runs a command that must succeed, as a step of the history.
    pub(super) fn roost(&self, line: &str) -> Result<Value> {
        self.journal.note(format_args!("  {}{}: roost {line}", self.name(), self.console + 1));
        self.reply(line, &self.persist(line)?)
    }

    /// Runs a command that may be refused, as a step of the history.
    pub(super) fn try_roost(&self, line: &str) -> Result<()> {
        let status = self.attempt(line)?.status;
        self.note(&format!("roost {line}, {status}"));
        Ok(())
    }

    /// Runs a command once, without noting it in the history.
    pub(super) fn query(&self, line: &str) -> Result<Value> {
        self.reply(line, &self.attempt(line)?)
    }

    fn reply(&self, line: &str, output: &ProgramOutput) -> Result<Value> {
        let status = output.status;
        ensure!(
            status.success(),
            "`roost {line}` at {}, {status}: {}",
            self.name(),
            output.combined_output().trim()
        );
        serde_json::from_slice(&output.stdout).with_context(|| format!("`roost {line}` printed no JSON"))
    }

    /// Removes a user's places of these kinds, as `rm -rf` does.
    pub(super) fn remove_places(&self, address: &str, kinds: &[&str]) -> Result<()> {
        let listed = self.roost(&format!("account list {address}"))?;
        let places = listed[0]["places"].as_array().context("the account has no places")?;

        for place in places.iter().filter(|place| kinds.iter().any(|kind| place["kind"] == *kind)) {
            let path = Path::new(place["path"].as_str().context("a place has no path")?);
            ensure!(path.starts_with(&self.dir), "{} is outside the site", path.display());

            self.note(&format!("rm -rf {}", path.display()));
            // It fails if the server creates a file meanwhile.
            let remove = || (!path.exists() || fs::remove_dir_all(path).is_ok()).then_some(());
            wait::until(PATIENCE, remove).context("cannot remove the place")?;
        }
        Ok(())
    }
}

/// Creates a directory for the server, in place of any that exists.
pub(super) fn create_empty(dir: &Path) -> Result<()> {
    if dir.exists() {
        fs::remove_dir_all(dir)?;
    }
    fs::create_dir(dir)?;
    chown_to_server(dir)
}

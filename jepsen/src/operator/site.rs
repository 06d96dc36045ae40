//! One site on loopback: its files, its processes and its `roost` commands.
//!
//! The other site reaches each node through a proxy, so the link can be cut without privileges, and several runs can
//! share a machine.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::Signal;
use parking_lot::{MappedRecursiveRwLockReadGuard, Mutex, RecursiveRwLock, RecursiveRwLockReadGuard};
use serde_json::Value;
use testkit::databases::DatabaseProcess;
use testkit::process::{ServerProcess, chown_to_server};
use testkit::program::ProgramOutput;
use testkit::proxy::Proxy;
use testkit::roost::has_logged_ready;
/// How long a command, a client or a verdict may keep the operator waiting.
pub(super) use testkit::site::PATIENCE;
use testkit::site::{self, Listener, Machine, Paths, json_reply, peer_keys};
use testkit::socket::Endpoint;
use testkit::storage::{P256, bucket_keys, encryption_keys};
use testkit::wait;

use super::clients::Rush;
use super::commands;
use super::dovecot::Imported;
use super::interruption::Interruption;
use super::journal::Journal;
use super::model::Person;
use super::settings::{OBJECTS, SiteSettings};
use super::volumes::{Mount, Volume};
use crate::server::roost_binary;
use crate::site::node::faketime;

/// An index into [`SITE_NAMES`], and the site's `replication.slot`.
pub(super) type SiteId = usize;
pub(super) const SITE_NAMES: [&str; 2] = ["a", "b"];
pub(super) const SITES: [SiteId; 2] = [0, 1];

/// The command that makes a copy of a site the live one.
pub(super) const CLAIM: &str = "site claim --yes";

pub(super) const RELOCATE: &str = "account relocate -A";

pub(super) const LISTENERS: [Listener; 4] = [Listener::Imap, Listener::Jmap, Listener::Lmtp, Listener::Peer];

pub(super) fn other(site: SiteId) -> SiteId {
    1 - site
}

#[derive(Clone, Copy)]
pub(super) struct Ports {
    pub(super) imap: SocketAddr,
    pub(super) jmap: SocketAddr,
    pub(super) lmtp: SocketAddr,
}

/// How a start ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    Ready,
    /// A node has named `roost cluster rebuild`, and all are down again.
    NeedsRebuild,
}

/// `mail.missing_home`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MissingHome {
    Default,
    Delete,
}

pub(super) struct Site {
    id: SiteId,
    pub(super) settings: SiteSettings,
    pub(super) imported: Option<Imported>,
    pub(super) dir: PathBuf,
    /// An interrupted command restarts a node.
    machines: RecursiveRwLock<site::Site>,
    /// Empty while the site is stopped.
    pub(super) mounts: Vec<Mount>,
    /// A volume whose homes the user database names below [`Self::second_mount_point`].
    pub(super) mounted_twice: Option<Volume>,
    /// Homes that have been mounts of their own. `roost volume forget` may refuse one until its user has left it.
    pub(super) former_mounts: Vec<PathBuf>,
    /// Applies from the next start on.
    pub(super) missing_home: MissingHome,
    /// Whether the operator has replaced its files or removed its claim since the last audit. Only then may it need [`CLAIM`].
    pub(super) may_need_claim: bool,
    /// Whether its volumes have ever been emptied. Objects from before then can look like those of a later owner, and stay.
    pub(super) was_emptied: bool,
    /// Both sites have the same.
    pub(super) rush: Rush,
    /// What the next command at either site will meet.
    interruption: Arc<Mutex<Option<Interruption>>>,
    /// One in front of each node.
    pub(super) proxies: Vec<Proxy>,
    /// The node that gets the commands.
    pub(super) console: usize,
    /// The other site's proxies.
    pub(super) peers: Vec<SocketAddr>,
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
    /// Creates both sites below `all`.
    pub(super) fn create_both(
        settings: [SiteSettings; 2],
        all: &Path,
        journal: &Journal,
    ) -> Result<[Self; 2]> {
        SITE_NAMES.iter().try_for_each(|name| create_empty(&all.join(name)))?;
        let builder = site::Site::builder(roost_binary()?).directory(all).listeners(&LISTENERS);
        let mut sites =
            builder.adjust(|machine| place(machine, all)).prepare(&settings.map(|site| site.nodes))?;

        let [a, b] = SITES.map(|id| Self::create(id, settings[id], sites.remove(0), journal.clone()));
        let (a, mut b) = (a?, b?);
        b.interruption = Arc::clone(&a.interruption);
        b.rush = a.rush.clone();
        Ok([a, b])
    }

    fn create(id: SiteId, settings: SiteSettings, machines: site::Site, journal: Journal) -> Result<Self> {
        let dir = machines.path(SITE_NAMES[id]);
        let proxies = machines.nodes.iter().map(|node| Proxy::to(Endpoint::Tcp(node.peer))).collect();
        let bucket = if settings.format == OBJECTS { DatabaseProcess::minio(false) } else { None };
        let mut site = Self {
            id,
            settings,
            imported: None,
            dir,
            machines: RecursiveRwLock::new(machines),
            mounts: Vec::new(),
            mounted_twice: None,
            former_mounts: Vec::new(),
            missing_home: MissingHome::Default,
            may_need_claim: false,
            was_emptied: false,
            rush: Rush::default(),
            interruption: Arc::default(),
            proxies,
            console: 0,
            peers: Vec::new(),
            keys: 0..0,
            bucket,
            backup_port: None,
            has_backup: false,
            clock_ahead_s: 0,
            journal,
        };
        site.volumes().iter().try_for_each(|volume| create_empty(volume))?;
        create_empty(&site.dir.join("backups"))?;
        if settings.is_encrypted {
            site.add_key();
        }
        Ok(site)
    }

    pub(super) fn name(&self) -> &'static str {
        SITE_NAMES[self.id]
    }

    pub(super) fn nodes(&self) -> MappedRecursiveRwLockReadGuard<'_, [Machine]> {
        RecursiveRwLockReadGuard::map(self.machines.read(), |machines| machines.nodes.as_slice())
    }

    pub(super) fn ports(&self) -> Vec<Ports> {
        self.nodes().iter().map(|node| Ports { imap: node.imap, jmap: node.jmap, lmtp: node.lmtp }).collect()
    }

    pub(super) fn note(&self, what: &str) {
        self.journal.note(format_args!("  {}: {what}", self.name()));
    }

    pub(super) fn mail_volumes(&self) -> Vec<PathBuf> {
        let directories = ["mail", "stores", "old", "alternative"].map(|name| self.dir.join(name));
        directories.into_iter().chain(self.further_volumes()).collect()
    }

    pub(super) fn further_volumes(&self) -> impl Iterator<Item = PathBuf> {
        self.settings.further_volumes.iter().map(|volume| volume.path(&self.dir))
    }

    pub(super) fn volumes(&self) -> Vec<PathBuf> {
        self.mail_volumes().into_iter().chain([self.dir.join("state")]).collect()
    }

    pub(super) fn empty_volumes(&mut self) -> Result<()> {
        self.may_need_claim = true;
        self.was_emptied = true;
        self.volumes().iter().try_for_each(|volume| create_empty(volume))
    }

    /// The path of a home that the user database names.
    pub(super) fn named_home(&self, person: &Person, home: &str) -> PathBuf {
        let volume = person.volumes[self.id].unwrap_or(Volume::Root);
        let top = if self.mounted_twice == Some(volume) {
            self.second_mount_point()
        } else {
            volume.path(&self.dir)
        };
        top.join("panel").join(home)
    }

    pub(super) fn second_mount_point(&self) -> PathBuf {
        self.dir.join("again")
    }

    /// The home in the person's entry of the user database.
    pub(super) fn listed_home_of(&self, person: &Person) -> PathBuf {
        match &person.home {
            Some(home) => self.named_home(person, home),
            None if person.volumes[self.id].is_none() => self.home_by_layout(&person.address()),
            None if self.has_stores_around_homes() => self.named_home(person, &person.address()).join("home"),
            None => self.named_home(person, &person.address()),
        }
    }

    pub(super) fn has_stores_around_homes(&self) -> bool {
        self.settings.layout.is_some_and(|layout| layout.has_stores_around_homes())
    }

    /// Empty if the user database leaves the home to the settings.
    pub(super) fn home_by_layout(&self, address: &str) -> PathBuf {
        self.settings.layout.and_then(|layout| layout.listed_home(&self.dir, address)).unwrap_or_default()
    }

    pub(super) fn add_key(&mut self) {
        encryption_keys(&self.dir.join(format!("key{}", self.keys.end)), P256);
        self.keys.end += 1;
        self.has_backup = false;
    }

    fn mail_keys(&self) -> String {
        let dir = self.dir.display();
        let format = self.settings.format;
        let mut keys = match &self.imported {
            Some(imported) => imported.mail.clone(),
            None => format!("format = \"{format}\"\n"),
        };
        keys += &format!("alternative = \"{dir}/alternative\"\n");
        keys += &format!("keep_deleted = \"{}\"\n", self.settings.keep_deleted.unwrap_or("0s"));
        if self.missing_home == MissingHome::Delete {
            keys += "missing_home = \"delete\"\n";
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

    fn config_keys(&self) -> String {
        format!(
            "[mail]\n{mail}[backup]\n{backup}[auth]\nfailure_delay = \"0s\"\n{databases}\
             [limits]\ndrain_timeout = \"1s\"\nvolume_reserve_percent = 0\n\
             [replication]\nstandby = {standby}\nstandby_imap = {standby}\n{peer}{rules}",
            mail = self.mail_keys(),
            backup = self.backup_keys(),
            databases = self.imported.as_ref().map_or("", |imported| &imported.databases),
            standby = self.settings.is_standby,
            peer = peer_keys(other(self.id), &self.peers),
            rules = self.settings.rules.config(),
        )
    }

    fn environment(&self) -> Vec<(&'static str, String)> {
        let Some(library) = faketime().filter(|_| self.clock_ahead_s > 0) else { return Vec::new() };
        vec![
            ("LD_PRELOAD", library.display().to_string()),
            ("FAKETIME", format!("+{}", self.clock_ahead_s)),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ]
    }

    /// Starts the nodes that are down, and waits for them.
    pub(super) fn start(&mut self) -> Result<()> {
        self.spawn()?;
        self.machines.get_mut().wait_until_ready()?;
        self.rush.begin();
        self.claim_if_advised()
    }

    /// Runs [`CLAIM`] if the site's files were replaced, and `roost check` names it.
    pub(super) fn claim_if_advised(&self) -> Result<()> {
        if self.may_need_claim && self.attempt("check")?.combined_output().contains(CLAIM) {
            self.note(&format!("roost {CLAIM}"));
            self.nodes()[self.console].insist(CLAIM)?;
        }
        Ok(())
    }

    /// Starts nodes whose state may be too old.
    pub(super) fn try_start(&mut self) -> Result<Start> {
        self.spawn()?;
        let start = wait::until(PATIENCE, || {
            let nodes = self.nodes();
            if processes(&nodes).any(|process| process.log().contains("roost cluster rebuild")) {
                return Some(Start::NeedsRebuild);
            }
            processes(&nodes).all(has_logged_ready).then_some(Start::Ready)
        });

        let start = start.with_context(|| format!("{} neither starts nor names a remedy", self.name()))?;
        match start {
            Start::Ready => self.claim_if_advised()?,
            Start::NeedsRebuild => self.machines.get_mut().nodes.iter_mut().for_each(Machine::kill),
        }
        Ok(start)
    }

    /// The nodes must be down.
    pub(super) fn rebuild_state(&mut self) -> Result<()> {
        self.mount_volumes()?;
        let state = self.dir.join("state");
        let interruption = self.interruption.lock().take_if(|it| it.is_kill());
        if let Some(interruption) = interruption {
            create_empty(&state)?;
            interruption.cut_short(self, "cluster rebuild")?;
        }

        create_empty(&state)?;
        self.roost("cluster rebuild").map(drop)
    }

    pub(super) fn signal(&self, signal: Signal) -> Result<()> {
        processes(&self.nodes()).try_for_each(|process| process.signal(signal))
    }

    pub(super) fn signal_node(&self, node: usize, signal: Signal) -> Result<()> {
        self.nodes()[node].process().context("the node is down")?.signal(signal)
    }

    pub(super) fn restart_killed(&self, node: usize) -> Result<()> {
        let node = &mut self.machines.write().nodes[node];
        ensure!(!node.log().contains("panicked at"), "node {} has panicked", node.name());
        node.start()
    }

    pub(super) fn mount_volumes(&mut self) -> Result<()> {
        if self.mounts.is_empty() {
            self.mounts = self.further_volumes().map(Mount::new).collect::<Result<_>>()?;
        }
        Ok(())
    }

    fn spawn(&mut self) -> Result<()> {
        self.note("start");
        self.mount_volumes()?;

        let keys = self.config_keys();
        let environment = self.environment();
        let machines = self.machines.get_mut();
        for index in 0..machines.nodes.len() {
            if machines.nodes[index].process().is_none() {
                machines.write_config(index, &keys)?;
                machines.nodes[index].environment.clone_from(&environment);
                machines.nodes[index].launch()?;
            }
        }
        Ok(())
    }

    pub(super) fn stop(&mut self) -> Result<()> {
        self.note("stop");
        self.check_processes()?;
        self.signal(Signal::SIGTERM)?;

        for node in self.machines.get_mut().nodes.iter_mut().filter(|node| node.process().is_some()) {
            let process = node.process_mut()?;
            wait::promptly(PATIENCE, || process.poll_exit().transpose())
                .context("a node does not stop")??;
            // A node without a process counts as down.
            node.kill();
        }
        self.mounts.clear();
        Ok(())
    }

    pub(super) fn kill(&mut self, node: usize) -> Result<()> {
        self.note(&format!("kill -9 node {}", node + 1));
        self.check_processes()?;
        self.machines.get_mut().nodes[node].kill();
        Ok(())
    }

    /// Kills all nodes, and loses the volumes and the bucket of the mail.
    pub(super) fn destroy(&mut self) -> Result<()> {
        for node in 0..self.settings.nodes {
            self.kill(node)?;
        }

        self.note("lose all storage");
        self.mounts.clear();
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

    /// Fails if a node has exited or panicked.
    pub(super) fn check_processes(&mut self) -> Result<()> {
        self.machines.get_mut().nodes.iter_mut().try_for_each(Machine::check_process)
    }

    fn console_node(&self) -> MappedRecursiveRwLockReadGuard<'_, Machine> {
        MappedRecursiveRwLockReadGuard::map(self.nodes(), |nodes| &nodes[self.console])
    }

    /// Prepares `roost LINE`.
    pub(super) fn command(&self, line: &str) -> Command {
        self.console_node().command(line)
    }

    /// Runs `roost LINE` once.
    pub(super) fn attempt(&self, line: &str) -> Result<ProgramOutput> {
        self.console_node().run(line, "")
    }

    /// Runs `roost LINE`, and repeats it while it fails temporarily.
    pub(super) fn persist(&self, line: &str) -> Result<ProgramOutput> {
        self.console_node().persist(line, "")
    }

    /// Runs a command that must succeed, as a step of the history.
    pub(super) fn roost(&self, line: &str) -> Result<Value> {
        self.roost_with(line, "")
    }

    /// Like [`Self::roost`], with standard input. The reply is `Null` if an [`Interruption`] has lost it.
    pub(super) fn roost_with(&self, line: &str, input: &str) -> Result<Value> {
        self.journal.note(format_args!("  {}: roost {line}", self.console_node().name()));

        let is_up = self.nodes().iter().all(|node| node.process().is_some());
        let interruption = self.interruption.lock().take_if(|it| is_up && it.is_due(line));
        let outcome = match interruption {
            Some(interruption) => interruption.run(self, line, input),
            None => {
                if commands::changes_state(line) {
                    self.rush.begin();
                }
                reply(line, &self.console_node().persist(line, input)?)
            }
        };
        outcome.with_context(|| format!("at {}", self.console_node().name()))
    }

    pub(super) fn interrupt_later(&self, interruption: Interruption) {
        *self.interruption.lock() = Some(interruption);
    }

    pub(super) fn may_be_interrupted(&self) -> bool {
        self.interruption.lock().is_some()
    }

    pub(super) fn cancel_interruption(&self) {
        *self.interruption.lock() = None;
    }

    /// Runs a command that may be refused, as a step of the history.
    pub(super) fn try_roost(&self, line: &str) -> Result<()> {
        let output = self.attempt(line)?;
        let complaint = String::from_utf8_lossy(&output.stderr);
        self.note(&format!("roost {line}, {} {}", output.status, complaint.trim()));
        Ok(())
    }

    /// Runs a command once, without noting it in the history.
    pub(super) fn query(&self, line: &str) -> Result<Value> {
        self.console_node().json(line)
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

/// What a command has printed. `roost deliver` prints nothing, as MTAs expect.
pub(super) fn reply(line: &str, output: &ProgramOutput) -> Result<Value> {
    if line.starts_with("deliver ") && output.status.success() {
        Ok(Value::Null)
    } else {
        json_reply(line, output)
    }
}

fn processes(nodes: &[Machine]) -> impl Iterator<Item = &ServerProcess> {
    nodes.iter().filter_map(Machine::process)
}

/// The nodes of a site have their files in one directory, so that their state can be saved or lost as one volume.
fn place(machine: &mut Machine, all: &Path) {
    let name = machine.name();
    machine.directory = all.join(machine.site.to_string());
    machine.paths = Paths {
        config: format!("{name}.toml").into(),
        log: format!("{name}.log").into(),
        state: format!("state/{}", machine.id).into(),
        admin_socket: format!("{name}.sock").into(),
        mail: machine.path("mail"),
        users: "users".into(),
        pki: "../pki".into(),
    };
}

/// Creates a directory for the server, in place of any that exists.
pub(super) fn create_empty(dir: &Path) -> Result<()> {
    if dir.exists() {
        fs::remove_dir_all(dir)?;
    }
    fs::create_dir(dir)?;
    chown_to_server(dir)
}

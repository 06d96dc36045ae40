//! Real `roost` processes on loopback: one or two sites of one or more nodes.
//!
//! Mail trees and state directories are under `data/`, which a fixture archives. The configuration, the users
//! and the certificates are regenerated for each run, so a fixture holds no port and nothing that
//! expires. The configuration uses released keys only. [`crate::joining`] has the other way to set nodes up.

use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use jepsen::hosts::tool;
use jepsen::site::node::faketime;
use serde_json::Value;
use testkit::client::imap::Imap;
use testkit::client::jmap::Jmap;
use testkit::process::ServerProcess;
use testkit::program::{ProgramOutput, run_with};
pub(crate) use testkit::site::PASSWORD;
use testkit::site::{Listener, LogSpan, Machine, Paths, Site, SiteBuilder, json_reply};
use testkit::{reserve_port, wait};

use crate::workplace::{Location, Workplace};

pub(crate) const ADA: &str = "ada@example.org";
pub(crate) const GRACE: &str = "grace@example.org";
/// The account that is large enough to be paged.
pub(crate) const LARGE: &str = "large@example.org";
/// The new name in a rename. It has no account before that.
pub(crate) const LOVELACE: &str = "lovelace@example.org";
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
const TURN_WAIT_MAX: Duration = Duration::from_secs(600);
const LISTENERS: [Listener; 6] = [
    Listener::Imap,
    Listener::Pop3,
    Listener::Lmtp,
    Listener::ManageSieve,
    Listener::AdminHttp,
    Listener::Peer,
];

#[derive(Clone, Copy)]
pub(crate) struct Layout {
    /// The number of nodes of site `a`, and of site `b` if there is one.
    pub(crate) sites: &'static [usize],
    /// The value of `mail.format`.
    pub(crate) format: &'static str,
    /// Site `b` is a standby.
    pub(crate) standby: bool,
}

pub(crate) struct Deployment {
    /// The nodes of site `a` come first.
    pub(crate) nodes: Vec<Node>,
    /// Keeps other deployments from the nodes' addresses, if those are fixed. It is dropped after the nodes.
    address_lock: Option<UdpSocket>,
    directory: Workplace,
}

/// A machine, with the clients and the keys that the guard needs.
pub(crate) struct Node(Machine);

impl Deref for Node {
    type Target = Machine;

    fn deref(&self) -> &Machine {
        &self.0
    }
}

impl DerefMut for Node {
    fn deref_mut(&mut self) -> &mut Machine {
        &mut self.0
    }
}

impl Deployment {
    /// Starts all nodes, on the data in `archive` if there is one, and waits until they are ready.
    pub(crate) fn start(binary: &Path, layout: Layout, archive: Option<&Path>) -> Result<Self> {
        Self::prepare(binary, layout, archive, "")?.launch()
    }

    /// Writes the files of the nodes. `settings` has more keys for `[mail]`, which further tables may follow.
    pub(crate) fn prepare(
        binary: &Path,
        layout: Layout,
        archive: Option<&Path>,
        settings: &str,
    ) -> Result<Self> {
        Self::prepare_at(Location::Any, binary, layout, archive, settings)
    }

    pub(crate) fn prepare_at(
        location: Location,
        binary: &Path,
        layout: Layout,
        archive: Option<&Path>,
        settings: &str,
    ) -> Result<Self> {
        let deployment = Self::make(location, binary, archive, |builder, directory| {
            let builder = builder.listeners(&LISTENERS).adjust(|machine| place(machine, directory));
            builder.keys(|machine| keys(machine, layout, settings)).prepare(layout.sites)
        })?;

        for node in &deployment.nodes {
            fs::create_dir_all(deployment.path(&format!("data/alternative-{}", node.site)))?;
        }
        Ok(deployment)
    }

    /// Unpacks `archive`, and lets `build` make the sites in the deployment's directory.
    pub(crate) fn make(
        location: Location,
        binary: &Path,
        archive: Option<&Path>,
        build: impl for<'a> FnOnce(SiteBuilder<'a>, &'a Path) -> Result<Vec<Site>>,
    ) -> Result<Self> {
        let directory = Workplace::new(location)?;
        let at = directory.path();
        fs::create_dir(at.join("data"))?;
        if let Some(archive) = archive {
            tool(
                "tar",
                ["--no-same-owner".as_ref(), "-xpzf".as_ref(), archive, "-C".as_ref(), &at.join("data")],
            )?;
        }

        let builder =
            Site::builder(binary).without_sandbox().directory(at).users(&[ADA, GRACE, LARGE, LOVELACE]);
        let sites = build(builder, at)?;
        let nodes = sites.into_iter().flat_map(|site| site.nodes).map(Node).collect();
        Ok(Self { nodes, address_lock: None, directory })
    }

    /// Starts the prepared nodes, and waits until they are ready.
    pub(crate) fn launch(mut self) -> Result<Self> {
        self.give_to_server()?;
        self.start_nodes()?;
        Ok(self)
    }

    pub(crate) fn start_nodes(&mut self) -> Result<()> {
        self.nodes.iter_mut().try_for_each(|node| node.launch())?;
        self.nodes.iter_mut().try_for_each(|node| node.wait_until_ready())
    }

    pub(crate) fn logs(&self) -> String {
        self.nodes.iter().map(|node| node.log() + "\n").collect()
    }

    /// Makes the nodes' user the owner of all files.
    pub(crate) fn give_to_server(&self) -> Result<()> {
        if is_root() {
            tool("chown", ["-R".as_ref(), "nobody:".as_ref(), self.directory.path()])?;
        }
        Ok(())
    }

    /// Waits until no other deployment uses a fixed address, and then keeps the others from it.
    pub(crate) fn lock_address(&mut self, address: SocketAddr) -> Result<()> {
        let lock = wait::until(TURN_WAIT_MAX, || UdpSocket::bind(address).ok());
        self.address_lock = Some(lock.with_context(|| format!("another run still has {address}"))?);
        Ok(())
    }

    /// The nodes of two sites that have one each.
    pub(crate) fn pair(&self) -> Result<&[Node; 2]> {
        self.nodes.as_slice().try_into().context("the layout does not have two nodes")
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Writes the data of the nodes, which must be down, to `archive`. The POSIX format keeps exact modification times.
    /// A ballast file only reserves disk space, and a node creates it again. A seal would make the unpacked tree a copy,
    /// which an upgrade does not.
    pub(crate) fn archive(&self, archive: &Path) -> Result<()> {
        fs::create_dir_all(archive.parent().context("the archive has no directory")?)?;
        let options = "--format=posix --pax-option=delete=atime,delete=ctime --sort=name --owner=0 --group=0 --numeric-owner --exclude=ballast* --exclude=seal -czf";
        let paths: [&Path; 4] = [archive, "-C".as_ref(), &self.path("data"), ".".as_ref()];
        tool("tar", options.split(' ').map(Path::new).chain(paths)).map(drop)
    }

    /// Whether a file below `data/` has a name that satisfies `matches`.
    pub(crate) fn has_file(&self, matches: fn(&str) -> bool) -> bool {
        fn search(directory: &Path, matches: fn(&str) -> bool) -> bool {
            let mut entries = directory.read_dir().into_iter().flatten().flatten();
            entries
                .any(|entry| matches(&entry.file_name().to_string_lossy()) || search(&entry.path(), matches))
        }
        search(&self.path("data"), matches)
    }
}

/// All nodes have their files in `directory`. An archive has the names below `data/`, so those must stay.
pub(crate) fn place(machine: &mut Machine, directory: &Path) {
    let name = machine.name();
    machine.directory = directory.to_owned();
    machine.paths = Paths {
        config: format!("{name}.toml").into(),
        log: format!("{name}.log").into(),
        state: format!("data/state-{name}").into(),
        admin_socket: format!("{name}.sock").into(),
        mail: format!("data/mail-{}", machine.site).into(),
        ..Paths::default()
    };

    machine.jmap = reserve_port();
    machine.environment.push(("TZ", "UTC".to_owned()));
    machine.log_span = LogSpan::LastStart;
}

fn keys(machine: &Machine, layout: Layout, settings: &str) -> String {
    let Machine { site, id, .. } = machine;
    let mut keys = format!(
        "[mail]\nformat = \"{}\"\nhold_expunged = \"7d\"\nalternative = \"data/alternative-{site}\"\n{settings}\n\
         [tls]\ncertificate = \"pki/{site}-{id}.pem\"\nkey = \"pki/{site}-{id}.key\"\n",
        layout.format
    );
    if layout.sites.len() > 1 {
        keys += &format!("[replication]\nstandby = {}\n", layout.standby && *site == 'b');
    }
    keys
}

impl Node {
    /// Gives the node its site's directory for backups, from its next start on.
    pub(crate) fn enable_backups(&self) -> Result<()> {
        self.edit_config("[listen]\n", &format!("[backup]\nto = \"data/backup-{}\"\n[listen]\n", self.site))
    }

    /// Makes the node serve JMAP with all its capabilities, from its next start on. Its MTA does not exist.
    pub(crate) fn enable_jmap(&self) -> Result<()> {
        let mta = reserve_port();
        let sending = format!("[jmap]\nsubmission = \"{mta}\"\n[sieve]\nsubmission = \"{mta}\"\n");
        self.edit_config("[listen]\n", &format!("{sending}[listen]\njmap = [\"{}\"]\n", self.jmap))
    }

    /// Sets the server's clock off from the real one, from its next start on.
    pub(crate) fn shift_clock(&mut self, offset_s: i64) -> Result<()> {
        let library = faketime().context("this fixture needs libfaketime")?;
        self.environment.extend([
            ("LD_PRELOAD", library.display().to_string()),
            ("FAKETIME", format!("{offset_s:+}")),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
            ("NO_FAKE_STAT", "1".to_owned()),
        ]);
        Ok(())
    }

    /// Starts the node, and returns the exit code if it ends before it is ready.
    pub(crate) fn try_start(&mut self) -> Result<Option<i32>> {
        let Err(error) = self.start() else { return Ok(None) };
        self.process_mut()?.poll_exit()?.and_then(|status| status.code()).map(Some).ok_or(error)
    }

    /// Stops the node as SIGTERM does.
    pub(crate) fn stop(&mut self) -> Result<()> {
        self.0.stop(ServerProcess::close_input)
    }

    /// Stops the node, which makes it write checkpoints, and waits until it is ready again.
    pub(crate) fn restart(&mut self) -> Result<()> {
        self.stop()?;
        self.start()
    }

    /// Like [`Machine::run`], without `--json`.
    pub(crate) fn run_plain(&self, line: &str, input: &str) -> Result<ProgramOutput> {
        run_with(&mut self.command(line), input.as_bytes(), TIMEOUT)
    }

    pub(crate) fn json_with(&self, line: &str, input: &str) -> Result<Value> {
        json_reply(line, &self.run(line, input)?)
    }

    pub(crate) fn login(&self, user: &str) -> Result<Imap> {
        eventually(&format!("{user} logs in"), || Ok(Imap::login(self.imap, user, PASSWORD, TIMEOUT)?))
    }

    pub(crate) fn login_by_jmap(&self, user: &str) -> Result<Jmap> {
        eventually(&format!("{user} logs in by JMAP"), || {
            Ok(Jmap::login(self.jmap, user, PASSWORD, TIMEOUT)?)
        })
    }

    /// Delivers by LMTP, and retries as an MTA does. The queue id in the message lets the server drop a duplicate.
    pub(crate) fn deliver(&self, user: &str, subject: &str) -> Result<()> {
        eventually(&format!("{subject} is delivered"), || {
            Ok(self.0.deliver(user, message(subject).as_bytes())?)
        })
    }

    /// Waits until the user's INBOX has exactly these subjects.
    pub(crate) fn wait_for_inbox(&self, user: &str, subjects: &[&str]) -> Result<()> {
        eventually(&format!("{user} has {subjects:?} at {}", self.name()), || {
            let mut imap = Imap::login(self.imap, user, PASSWORD, TIMEOUT)?;
            imap.select("INBOX")?;
            let mut found = Vec::new();
            for message in imap.uid_fetch("1:*", "BODY.PEEK[]")? {
                let text = String::from_utf8_lossy(message.body().context("no body")?);
                found.extend(text.lines().find_map(|line| line.strip_prefix("Subject: ")).map(str::to_owned));
            }
            ensure!(found == subjects, "it has {found:?}");
            Ok(imap.logout()?)
        })
    }

    /// Waits until this node's site and `site` have the same mail for `user`.
    pub(crate) fn wait_until_same(&self, user: &str, site: &str) -> Result<()> {
        eventually(&format!("{user} is the same at site {site}"), || {
            let plan = self.json(&format!("dsync plan {user} --with {site}"))?;
            ensure!(plan["same"] == true, "{plan}");
            Ok(())
        })
    }
}

pub(crate) fn message(subject: &str) -> String {
    format!(
        "Received: from client.example.net by mx.example.org with ESMTP id Q{subject}; Mon, 1 Jan 2024 12:00:00 +0000\r\n\
         From: sender@example.net\r\nSubject: {subject}\r\nMessage-ID: <{subject}@example.net>\r\n\r\nThe body of {subject}.\r\n"
    )
}

/// Repeats `attempt` until it succeeds.
pub(crate) fn eventually<T>(condition: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let mut last = String::new();
    match wait::until(TIMEOUT, || attempt().map_err(|error| last = format!("{error:#}")).ok()) {
        Some(value) => Ok(value),
        None => bail!("waited {TIMEOUT:?} until {condition}: {last}"),
    }
}

pub(crate) fn is_root() -> bool {
    nix::unistd::geteuid().is_root()
}

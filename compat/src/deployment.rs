//! Real `roost` processes on loopback: one or two sites of one or more nodes.
//!
//! Mail trees and state directories are under `data/`, which a fixture archives. The configuration, the users
//! and the certificates are regenerated for each run, so a fixture holds no port and nothing that
//! expires. The configuration uses released keys only. [`crate::joining`] has the other way to set nodes up.

use std::fs::{self};
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use jepsen::external::{ProgramOutput, run_with};
use jepsen::hosts::tool;
use jepsen::site::node::faketime;
use serde_json::Value;
use tempfile::TempDir;
use testkit::client::imap::Imap;
use testkit::client::jmap::Jmap;
use testkit::client::lmtp::Lmtp;
use testkit::process::ServerProcess;
use testkit::{reserve_port, roost, wait};

pub(crate) const ADA: &str = "ada@example.org";
pub(crate) const GRACE: &str = "grace@example.org";
/// The account that is large enough to be paged.
pub(crate) const LARGE: &str = "large@example.org";
/// The new name in a rename. It has no account before that.
pub(crate) const LOVELACE: &str = "lovelace@example.org";
pub(crate) const PASSWORD: &str = "secret";
/// The exit code for a temporary failure, such as a leader election.
pub(crate) const TRY_AGAIN: i32 = 75;
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
const TURN_WAIT_MAX: Duration = Duration::from_secs(600);

#[derive(Clone, Copy)]
pub(crate) struct Layout {
    /// The number of nodes of site `a`, and of site `b` if there is one.
    pub(crate) sites: &'static [u8],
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
    directory: TempDir,
}

pub(crate) struct Node {
    pub(crate) imap: SocketAddr,
    pub(crate) pop3: SocketAddr,
    pub(crate) lmtp: SocketAddr,
    pub(crate) managesieve: SocketAddr,
    pub(crate) http: SocketAddr,
    pub(crate) jmap: SocketAddr,
    pub(crate) peer: SocketAddr,
    pub(crate) site: char,
    pub(crate) id: u8,
    pub(crate) config_file: PathBuf,
    pub(crate) binary: PathBuf,
    /// How far the server's clock is from the real one.
    pub(crate) clock_offset_s: Option<i64>,
    directory: PathBuf,
    process: Option<ServerProcess>,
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
        let deployment = Self::unconfigured(binary, layout.sites, archive)?;
        let nodes = &deployment.nodes;

        nodes[0].json("cluster pki init pki")?;
        for node in nodes {
            fs::create_dir_all(deployment.path(&format!("data/alternative-{}", node.site)))?;
            node.json(&format!(
                "cluster pki issue pki --site {} --node {} --address 127.0.0.1",
                node.site, node.id
            ))?;
            fs::write(&node.config_file, node.configuration(layout, nodes, settings))?;
        }
        Ok(deployment)
    }

    /// Writes only the users, and the data in `archive`. `sites` has the number of nodes of each site.
    pub(crate) fn unconfigured(binary: &Path, sites: &[u8], archive: Option<&Path>) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("roost-compat-").tempdir()?;
        let at = directory.path();
        fs::set_permissions(at, fs::Permissions::from_mode(0o755))?;
        fs::create_dir(at.join("data"))?;
        if let Some(archive) = archive {
            tool(
                "tar",
                ["--no-same-owner".as_ref(), "-xpzf".as_ref(), archive, "-C".as_ref(), &at.join("data")],
            )?;
        }
        fs::write(at.join("users"), passwd_file(&[ADA, GRACE, LARGE, LOVELACE]))?;

        let ids = ('a'..).zip(sites).flat_map(|(site, count)| (1..=*count).map(move |id| (site, id)));
        let nodes: Vec<Node> = ids.map(|(site, id)| Node::new(site, id, binary, at)).collect();
        Ok(Self { nodes, address_lock: None, directory })
    }

    /// Starts the prepared nodes, and waits until they are ready.
    pub(crate) fn launch(mut self) -> Result<Self> {
        self.give_to_server()?;
        self.nodes.iter_mut().try_for_each(Node::start)?;
        self.nodes.iter_mut().try_for_each(Node::wait_until_ready)?;
        Ok(self)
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
    /// A ballast file only reserves disk space, and a node creates it again.
    pub(crate) fn archive(&self, archive: &Path) -> Result<()> {
        fs::create_dir_all(archive.parent().context("the archive has no directory")?)?;
        let options = "--format=posix --pax-option=delete=atime,delete=ctime --sort=name --owner=0 --group=0 --numeric-owner --exclude=ballast* -czf";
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

impl Node {
    fn new(site: char, id: u8, binary: &Path, directory: &Path) -> Self {
        let [imap, pop3, lmtp, managesieve, http, jmap, peer] = [(); 7].map(|()| reserve_port());
        let config_file = directory.join(format!("{site}{id}.toml"));
        let binary = binary.to_owned();
        let directory = directory.to_owned();
        Self {
            imap,
            pop3,
            lmtp,
            managesieve,
            http,
            jmap,
            peer,
            site,
            id,
            config_file,
            binary,
            clock_offset_s: None,
            directory,
            process: None,
        }
    }

    fn log_file(&self) -> PathBuf {
        self.directory.join(format!("{}{}.log", self.site, self.id))
    }

    fn configuration(&self, layout: Layout, nodes: &[Self], settings: &str) -> String {
        let Self { imap, pop3, lmtp, managesieve, http, peer, site, id, .. } = self;
        let format = layout.format;
        let run_as = roost::run_as();
        let mut text = format!(
            "[node]\nid = {id}\nname = \"{site}{id}\"\nstate_dir = \"data/state-{site}{id}\"\n\
             admin_socket = \"{site}{id}.sock\"\n{run_as}\n\
             [mail]\nroot = \"data/mail-{site}\"\nformat = \"{format}\"\nhold_expunged = \"7d\"\n\
             alternative = \"data/alternative-{site}\"\n{settings}\n\
             [listen]\nimap = [\"{imap}\"]\npop3 = [\"{pop3}\"]\nlmtp = [\"{lmtp}\"]\n\
             managesieve = [\"{managesieve}\"]\nadmin_http = [\"{http}\"]\npeer = \"{peer}\"\n\
             [tls]\ncertificate = \"pki/{site}-{id}.pem\"\nkey = \"pki/{site}-{id}.key\"\n\
             [[auth.passdb]]\ndriver = \"passwd-file\"\npath = \"users\"\n\
             [cluster]\nsite = \"{site}\"\n\
             [cluster.tls]\nca = \"pki/ca.pem\"\ncertificate = \"pki/{site}-{id}.pem\"\nkey = \"pki/{site}-{id}.key\"\n"
        );
        let (members, others): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| node.site == *site);
        for member in members {
            text.push_str(&format!("[[cluster.member]]\nid = {}\npeer = \"{}\"\n", member.id, member.peer));
        }
        if let Some(other) = others.first() {
            let peers: Vec<String> = others.iter().map(|node| node.peer.to_string()).collect();
            let (slot, standby) = (u8::from(*site == 'b'), layout.standby && *site == 'b');
            text.push_str(&format!(
                "[replication]\nslot = {slot}\nstandby = {standby}\n\
                 [[replication.site]]\nname = \"{}\"\nslot = {}\npeers = {peers:?}\n",
                other.site,
                1 - slot
            ));
        }
        text
    }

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

    pub(crate) fn edit_config(&self, old: &str, new: &str) -> Result<()> {
        let text = fs::read_to_string(&self.config_file)?;
        ensure!(text.contains(old), "the configuration lacks {old:?}:\n{text}");
        Ok(fs::write(&self.config_file, text.replace(old, new))?)
    }

    pub(crate) fn start(&mut self) -> Result<()> {
        fs::write(self.log_file(), "")?;
        let mut command = Command::new(&self.binary);
        if let Some(offset_s) = self.clock_offset_s {
            command.env("LD_PRELOAD", faketime().context("this fixture needs libfaketime")?);
            command.env("FAKETIME", format!("{offset_s:+}"));
            command.envs([("FAKETIME_DONT_FAKE_MONOTONIC", "1"), ("NO_FAKE_STAT", "1")]);
        }

        self.process = Some(roost::serve(command.env("TZ", "UTC"), &self.config_file, &self.log_file())?);
        Ok(())
    }

    pub(crate) fn wait_until_ready(&mut self) -> Result<()> {
        self.process()?.wait_until(roost::has_logged_ready)
    }

    /// Returns the exit code if the node ends before it is ready.
    pub(crate) fn wait_for_exit_or_ready(&mut self) -> Result<Option<i32>> {
        let process = self.process()?;
        let Err(error) = process.wait_until(roost::has_logged_ready) else { return Ok(None) };
        process.poll_exit()?.and_then(|status| status.code()).map(Some).ok_or(error)
    }

    /// Stops the node as SIGTERM does.
    pub(crate) fn stop(&mut self) -> Result<()> {
        let status = self.process()?.close_input()?;
        ensure!(status.success(), "the node did not stop cleanly:\n{}", self.log());
        Ok(())
    }

    /// Stops the node, which makes it write checkpoints, and waits until it is ready again.
    pub(crate) fn restart(&mut self) -> Result<()> {
        self.stop()?;
        self.start()?;
        self.wait_until_ready()
    }

    fn process(&mut self) -> Result<&mut ServerProcess> {
        self.process.as_mut().context("the node is not running")
    }

    /// Ends the node with SIGKILL.
    pub(crate) fn kill(&mut self) {
        self.process = None;
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.log_file()).unwrap_or_default()
    }

    /// Runs `roost --json` against this node, in the deployment's directory. Spaces separate the words of `line`.
    pub(crate) fn run(&self, line: &str, input: &str) -> Result<ProgramOutput> {
        self.run_plain(&format!("--json {line}"), input)
    }

    /// Like [`Self::run`], without `--json`. The word `''` is an empty argument.
    pub(crate) fn run_plain(&self, line: &str, input: &str) -> Result<ProgramOutput> {
        let mut command = Command::new(&self.binary);
        command.current_dir(&self.directory).arg("--config").arg(&self.config_file);
        command.args(line.split(' ').map(|word| word.trim_matches('\'')));
        run_with(&mut command, input.as_bytes(), TIMEOUT)
    }

    /// Runs a command that must succeed, and returns its output.
    pub(crate) fn json(&self, line: &str) -> Result<Value> {
        self.json_with(line, "")
    }

    pub(crate) fn json_with(&self, line: &str, input: &str) -> Result<Value> {
        let ran = self.run(line, input)?;
        ensure!(ran.status.success(), "`roost {line}` ended with {}: {}", ran.status, ran.combined_output());
        serde_json::from_slice(&ran.stdout)
            .with_context(|| format!("`roost {line}` printed {}", ran.combined_output()))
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
            let mut lmtp = Lmtp::connect(self.lmtp, TIMEOUT)?;
            let replies = lmtp.deliver("sender@example.net", &[user], message(subject).as_bytes())?;
            Ok(replies.into_iter().collect::<Result<(), _>>()?)
        })
    }

    /// Waits until the user's INBOX has exactly these subjects.
    pub(crate) fn wait_for_inbox(&self, user: &str, subjects: &[&str]) -> Result<()> {
        eventually(&format!("{user} has {subjects:?} at {}{}", self.site, self.id), || {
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

pub(crate) fn passwd_file(users: &[&str]) -> String {
    users.iter().flat_map(|user| [user, ":{PLAIN}", PASSWORD, "\n"]).collect()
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

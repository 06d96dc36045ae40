//! Starts, kills and restarts a single server under test. It uses free loopback ports and a temporary
//! directory.
//!
//! Invariants:
//! - If the server starts too slowly or exits unexpectedly, the error includes the end of its log.
//! - Dropping [`Server`] kills the server's whole process group.

mod dovecot;
pub mod edge;
mod roost;

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;
use nix::unistd::{Gid, Uid, User};
use tempfile::TempDir;
use testkit::client::imap::Imap;
use testkit::client::lmtp::Lmtp;
use testkit::client::pop3::Pop3;
use testkit::client::{Failure, Result};
use testkit::process::{ServerProcess, as_mail_user, chown_to_server, tail_of};
use testkit::site::{Listener, Machine, Paths};

pub use roost::{binary as roost_binary, keys as roost_keys};

const START_TIMEOUT: Duration = Duration::from_secs(60);
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);
/// One for each of the [`Ports`].
pub const LISTENERS: [Listener; 7] = [
    Listener::Imap,
    Listener::Imaps,
    Listener::Pop3,
    Listener::Lmtp,
    Listener::ManageSieve,
    Listener::AdminHttp,
    Listener::Peer,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Roost,
    Dovecot,
}

impl Kind {
    /// Returns Dovecot if `JEPSEN_SERVER=dovecot` is set, and otherwise Roost.
    pub fn from_environment() -> Self {
        match std::env::var("JEPSEN_SERVER").as_deref() {
            Ok("dovecot") => Self::Dovecot,
            Ok(_) | Err(_) => Self::Roost,
        }
    }

    /// Whether a server of this kind is ready at these addresses.
    pub fn is_ready(self, ports: Ports) -> bool {
        match self {
            Self::Roost => testkit::roost::is_ready(ports.admin_http),
            Self::Dovecot => TcpStream::connect(ports.imap).is_ok(),
        }
    }

    /// Returns the reason that this server cannot run on this machine, if any.
    pub fn missing(self) -> Option<String> {
        match self {
            Self::Roost => roost::binary().err().map(|error| error.to_string()),
            Self::Dovecot => {
                (!Path::new(testkit::dovecot::BINARY).exists()).then(|| "Dovecot is not installed".to_owned())
            }
        }
    }
}

/// The storage format of new Roost accounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    Maildir,
    Mdbox,
    Sdbox,
    Objects,
}

impl Format {
    pub fn name(self) -> &'static str {
        match self {
            Self::Maildir => "maildir",
            Self::Mdbox => "mdbox",
            Self::Sdbox => "sdbox",
            Self::Objects => "objects",
        }
    }

    /// Returns the TOML lines for [`Setup::mail`].
    pub fn keys(self) -> String {
        format!("format = \"{}\"\nobserve = \"1s\"\n", self.name())
    }
}

/// Where a server listens.
#[derive(Clone, Copy, Debug)]
pub struct Ports {
    pub imap: SocketAddr,
    pub pop3: SocketAddr,
    pub lmtp: SocketAddr,
    pub managesieve: SocketAddr,
    pub imaps: SocketAddr,
    pub admin_http: SocketAddr,
    pub peer: SocketAddr,
}

impl From<&Machine> for Ports {
    fn from(machine: &Machine) -> Self {
        let Machine { imap, pop3, lmtp, managesieve, imaps, http, peer, .. } = *machine;
        Self { imap, pop3, lmtp, managesieve, imaps, admin_http: http, peer }
    }
}

impl Ports {
    pub fn imap(&self, number: usize) -> Result<Imap> {
        Imap::login(self.imap, &user(number), &password(number), CLIENT_TIMEOUT)
    }

    pub fn pop3(&self, number: usize) -> Result<Pop3> {
        Pop3::login(self.pop3, &user(number), &password(number), CLIENT_TIMEOUT)
    }

    pub fn lmtp(&self) -> Result<Lmtp> {
        Lmtp::connect(self.lmtp, CLIENT_TIMEOUT)
    }

    /// Delivers one message to one user.
    pub fn deliver(&self, number: usize, message: &[u8]) -> Result<()> {
        let mut lmtp = self.lmtp()?;
        let verdict = lmtp.deliver("sender@example.net", &[&user(number)], message)?.pop();
        verdict.unwrap_or_else(|| Err(Failure::Broken("no answer for the recipient".to_owned())))?;
        lmtp.quit()
    }
}

/// The configuration of a server under test.
#[derive(Clone, Debug)]
pub struct Setup {
    pub kind: Kind,
    /// The number of users, starting at `user(0)`.
    pub users: usize,
    /// The mail root. Defaults to a subdirectory of the server's directory.
    pub mail_root: Option<PathBuf>,
    /// The parent of the server's directory. Defaults to the system's temporary directory.
    pub place: Option<PathBuf>,
    /// Keys of Roost's `[mail]`, as TOML lines.
    pub mail: String,
    /// Keys of Roost's `[limits]`, as TOML lines.
    pub limits: String,
    /// More keys of Roost's `[listen]`, as TOML lines.
    pub listen: String,
    /// More sections of Roost's configuration.
    pub sections: String,
    /// Extra Dovecot settings, which override the generated ones.
    pub dovecot: String,
    /// A command that wraps the server's command line, such as `faketime`.
    pub wrapper: Vec<String>,
}

impl Setup {
    pub fn of(kind: Kind) -> Self {
        Self {
            kind,
            users: 4,
            mail_root: None,
            place: None,
            mail: Format::Maildir.keys(),
            limits: String::new(),
            listen: String::new(),
            sections: String::new(),
            dovecot: String::new(),
            wrapper: Vec::new(),
        }
    }

    pub fn from_environment() -> Self {
        Self::of(Kind::from_environment())
    }
}

pub fn user(number: usize) -> String {
    format!("user{number}@example.org")
}

pub fn password(number: usize) -> String {
    format!("secret-{number}")
}

/// The first `count` users, in the passwd-file syntax that Dovecot and Roost share.
pub fn passwd_file(count: usize) -> String {
    (0..count).map(|number| format!("{}:{{PLAIN}}{}::::::\n", user(number), password(number))).collect()
}

/// The user that runs the server and owns its files when the harness runs as root.
#[derive(Clone, Copy, Debug)]
pub struct Unprivileged {
    pub uid: Uid,
    pub gid: Gid,
}

/// Returns the user `nobody`, or `None` if the harness is not running as root.
pub fn unprivileged() -> anyhow::Result<Option<Unprivileged>> {
    if !Uid::effective().is_root() {
        return Ok(None);
    }
    let nobody = User::from_name("nobody")?.context("the user `nobody` does not exist")?;
    Ok(Some(Unprivileged { uid: nobody.uid, gid: nobody.gid }))
}

#[derive(Debug)]
pub struct Server {
    setup: Setup,
    // Its process must end before its directory is deleted.
    machine: Machine,
    /// `None` if the directory belongs to a site.
    dir: Option<TempDir>,
}

impl Server {
    /// Writes the configuration, starts the server and waits until it serves.
    pub fn start(setup: Setup) -> anyhow::Result<Self> {
        let mut server = Self::prepare(setup)?;
        server.restart().map(|()| server)
    }

    /// Writes the configuration without starting the server.
    pub fn prepare(setup: Setup) -> anyhow::Result<Self> {
        let place = setup.place.clone().unwrap_or_else(std::env::temp_dir);
        let dir = tempfile::Builder::new().prefix("jepsen-").tempdir_in(place)?;
        let (binary, config) = match setup.kind {
            Kind::Roost => (roost_binary()?, "roost.toml"),
            Kind::Dovecot => (testkit::dovecot::BINARY.into(), "dovecot.conf"),
        };

        let mut machine = Machine::new(&binary, dir.path(), &LISTENERS);
        machine.paths.config = config.into();
        set_paths(&mut machine, setup.mail_root.clone().unwrap_or_else(|| dir.path().join("mail")));

        let mut server = Self::on(machine, setup)?;
        server.dir = Some(dir);
        match server.kind() {
            Kind::Roost => roost::configure(&server)?,
            Kind::Dovecot => dovecot::configure(&server)?,
        }
        server.chown(&server.config_path())?;
        Ok(server)
    }

    /// Creates the users and the directories of a machine that has got [`LISTENERS`] and [`set_paths`]. It writes no
    /// configuration.
    pub fn on(machine: Machine, setup: Setup) -> anyhow::Result<Self> {
        let Paths { state, mail, users, .. } = &machine.paths;
        fs::create_dir_all(state)?;
        fs::create_dir_all(mail)?;
        fs::write(users, passwd_file(setup.users))?;

        for path in [&machine.directory, state, mail, users] {
            chown_to_server(path)?;
        }
        Ok(Self { setup, machine, dir: None })
    }

    /// Gives a single Roost node a CA in `pki` and a certificate, from its next start on. An edge needs them.
    pub fn add_certificates(&self) -> anyhow::Result<()> {
        roost::add_certificates(&self.machine)
    }

    /// Changes the owner of a path to the server's user.
    pub fn chown(&self, path: &Path) -> anyhow::Result<()> {
        chown_to_server(path)
    }

    /// Restarts the server with the same directory and ports, and waits until it is ready.
    pub fn restart(&mut self) -> anyhow::Result<()> {
        self.launch()?;
        self.wait_ready()
    }

    /// Stops the server and restarts it under a new wrapper command, which may be empty.
    pub fn restart_with_wrapper(&mut self, wrapper: Vec<String>) -> anyhow::Result<()> {
        self.stop()?;
        self.setup.wrapper = wrapper;
        self.restart()
    }

    /// Starts the server without waiting for it to become ready.
    pub fn launch(&mut self) -> anyhow::Result<()> {
        let wrapper = &self.setup.wrapper;
        let binary = self.machine.binary.clone();
        let dir = self.machine.directory.clone();
        self.machine.launch_with(|config, log| match self.setup.kind {
            Kind::Roost => {
                // The harness may have raised its own limit.
                let mut command = testkit::roost::with_file_limit("-Sn");
                testkit::roost::serve(command.args(wrapper).arg(binary).current_dir(dir), config, log)
            }
            Kind::Dovecot => {
                let mut command = Command::new("env");
                command.args(wrapper).arg(binary).current_dir(dir);
                testkit::dovecot::serve(as_mail_user(&mut command), config, log)
            }
        })
    }

    pub fn wait_ready(&mut self) -> anyhow::Result<()> {
        let ports = self.ports();
        self.machine.process_mut()?.wait_until(|_| self.setup.kind.is_ready(ports))
    }

    /// Returns an error if the server has exited.
    pub fn alive(&mut self) -> anyhow::Result<()> {
        self.machine.process_mut()?.alive()
    }

    /// Sends SIGKILL to the server's whole process group.
    pub fn kill(&mut self) {
        self.machine.kill();
    }

    /// Sends SIGTERM and waits for the server to exit. A non-zero exit code is an error.
    pub fn stop(&mut self) -> anyhow::Result<()> {
        self.machine.stop(ServerProcess::stop)?;

        // Dovecot's login processes can outlive their master, and would make the next start look complete.
        if self.setup.kind == Kind::Dovecot {
            for port in [self.machine.imap, self.machine.pop3, self.machine.lmtp] {
                testkit::wait::promptly(CLIENT_TIMEOUT, || TcpStream::connect(port).err())
                    .with_context(|| format!("Dovecot has stopped, but {port} still accepts connections"))?;
            }
        }
        Ok(())
    }

    pub fn pid(&self) -> Option<u32> {
        self.machine.process().map(ServerProcess::pid)
    }

    pub fn kind(&self) -> Kind {
        self.setup.kind
    }

    pub fn ports(&self) -> Ports {
        Ports::from(&self.machine)
    }

    pub fn machine(&self) -> &Machine {
        &self.machine
    }

    pub fn setup(&self) -> &Setup {
        &self.setup
    }

    pub fn dir(&self) -> &Path {
        &self.machine.directory
    }

    pub fn config_path(&self) -> PathBuf {
        self.machine.config_file()
    }

    pub fn mail_root(&self) -> PathBuf {
        self.machine.paths.mail.clone()
    }

    /// The home of a user's account.
    pub fn account_dir(&self, number: usize) -> PathBuf {
        self.mail_root().join("example.org").join(format!("user{number}"))
    }

    pub fn log(&self) -> String {
        self.machine.log()
    }

    pub fn log_tail(&self) -> String {
        tail_of(&self.log())
    }

    /// Kills the server and keeps its directory for inspection. Returns the path.
    pub fn keep(mut self) -> PathBuf {
        self.kill();
        if let Some(dir) = &mut self.dir {
            dir.disable_cleanup(true);
        }
        self.machine.directory.clone()
    }

    pub fn imap(&self, number: usize) -> Result<Imap> {
        self.ports().imap(number)
    }

    pub fn pop3(&self, number: usize) -> Result<Pop3> {
        self.ports().pop3(number)
    }

    pub fn lmtp(&self) -> Result<Lmtp> {
        self.ports().lmtp()
    }

    pub fn deliver(&self, number: usize, message: &[u8]) -> Result<()> {
        self.ports().deliver(number, message)
    }
}

/// Gives a machine the files of a [`Server`]. The paths are absolute, because Dovecot's configuration needs that.
pub fn set_paths(machine: &mut Machine, mail_root: PathBuf) {
    machine.paths.state = machine.path("state");
    machine.paths.admin_socket = machine.path("admin.sock");
    machine.paths.users = machine.path("users");
    machine.paths.mail = mail_root;
}

/// Raises this process's limit on open files to the hard limit. A Dovecot started afterwards inherits it.
pub fn raise_file_limit() -> anyhow::Result<u64> {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?;
    Ok(hard)
}

/// Resident memory of a process, in KiB.
pub fn resident_kib(pid: u32) -> anyhow::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("no VmRSS")?;
    line.trim().trim_end_matches("kB").trim().parse().context("VmRSS is not a number")
}

/// The number of files that a process has open.
pub fn open_files(pid: u32) -> anyhow::Result<usize> {
    Ok(fs::read_dir(format!("/proc/{pid}/fd"))?.count())
}

/// The CPU time used by a process group, including children that have been reaped.
pub fn processor_time(group: u32) -> anyhow::Result<Duration> {
    let ticks_a_second = nix::unistd::sysconf(nix::unistd::SysconfVar::CLK_TCK)?.context("no clock tick")?;
    let ticks: u64 = processes(group)?.into_iter().map(|process| process.ticks).sum();
    Ok(Duration::from_millis(ticks * 1000 / u64::try_from(ticks_a_second)?))
}

/// One of a server's processes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    pub pid: u32,
    pub name: String,
    /// CPU time in clock ticks, including reaped children.
    ticks: u64,
}

/// Lists the processes in a process group.
pub fn processes(group: u32) -> anyhow::Result<Vec<Process>> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let stat = entry?.path().join("stat");
        // The process may have exited, or the entry may not be a process.
        let Ok(stat) = fs::read_to_string(stat) else { continue };
        found.extend(process_of(&stat, group));
    }
    Ok(found)
}

/// Parses a `stat` line (proc(5)): pid, name in parentheses, state, ppid, pgrp, and CPU times in fields 14
/// to 17. Returns `None` for a process outside `group`.
fn process_of(stat: &str, group: u32) -> Option<Process> {
    let (head, fields) = stat.rsplit_once(") ")?;
    let (pid, name) = head.split_once(" (")?;
    let fields: Vec<&str> = fields.split(' ').collect();
    let ticks = fields.get(11..15)?.iter().filter_map(|time| time.parse::<u64>().ok()).sum();
    let process = Process { pid: pid.parse().ok()?, name: name.to_owned(), ticks };
    (fields.get(2)?.parse() == Ok(group)).then_some(process)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_parsing_filters_by_group_and_includes_child_time() {
        let stat = "12 (a (b) c) S 1 7 7 0 -1 4194560 1 1 0 0 5 6 7 8 20 0 1 0 100 1 1";
        let expected = Process { pid: 12, name: "a (b) c".to_owned(), ticks: 26 };
        assert_eq!(process_of(stat, 7), Some(expected));
        assert_eq!(process_of(stat, 8), None);
    }
}

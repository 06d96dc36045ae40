//! One node's machine: its files, its addresses and its process.
//!
//! Invariant: dropping a machine kills its process group, before a temporary directory of its files is deleted.

use std::cell::RefCell;
use std::fs::{self, Permissions};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;

use super::EXIT_TRY_AGAIN;
use crate::process::{ServerProcess, tail_of};
use crate::{reserve_port, roost};

/// A key of `[listen]` that has a TCP address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listener {
    Imap,
    Imaps,
    Pop3,
    Lmtp,
    ManageSieve,
    Jmap,
    AdminHttp,
    Peer,
}

thread_local! {
    static VOLUMES: RefCell<Vec<PathBuf>> = const { RefCell::new(Vec::new()) };
}

/// Adds a directory to the sandbox of each machine that this thread makes from now on.
pub fn attach_volumes(directory: &Path) {
    VOLUMES.with_borrow_mut(|volumes| volumes.push(directory.to_owned()));
}

/// Leaves out those that an earlier round of the test has deleted.
fn attached_volumes() -> Vec<PathBuf> {
    VOLUMES.with_borrow(|volumes| volumes.iter().filter(|volume| volume.exists()).cloned().collect())
}

/// Where a node has its files. Each path is absolute, or relative to [`Machine::directory`].
#[derive(Clone, Debug)]
pub struct Paths {
    /// If [`Machine::write_config`] writes it, it must lie in the directory itself.
    pub config: PathBuf,
    pub log: PathBuf,
    pub state: PathBuf,
    pub admin_socket: PathBuf,
    pub mail: PathBuf,
    /// A passwd-file.
    pub users: PathBuf,
    /// The directory of the CA and the certificates, in a site that is made by files.
    pub pki: PathBuf,
}

impl Default for Paths {
    fn default() -> Self {
        Self {
            config: "roost.toml".into(),
            log: "log".into(),
            state: "state".into(),
            admin_socket: "run/admin".into(),
            mail: "mail".into(),
            users: "users".into(),
            pki: "pki".into(),
        }
    }
}

/// What the log file holds, and what a test that panics prints of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogSpan {
    /// Each start empties the file. All of it is printed.
    LastStart,
    /// Only its end is printed.
    AllStarts,
}

/// A test may change the public fields. The change applies to the next configuration, start or command.
#[derive(Debug)]
pub struct Machine {
    pub site: char,
    pub id: usize,
    pub binary: PathBuf,
    /// Commands run here.
    pub directory: PathBuf,
    pub paths: Paths,
    /// The listeners that the configuration gets. The address of any other has port 0.
    pub listeners: &'static [Listener],
    pub imap: SocketAddr,
    pub imaps: SocketAddr,
    pub pop3: SocketAddr,
    pub lmtp: SocketAddr,
    pub managesieve: SocketAddr,
    pub jmap: SocketAddr,
    pub http: SocketAddr,
    pub peer: SocketAddr,
    /// More variables for [`Self::launch`].
    pub environment: Vec<(&'static str, String)>,
    pub log_span: LogSpan,
    /// Where the sandbox lets the test have homes, stores and exports. With `None`, the configuration asks for no sandbox.
    pub sandbox_paths: Option<Vec<PathBuf>>,
    // The process must end before its directory is deleted.
    process: Option<ServerProcess>,
    /// The last machine that has files in it deletes it.
    pub(super) temporary: Option<Arc<TempDir>>,
}

impl Machine {
    /// Node 1 of site `a`, with a loopback port for each listener. It has no files yet.
    pub fn new(binary: &Path, directory: &Path, listeners: &'static [Listener]) -> Self {
        let address = |listener| {
            if listeners.contains(&listener) { reserve_port() } else { (Ipv4Addr::LOCALHOST, 0).into() }
        };
        Self {
            site: 'a',
            id: 1,
            binary: binary.to_owned(),
            directory: directory.to_owned(),
            paths: Paths::default(),
            listeners,
            imap: address(Listener::Imap),
            imaps: address(Listener::Imaps),
            pop3: address(Listener::Pop3),
            lmtp: address(Listener::Lmtp),
            managesieve: address(Listener::ManageSieve),
            jmap: address(Listener::Jmap),
            http: address(Listener::AdminHttp),
            peer: address(Listener::Peer),
            environment: Vec::new(),
            log_span: LogSpan::AllStarts,
            sandbox_paths: Some([attached_volumes(), vec![directory.to_owned()]].concat()),
            process: None,
            temporary: None,
        }
    }

    /// Like [`Self::new`], in an empty directory that is deleted with the machine.
    pub fn temporary(binary: &Path, listeners: &'static [Listener]) -> Result<Self> {
        let directory = temporary_directory(0o755)?;
        let mut machine = Self::new(binary, directory.path(), listeners);
        machine.temporary = Some(directory);
        Ok(machine)
    }

    /// The key in `[listen]`, and the address.
    pub(super) fn listener(&self, listener: Listener) -> (&'static str, SocketAddr) {
        match listener {
            Listener::Imap => ("imap", self.imap),
            Listener::Imaps => ("imaps", self.imaps),
            Listener::Pop3 => ("pop3", self.pop3),
            Listener::Lmtp => ("lmtp", self.lmtp),
            Listener::ManageSieve => ("managesieve", self.managesieve),
            Listener::Jmap => ("jmap", self.jmap),
            Listener::AdminHttp => ("admin_http", self.http),
            Listener::Peer => ("peer", self.peer),
        }
    }

    /// Such as `a1`.
    pub fn name(&self) -> String {
        format!("{}{}", self.site, self.id)
    }

    pub fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.directory.join(name)
    }

    pub fn config_file(&self) -> PathBuf {
        self.path(&self.paths.config)
    }

    /// Empty before the first start.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.path(&self.paths.log)).unwrap_or_default()).into_owned()
    }

    /// Starts the node, and waits until it is ready.
    pub fn start(&mut self) -> Result<()> {
        self.launch()?;
        self.wait_until_ready()
    }

    /// Starts the node without waiting for it. If it runs already, it is killed first.
    pub fn launch(&mut self) -> Result<()> {
        let mut command = Command::new(&self.binary);
        command.envs(self.environment.clone());
        self.launch_with(|config, log| roost::serve(&mut command, config, log))
    }

    /// Like [`Self::launch`], for a wrapper or another server. `serve` gets the configuration file and the log file.
    pub fn launch_with(&mut self, serve: impl FnOnce(&Path, &Path) -> Result<ServerProcess>) -> Result<()> {
        self.kill();

        let log = self.path(&self.paths.log);
        if self.log_span == LogSpan::LastStart {
            fs::write(&log, "")?;
        }
        self.process = Some(serve(&self.config_file(), &log)?);
        Ok(())
    }

    pub fn wait_until_ready(&mut self) -> Result<()> {
        self.process_mut()?.wait_until(roost::has_logged_ready)
    }

    /// The process of the last start, until [`Self::stop`] or [`Self::kill`]. It may have ended by itself.
    pub fn process(&self) -> Option<&ServerProcess> {
        self.process.as_ref()
    }

    pub fn process_mut(&mut self) -> Result<&mut ServerProcess> {
        self.process.as_mut().with_context(|| format!("node {}{} is down", self.site, self.id))
    }

    /// Ends the node with `end`, such as [`ServerProcess::stop`]. Fails unless it exits with 0.
    pub fn stop(&mut self, end: fn(&mut ServerProcess) -> Result<ExitStatus>) -> Result<()> {
        let status = end(self.process_mut()?)?;
        self.process = None;
        ensure!(
            status.success(),
            "{} stopped with {status}; its log ends:\n{}",
            self.name(),
            tail_of(&self.log())
        );
        Ok(())
    }

    /// Sends SIGKILL to the node and its helpers, if it runs. [`ServerProcess::kill`] spares the helpers.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Whether the node has exited so that its supervisor starts it again.
    pub fn has_exited_for_restart(&mut self) -> Result<bool> {
        let Some(process) = &mut self.process else { return Ok(false) };
        Ok(process.poll_exit()?.is_some_and(|exit| exit.code() == Some(EXIT_TRY_AGAIN)))
    }

    /// Fails if the node has exited by itself, or has panicked.
    pub fn check_process(&mut self) -> Result<()> {
        let Some(process) = &mut self.process else { return Ok(()) };
        process.alive()?;
        ensure!(!process.log().contains("panicked at"), "node {} has panicked", self.name());
        Ok(())
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = match self.log_span {
                LogSpan::LastStart => self.log(),
                LogSpan::AllStarts => tail_of(&self.log()),
            };
            eprintln!("the log of {} in {}:\n{log}", self.name(), self.directory.display());
        }
    }
}

pub(super) fn temporary_directory(mode: u32) -> Result<Arc<TempDir>> {
    let directory = tempfile::Builder::new().prefix("roost-test").tempdir()?;
    fs::set_permissions(directory.path(), Permissions::from_mode(mode))?;
    Ok(Arc::new(directory))
}

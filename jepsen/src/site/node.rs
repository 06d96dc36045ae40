//! Controls one `roost serve` process on its own host.
//!
//! The site's supervisor polls each node, so an unexpected exit is detected and the node is restarted.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use nix::sys::signal::Signal;
use testkit::process::{chown_to_server, tail_of};
use testkit::roost::is_ready;
use testkit::wait;

use super::layout::{HTTP, IMAP, LMTP, PEER, POP3, name};
use super::machine::{Host, NodeAdminCli, NodeMachine, Process};
use crate::filesystems::{Mount, Servers};
use crate::hosts::{HostNumber, disk::Disk, tool};
use crate::lab::{Lab, MOUNT_POINT};
use crate::server::Ports;
use crate::slow_volume::{self, SlowDirectory};

pub use super::machine::faketime;

/// `limits.drain_timeout`. A node that is unplugged while it stops cannot close its client sessions, and may
/// wait this long.
pub(super) const DRAIN: Duration = Duration::from_secs(15);
/// Time allowed after SIGTERM for the handover (11 s), the drain timeout and a final sync.
const STOP_TIMEOUT: Duration = Duration::from_secs(40);
const SLOW_SYNC: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct Node {
    /// The zero-based number of the node's site.
    pub site: HostNumber,
    pub number: HostNumber,
    dir: PathBuf,
    place: NodeMachine,
    /// The host's own mount of the mail volume, on a distributed filesystem.
    mount: Option<Mount>,
    process: Option<Process>,
    paused: bool,
}

impl Node {
    /// Creates a node that runs in its own network namespace.
    pub fn new(
        (site, number): (HostNumber, HostNumber),
        all: &Path,
        run: &str,
        clock_ahead_s: u64,
        disk_bytes: u64,
    ) -> anyhow::Result<Self> {
        let dir = Self::dir(site, number, all)?;
        let place = NodeMachine::Host(Host::make(number, &dir, run, clock_ahead_s, disk_bytes)?);
        Ok(Self { site, number, dir, place, mount: None, process: None, paused: false })
    }

    /// Creates a node that runs in the guest with the same number.
    pub fn in_guest(number: HostNumber, all: &Path, lab: &Arc<Lab>) -> anyhow::Result<Self> {
        let (dir, place) = (Self::dir(0, number, all)?, NodeMachine::Guest(number, Arc::clone(lab)));
        let node = Self { site: 0, number, dir, place, mount: None, process: None, paused: false };
        let state = node.state();
        let line = format!("mkdir -p {0} && chown nobody {0}", state.display());
        lab.client(number)?.shell(&line, STOP_TIMEOUT)?;
        Ok(node)
    }

    fn dir(site: HostNumber, number: HostNumber, all: &Path) -> anyhow::Result<PathBuf> {
        let dir = all.join(name(site, number));
        fs::create_dir_all(&dir)?;
        chown_to_server(&dir)?;
        Ok(dir)
    }

    /// The node's configured name, such as `a1`.
    pub fn name(&self) -> String {
        name(self.site, self.number)
    }

    /// The path of `state_dir`, as the node sees it.
    pub fn state(&self) -> PathBuf {
        self.place.state()
    }

    /// The mail root, as the node sees it. `shared` is the root for nodes without a mount of their own.
    pub fn mail(&self, shared: &Path) -> PathBuf {
        self.mount.as_ref().map_or_else(|| self.place.mail(shared), Mount::mail)
    }

    /// Puts the mail root on this node's own mount of a distributed filesystem.
    pub(super) fn mount(&mut self, servers: &Servers) -> anyhow::Result<()> {
        self.mount = Some(servers.mount(self.number)?);
        Ok(())
    }

    /// Gives the node a mount of its own for the mail root `shared`, so that a fault can strike it alone. If it
    /// `can_be_slow`, its syncs there are slow while [`Self::slow_switch`] exists.
    pub(super) fn bind_mail(&mut self, shared: &Path, can_be_slow: bool) -> anyhow::Result<()> {
        let path = self.dir.join("mail");
        fs::create_dir(&path)?;
        chown_to_server(&path)?;
        self.shell(&format!("mount --bind {} {}", shared.display(), path.display()))?;

        let switch = self.slow_switch();
        let NodeMachine::Host(host) = &mut self.place else { bail!("a guest has its own mount") };
        if can_be_slow {
            let slow = SlowDirectory { path: path.clone(), call: Duration::ZERO, sync: SLOW_SYNC };
            host.wrapper = vec!["env".to_owned(), format!("DELAY_WHILE={}", switch.display())];
            host.wrapper.extend(slow_volume::wrapper(&self.dir, &[slow])?);
        }
        host.own_mail = Some(path);
        Ok(())
    }

    /// Where the node has its own mount of the mail root, as it sees it.
    pub(crate) fn mail_mount(&self) -> PathBuf {
        match &self.place {
            NodeMachine::Host(_) => self.dir.join("mail"),
            NodeMachine::Guest(..) => MOUNT_POINT.into(),
        }
    }

    pub(crate) fn user_database(&self) -> PathBuf {
        self.dir.join("users.db")
    }

    pub(crate) fn slow_switch(&self) -> PathBuf {
        self.dir.join("slow")
    }

    /// Runs a line as root, with the mounts that the node sees.
    pub(crate) fn shell(&self, line: &str) -> anyhow::Result<()> {
        match &self.place {
            NodeMachine::Host(_) => tool("sh", ["-c", line]).map(drop),
            NodeMachine::Guest(number, lab) => lab.client(*number)?.shell(line, STOP_TIMEOUT).map(drop),
        }
    }

    /// Prints what the threads in the node's guest wait for, and which requests its NFS client still sends. That tells a
    /// hang in the kernel from one in the node.
    pub(crate) fn print_guest_calls(&self) {
        const SCRIPT: &str = r"
            for task in $(grep -slE '^State:.[DR]' /proc/[0-9]*/task/*/status | sed s/status//); do
                cat ${task}comm ${task}stack || true
            done
            cat /proc/self/mountstats > /run/mountstats; sleep 2
            diff /run/mountstats /proc/self/mountstats || true";

        let NodeMachine::Guest(number, lab) = &self.place else { return };
        match lab.client(*number).and_then(|guest| guest.shell(SCRIPT, STOP_TIMEOUT)) {
            Ok(calls) => eprintln!("--- the calls in guest {number}:\n{calls}"),
            Err(error) => eprintln!("cannot list the calls in guest {number}: {error:#}"),
        }
    }

    /// Ends the node's own mount, if it has one. The node must be killed next, and is paused until then so that
    /// it cannot react. Killing it first would flush its files.
    pub(crate) fn cut_mount_power(&mut self) -> anyhow::Result<()> {
        self.pause();
        self.mount.as_mut().map_or(Ok(()), Mount::cut_power)
    }

    pub(crate) fn boot_mount(&mut self) -> anyhow::Result<()> {
        self.mount.as_mut().map_or(Ok(()), Mount::boot)
    }

    /// The node's state disk. Fails for a node in a guest.
    pub fn disk(&self) -> anyhow::Result<&Disk> {
        match &self.place {
            NodeMachine::Host(host) => Ok(&host.disk),
            NodeMachine::Guest(..) => bail!("the harness cannot control a guest's disk"),
        }
    }

    pub fn disk_mut(&mut self) -> anyhow::Result<&mut Disk> {
        match &mut self.place {
            NodeMachine::Host(host) => Ok(&mut host.disk),
            NodeMachine::Guest(..) => bail!("the harness cannot control a guest's disk"),
        }
    }

    /// Power-cycles the state disk. The node must be down.
    pub fn power_cycle(&mut self) -> anyhow::Result<()> {
        let disk = self.disk_mut()?;
        disk.cut_power()?;
        disk.boot()
    }

    pub fn config(&self) -> PathBuf {
        self.dir.join("roost.toml")
    }

    pub fn socket(&self) -> PathBuf {
        self.place.socket()
    }

    pub fn address(&self) -> Ipv4Addr {
        self.place.address(self.number)
    }

    pub fn imap(&self) -> SocketAddr {
        self.at(IMAP)
    }

    pub fn pop3(&self) -> SocketAddr {
        self.at(POP3)
    }

    pub fn lmtp(&self) -> SocketAddr {
        self.at(LMTP)
    }

    /// The node has no listeners for ManageSieve and IMAPS, so those have port 0.
    pub(crate) fn ports(&self) -> Ports {
        Ports {
            imap: self.imap(),
            pop3: self.pop3(),
            lmtp: self.lmtp(),
            managesieve: self.at(0),
            imaps: self.at(0),
            admin_http: self.at(HTTP),
            peer: self.at(PEER),
        }
    }

    fn at(&self, port: u16) -> SocketAddr {
        (self.address(), port).into()
    }

    pub fn is_ready(&self) -> bool {
        is_ready(self.at(HTTP))
    }

    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Starts the node without waiting for it to become ready.
    pub fn start(&mut self) -> anyhow::Result<()> {
        if self.is_running() {
            return Ok(());
        }
        self.process = Some(self.place.start(&self.config())?);
        self.paused = false;
        Ok(())
    }

    /// Returns a handle that runs admin commands on the node's host.
    pub(super) fn admin_cli(&self) -> NodeAdminCli {
        self.place.admin_cli()
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) {
        self.signal(Signal::SIGKILL);
        if let Some(process) = self.process.take() {
            process.reap();
        }
    }

    /// Forgets the process after its guest was powered off, since no exit status will arrive.
    pub fn forget_process(&mut self) {
        self.process = None;
    }

    /// Sends SIGTERM. Fails if the node does not exit in time, or if it was ready and exits with an error.
    pub fn stop(&mut self) -> anyhow::Result<()> {
        let served = self.is_ready();
        self.signal(Signal::SIGTERM);
        let Some(mut process) = self.process.take() else { return Ok(()) };
        let ended = wait::promptly(STOP_TIMEOUT, || process.poll_exit().transpose());
        let Some(status) = ended.transpose()? else {
            self.place.signal(&process, Signal::SIGKILL);
            process.reap();
            bail!("node {} did not stop within {STOP_TIMEOUT:?} of SIGTERM", self.number);
        };
        if served && !status.success() {
            bail!("node {} stopped with {status}", self.number);
        }
        Ok(())
    }

    pub fn pause(&mut self) {
        self.paused = true;
        self.signal(Signal::SIGSTOP);
    }

    pub fn resume(&mut self) {
        self.paused = false;
        self.signal(Signal::SIGCONT);
    }

    fn signal(&self, signal: Signal) {
        if let Some(process) = &self.process {
            self.place.signal(process, signal);
        }
    }

    /// Returns the exit status if the node has exited on its own.
    pub fn poll_exit(&mut self) -> anyhow::Result<Option<ExitStatus>> {
        let Some(process) = &mut self.process else { return Ok(None) };
        let status = process.poll_exit()?;
        if status.is_some() {
            self.process = None;
        }
        Ok(status)
    }

    /// Sets the offset of the node's wall clock. The change takes effect within a second.
    pub fn shift_clock(&self, seconds: i64) -> anyhow::Result<()> {
        let NodeMachine::Host(host) = &self.place else { bail!("cannot shift a guest's clock") };
        // Write in place instead of renaming, because libfaketime holds the file open.
        fs::write(host.clock(), format!("{seconds:+}s\n")).context("cannot shift the clock")
    }

    /// Sets the binary that the node runs from its next start.
    pub fn install(&mut self, roost: &Path) -> anyhow::Result<()> {
        let NodeMachine::Host(host) = &mut self.place else {
            bail!("guests run the server that ROOST_BIN names")
        };
        roost.clone_into(&mut host.roost);
        Ok(())
    }

    /// Simulates a reboot by setting the monotonic clock offset for the next start.
    pub fn boot_at(&mut self, clock_ahead_s: u64) {
        if let NodeMachine::Host(host) = &mut self.place {
            host.clock_ahead_s = clock_ahead_s;
        }
    }

    pub fn log(&self) -> String {
        let log = fs::read(self.place.log()).unwrap_or_default();
        String::from_utf8_lossy(&log).into_owned()
    }

    pub fn log_tail(&self) -> String {
        tail_of(&self.log())
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
        if let NodeMachine::Host(Host { own_mail: Some(path), .. }) = &self.place {
            let _kept_while_mounted = tool("umount", ["--lazy".as_ref(), path.as_os_str()]);
        }
    }
}

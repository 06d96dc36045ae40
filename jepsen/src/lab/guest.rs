//! A guest: a user-mode Linux kernel with its own disk, address and caches.
//!
//! Invariants:
//! - The disk persists across a power-off. Synced data survives, and data that was only cached is lost.
//! - No guest process outlives the harness.

use std::fs::{self, File, OpenOptions};
use std::net::Ipv4Addr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::{Mutex, MutexGuard};
use testkit::wait;

use super::FileServer;
use super::agent::{PORT, Request};
use super::packages::Tools;
use super::process::GuestProcess;
use crate::external::ProgramOutput;
use crate::hosts::network::tap_name;
use crate::hosts::{HostNumber, run_line, tool};

const INIT: &str = include_str!("guest-init");
const GANESHA_CONF: &str = include_str!("ganesha.conf");
const UP_WITHIN: Duration = Duration::from_secs(90);
const GONE_WITHIN: Duration = Duration::from_secs(20);
const MEMORY_MIB: u32 = 384;
/// The NFSv4 lease and grace period, in seconds. Production servers use 90.
const LEASE_S: u32 = 10;
pub(super) const EXPORT: &str = "/srv/export";
const EXPORT_OPTIONS: &str = "no_subtree_check,no_root_squash,insecure,fsid=0";
const CONSOLE_SHOWN: usize = 3_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Server,
    Client,
}

impl Role {
    fn modules(self) -> &'static [&'static str] {
        match self {
            Self::Server => &["overlay", "nfsd"],
            Self::Client => &["overlay", "nfsv3", "nfsv4", "autofs4", "sch_netem"],
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Client => "client",
        }
    }

    /// The disk size, kept small so that tests can fill the disk.
    fn disk_mib(self) -> u64 {
        match self {
            Self::Server => 768,
            Self::Client => 192,
        }
    }
}

/// The access and durability mode of the NFS export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Export {
    Normal,
    ReadOnly,
    /// The server acknowledges writes before they are on disk, even if the client requests a sync.
    Async,
}

impl Export {
    fn options(self) -> &'static str {
        match self {
            Self::Normal => "rw,sync",
            Self::ReadOnly => "ro,sync",
            Self::Async => "rw,async",
        }
    }
}

/// Settings shared by all guests of a lab.
#[derive(Clone, Debug)]
pub(super) struct LabSettings {
    pub(super) file_server: FileServer,
    /// The lab's root directory.
    pub(super) dir: PathBuf,
    pub(super) tools: Tools,
    /// Host directories that are visible in guests at the same path.
    pub(super) seen: Vec<PathBuf>,
}

impl LabSettings {
    pub(super) fn share(&self) -> PathBuf {
        self.dir.join("share")
    }

    pub(super) fn memory(&self) -> PathBuf {
        self.dir.join("memory")
    }

    fn init(&self) -> PathBuf {
        self.dir.join("guest-init")
    }

    pub(super) fn write(&self) -> anyhow::Result<()> {
        for dir in [self.share(), self.memory()] {
            fs::create_dir_all(dir)?;
        }
        let mut init =
            OpenOptions::new().create(true).truncate(true).write(true).mode(0o755).open(self.init())?;
        std::io::Write::write_all(&mut init, INIT.as_bytes())?;
        fs::write(self.share().join("ganesha.conf"), GANESHA_CONF.replace("@LEASE@", &LEASE_S.to_string()))?;
        tool("mount", ["-t".as_ref(), "tmpfs".as_ref(), "tmpfs".as_ref(), self.memory().as_os_str()])?;
        Ok(())
    }
}

#[derive(Debug)]
pub struct Guest {
    number: HostNumber,
    role: Role,
    common: LabSettings,
    child: Mutex<Option<Child>>,
}

impl Guest {
    /// Creates the guest's disk image and tap interface.
    pub(super) fn make(number: HostNumber, role: Role, common: &LabSettings) -> anyhow::Result<Self> {
        let guest = Self { number, role, common: common.clone(), child: Mutex::default() };
        fs::create_dir_all(guest.dir())?;
        let image = guest.image();
        File::create(&image)?.set_len(role.disk_mib() << 20)?;
        let options = ["-q", "-m", "0", "-F", "-E", "lazy_itable_init=1,nodiscard"].map(AsRef::as_ref);
        tool("mkfs.ext4", options.into_iter().chain([image.as_os_str()]))?;
        let (tap, gateway) = (guest.tap(), guest.gateway());
        run_line(&format!("ip tuntap add dev {tap} mode tap"))?;
        run_line(&format!("ip addr add {gateway}/24 dev {tap}"))?;
        run_line(&format!("ip link set {tap} up"))?;
        Ok(guest)
    }

    fn dir(&self) -> PathBuf {
        self.common.dir.join(format!("guest{}", self.number))
    }

    /// The path of the guest's disk image.
    pub fn image(&self) -> PathBuf {
        self.dir().join("disk.img")
    }

    fn console(&self) -> PathBuf {
        self.dir().join("console")
    }

    fn tap(&self) -> String {
        tap_name(self.number)
    }

    pub fn address(&self) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, self.number, 2)
    }

    /// The harness's address on this guest's private subnet.
    fn gateway(&self) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, self.number, 1)
    }

    fn process(&self) -> MutexGuard<'_, Option<Child>> {
        self.child.lock()
    }

    pub fn is_on(&self) -> bool {
        self.process().is_some()
    }

    /// Starts the guest without waiting for it to boot.
    pub fn boot(&self) -> anyhow::Result<()> {
        let mut process = self.process();
        if process.is_some() {
            return Ok(());
        }
        let (dir, common) = (self.dir(), &self.common);
        fs::write(dir.join("env"), self.settings()?)?;
        // A killed guest leaves files that mark it as running.
        let _none = fs::remove_dir_all(dir.join("umid"));
        let console = File::create(self.console())?;
        // Use a PID namespace, so that killing its first process kills all the guest's threads.
        let mut command = Command::new("unshare");
        command.args(["--pid", "--fork", "--kill-child=SIGKILL", "--"]).arg(common.tools.kernel());
        command.args([
            &format!("mem={MEMORY_MIB}M"),
            "umid=umid",
            &format!("uml_dir={}/", dir.display()),
            "root=none",
            "rootfstype=hostfs",
            "rootflags=/",
            "ro",
            &format!("init={}", common.init().display()),
            &format!("LAB_ENV={}/env", dir.display()),
            "con=null",
            "con0=null,fd:1",
            // Without gro, large frames between guests are lost.
            &format!("vec0:transport=tap,ifname={},depth=64,gro=1", self.tap()),
            &format!("ubd0={}", self.image().display()),
        ]);
        command.env("TMPDIR", common.memory()).stdin(Stdio::null());
        command.envs(common.tools.preloaded.iter().map(|library| ("LD_PRELOAD", library)));
        command.stdout(console.try_clone()?).stderr(console);
        *process = Some(command.spawn().context("cannot start the guest")?);
        Ok(())
    }

    fn settings(&self) -> anyhow::Result<String> {
        let tools = &self.common.tools;
        let path = |path: &Path| path.display().to_string();
        let agent = std::env::current_exe()?;
        let mut seen: Vec<String> = self.common.seen.iter().map(|dir| path(dir)).collect();
        seen.extend([path(&tools.root), path(agent.parent().context("no directory")?)]);
        let settings = [
            ("NAME", format!("a{}", self.number)),
            ("ROLE", self.role.name().to_owned()),
            ("FILE_SERVER", self.common.file_server.name().to_owned()),
            ("ADDRESS", self.address().to_string()),
            ("GATEWAY", self.gateway().to_string()),
            ("TOOLS", path(&tools.root)),
            ("MODULES", path(&tools.modules)),
            ("AGENT", path(&agent)),
            ("SHARE", path(&self.common.share())),
            ("SEE", seen.join(" ")),
            ("INSMOD", tools.module_load_order(self.role.modules())?.join(" ")),
            ("LEASE", LEASE_S.to_string()),
            ("EXPORT", format!("{},{EXPORT_OPTIONS}", Export::Normal.options())),
            ("ARGUMENTS_lockd", format!("nlm_grace_period={LEASE_S}")),
        ];
        Ok(settings.map(|(name, value)| format!("export {name}='{value}'\n")).concat())
    }

    /// Waits until the guest accepts commands.
    pub fn wait_up(&self) -> anyhow::Result<()> {
        let up = wait::until(UP_WITHIN, || match self.process().as_mut().map(Child::try_wait) {
            Some(Ok(None)) if self.console_output().contains("Kernel panic") => Some(Err("it panicked")),
            Some(Ok(None)) => self.run(&["true"]).is_ok().then_some(Ok(())),
            Some(Ok(Some(_)) | Err(_)) | None => Some(Err("it exited")),
        });
        let why = match up {
            Some(Ok(())) => return Ok(()),
            Some(Err(why)) => why,
            None => "it does not answer",
        };
        let output = self.console_output();
        let tail = output.get(output.len().saturating_sub(CONSOLE_SHOWN)..).unwrap_or(&output);
        bail!("guest {} did not come up: {why}; its console ends:\n{tail}", self.number)
    }

    fn console_output(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.console()).unwrap_or_default()).into_owned()
    }

    /// Kills the guest without a shutdown, like a power failure.
    pub fn power_off(&self) -> anyhow::Result<()> {
        let mut process = self.process();
        let Some(mut child) = process.take() else { return Ok(()) };
        let kernel = kernel_of(child.id());
        child.kill()?;
        let _reaped = child.wait();
        // The kernel process holds the disk image and the tap interface until it exits.
        let gone = wait::until(GONE_WITHIN, || kernel.is_none_or(|kernel| !is_alive(kernel)).then_some(()));
        gone.with_context(|| format!("guest {} did not exit after SIGKILL", self.number))
    }

    /// Freezes the whole guest, including its kernel.
    pub fn pause(&self) -> anyhow::Result<()> {
        self.signal(Signal::SIGSTOP)
    }

    pub fn resume(&self) -> anyhow::Result<()> {
        self.signal(Signal::SIGCONT)
    }

    fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let process = self.process();
        let kernel = process.as_ref().and_then(|child| kernel_of(child.id())).context("the guest is off")?;
        kill(kernel, signal).with_context(|| format!("cannot send {signal}"))
    }

    /// Starts a command whose output goes to the file `log` in the shared directory.
    pub fn start(&self, words: &[String], directory: &Path, log: &str) -> anyhow::Result<GuestProcess> {
        let log = Some(Path::new("/run/share").join(log));
        let request =
            Request { words: words.to_vec(), directory: directory.to_owned(), input: String::new(), log };
        GuestProcess::start((self.address(), PORT).into(), &request)
    }

    /// Runs a command to completion, with a timeout of 30 seconds.
    pub fn run(&self, words: &[&str]) -> anyhow::Result<ProgramOutput> {
        self.run_with(words, "", Duration::from_secs(30))
    }

    pub fn run_with(&self, words: &[&str], input: &str, timeout: Duration) -> anyhow::Result<ProgramOutput> {
        let words_owned = words.iter().map(|word| (*word).to_owned()).collect();
        let request =
            Request { words: words_owned, directory: "/".into(), input: input.to_owned(), log: None };
        let ran =
            GuestProcess::start((self.address(), PORT).into(), &request).and_then(|run| run.finish(timeout));
        ran.with_context(|| format!("{words:?} in guest {}", self.number))
    }

    /// Runs a shell command and returns its output. A non-zero exit status is an error.
    pub fn shell(&self, line: &str, timeout: Duration) -> anyhow::Result<String> {
        let ran = self.run_with(&["sh", "-ec", line], "", timeout)?;
        ensure!(
            ran.status.success(),
            "`{line}` in guest {}: {} {}",
            self.number,
            ran.status,
            ran.combined_output().trim()
        );
        Ok(String::from_utf8_lossy(&ran.stdout).into_owned())
    }

    /// Changes the export mode. Call this only on the file server.
    pub(super) fn export(&self, how: Export) -> anyhow::Result<()> {
        let line = format!("exportfs -o {},{EXPORT_OPTIONS} '*:{EXPORT}' && exportfs -f", how.options());
        self.shell(&line, Duration::from_secs(30)).map(drop)
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        let _gone = self.power_off();
    }
}

/// Returns the guest's kernel process, which is the child of `unshare`.
fn kernel_of(parent: u32) -> Option<Pid> {
    let children = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).ok()?;
    children.split_whitespace().next()?.parse().ok().map(Pid::from_raw)
}

/// Whether a process is running. A zombie is treated as dead, because it holds no resources.
fn is_alive(process: Pid) -> bool {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    let state = stat.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next());
    state.is_some_and(|state| !matches!(state, 'Z' | 'X'))
}

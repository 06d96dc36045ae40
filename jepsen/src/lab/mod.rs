//! The NFS lab: a file server and its clients, each with its own Linux kernel and caches. It boots in a few
//! seconds and needs neither KVM nor VM images.
//!
//! Each guest is a user-mode Linux process. It mounts this machine's root read-only, so local builds run
//! there at the same path. The harness routes between guests and can cut each direction separately. Traffic
//! between the harness and a guest is never cut.
//!
//! Invariants:
//! - The export is mounted with the kernel's default options: caching is on, and the mount is hard.
//! - The lab runs in private namespaces and leaves nothing behind, however it ends.
//! - Clients mount the export at [`MOUNT_POINT`]. Each guest's local disk is at [`DISK`].

pub mod agent;
mod guest;
mod packages;
mod process;
mod processor;
pub mod renames;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use clap::ValueEnum;
use testkit::wait;

use crate::external::find;
use crate::hosts::{self, HostNumber, MissingPrerequisite, network::Network};
use guest::{EXPORT, LabSettings, Role};

pub use guest::{Export, Guest};
pub use process::GuestProcess;

pub const MOUNT_POINT: &str = "/mnt/nfs";
/// The directory of the automounted homes.
pub const AUTOMOUNTED: &str = "/mnt/homes";
pub const DISK: &str = "/srv/disk";
/// The host number of the file server.
pub const SERVER: HostNumber = 0;
/// Time allowed for a client to retry after a partition or a server pause. It is long because of TCP backoff.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(180);

/// A version of NFS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Version {
    #[value(name = "3")]
    V3,
    #[value(name = "4.2")]
    V4_2,
}

impl Version {
    pub fn name(self) -> &'static str {
        match self {
            Self::V3 => "3",
            Self::V4_2 => "4.2",
        }
    }

    /// The path to mount. NFSv4 paths are relative to the export.
    fn path(self) -> &'static str {
        match self {
            Self::V3 => EXPORT,
            Self::V4_2 => "/",
        }
    }
}

/// The program that serves the export.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum FileServer {
    /// The NFS server of Linux
    Kernel,
    /// NFS-Ganesha, with its VFS backend
    Ganesha,
}

impl FileServer {
    pub fn name(self) -> &'static str {
        match self {
            Self::Kernel => "kernel",
            Self::Ganesha => "ganesha",
        }
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        // Unmount lazily, because the guests use the tmpfs until they exit.
        let _gone = hosts::tool("umount", ["-l".as_ref(), self.common.memory().as_os_str()]);
    }
}

fn automounter_log(client: &Guest) -> String {
    format!("automount-{}.log", client.address())
}

/// Returns the first missing prerequisite for a lab, if any.
pub fn missing() -> Option<MissingPrerequisite> {
    const TOOLS: [(&str, &str); 2] = [("apt-get", "apt"), ("dpkg", "dpkg")];
    if std::env::consts::ARCH != "x86_64" {
        return Some(MissingPrerequisite::Privilege("guests require x86_64".to_owned()));
    }
    if !Path::new("/dev/net/tun").exists() {
        return Some(MissingPrerequisite::Privilege("no /dev/net/tun".to_owned()));
    }
    let compiler = processor::needs_shim().then_some(&processor::COMPILER);
    let tool = TOOLS.iter().chain(compiler).find(|(tool, _)| find(tool).is_none());
    tool.map(|(tool, package)| MissingPrerequisite::Tool(tool, package)).or_else(hosts::missing)
}

/// Downloads the guests' packages unless they are cached. Must run outside the private namespaces.
pub fn fetch() -> anyhow::Result<()> {
    packages::fetch()
}

/// A running lab.
#[derive(Debug)]
pub struct Lab {
    common: LabSettings,
    version: Version,
    server: Guest,
    clients: Vec<Guest>,
    has_automounter: bool,
}

impl Lab {
    /// Boots a file server and clients that mount its export. The directories in `seen` are visible in guests
    /// at the same path.
    pub fn make(
        clients: HostNumber,
        version: Version,
        file_server: FileServer,
        dir: &Path,
        seen: Vec<PathBuf>,
    ) -> anyhow::Result<(Self, Network)> {
        if file_server == FileServer::Ganesha {
            crate::filesystems::programs::overlay()?;
        }

        let common = LabSettings { file_server, dir: dir.join("lab"), tools: packages::tools()?, seen };
        std::fs::create_dir_all(&common.dir)?;
        common.write()?;
        hosts::run_line("ip link set lo up")?;
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").context("cannot forward between guests")?;
        let server = Guest::make(SERVER, Role::Server, &common)?;
        let clients: anyhow::Result<Vec<Guest>> =
            (1..=clients).map(|number| Guest::make(number, Role::Client, &common)).collect();
        let lab = Self { common, version, server, clients: clients?, has_automounter: false };
        for guest in lab.guests() {
            guest.boot()?;
        }
        for guest in lab.guests() {
            guest.wait_up()?;
        }
        for client in &lab.clients {
            lab.mount(client)?;
        }
        lab.align_pids()?;
        let last = HostNumber::try_from(lab.clients.len()).context("too many clients")?;
        Ok((lab, Network::forwarded(SERVER..=last)))
    }

    /// Makes the next process id equal on all clients, as it would be on cloned machines.
    fn align_pids(&self) -> anyhow::Result<()> {
        let next = |client: &Guest| Ok(client.shell("echo $$", RECONNECT_TIMEOUT)?.trim().parse::<u32>()?);
        let numbers: anyhow::Result<Vec<u32>> = self.clients.iter().map(next).collect();
        let numbers = numbers?;
        let limit = numbers.iter().max().copied().unwrap_or_default();
        for (client, number) in self.clients.iter().zip(numbers) {
            let line = format!("for _ in $(seq {}); do (:); done", limit - number);
            client.shell(&line, RECONNECT_TIMEOUT)?;
        }
        Ok(())
    }

    fn guests(&self) -> impl Iterator<Item = &Guest> {
        std::iter::once(&self.server).chain(&self.clients)
    }

    pub fn version(&self) -> Version {
        self.version
    }

    pub fn server(&self) -> &Guest {
        &self.server
    }

    pub fn client(&self, number: HostNumber) -> anyhow::Result<&Guest> {
        let client = self.clients.get(usize::from(number).wrapping_sub(1));
        client.with_context(|| format!("the lab has no client {number}"))
    }

    /// Returns the host path of a file in the directory shared with the guests.
    pub fn shared(&self, name: &str) -> PathBuf {
        self.common.share().join(name)
    }

    fn mount(&self, client: &Guest) -> anyhow::Result<()> {
        let (version, from) = (self.version.name(), self.server.address());
        let path = self.version.path();
        let line = format!("mount.nfs {from}:{path} {MOUNT_POINT} -o vers={version}");
        let mut last = Ok(String::new());
        let done = wait::until(RECONNECT_TIMEOUT, || {
            last = client.shell(&line, RECONNECT_TIMEOUT);
            last.is_ok().then_some(())
        });
        last.and_then(|_| done.context("the file server does not respond"))
            .context("the export can't be mounted")?;
        if self.has_automounter { self.start_automounter(client) } else { Ok(()) }
    }

    /// Creates the homes `user0` and so on, which each client mounts below [`AUTOMOUNTED`] while they are in use.
    pub fn automount_homes(&mut self, count: usize) -> anyhow::Result<()> {
        let homes: String = (0..count).map(|number| format!(" {EXPORT}/homes/user{number}")).collect();
        self.server.shell(&format!("mkdir -p{homes} && chown nobody{homes}"), RECONNECT_TIMEOUT)?;

        self.has_automounter = true;
        self.clients.iter().try_for_each(|client| self.start_automounter(client))
    }

    /// A home expires after a second. The automounter looks for its modules and for `mount.nfs` at fixed paths.
    fn start_automounter(&self, client: &Guest) -> anyhow::Result<()> {
        let tools = self.common.tools.root.display();
        let homes = Path::new(self.version.path()).join("homes/&");
        let map = format!("* -vers={} {}:{}", self.version.name(), self.server.address(), homes.display());
        let line = format!(
            "for d in /usr/lib/x86_64-linux-gnu /usr/sbin; do \
               mount -t overlay -o lowerdir=$d:{tools}$d$([ $d != /usr/sbin ] || echo :{tools}/sbin) overlay $d; \
             done; \
             echo '{AUTOMOUNTED} /etc/auto.homes --timeout=1 --negative-timeout=1' > /etc/auto.master; \
             echo '{map}' > /etc/auto.homes; \
             setsid automount --foreground --verbose >> /run/share/{log} 2>&1 & \
             until grep -q ' {AUTOMOUNTED} autofs' /proc/mounts; do sleep 0.1; done",
            log = automounter_log(client),
        );
        client.shell(&line, RECONNECT_TIMEOUT).map(drop)
    }

    /// How often a home has expired on any client.
    pub fn expired_homes(&self) -> anyhow::Result<usize> {
        let count = |client| {
            Ok(std::fs::read_to_string(self.shared(&automounter_log(client)))?.matches("expired /").count())
        };
        self.clients.iter().map(count).sum()
    }

    /// The homes that are mounted, each with its client's address.
    pub fn mounted_homes(&self) -> anyhow::Result<Vec<String>> {
        let mut mounted = Vec::new();
        for client in &self.clients {
            let table = client.shell("cat /proc/mounts", RECONNECT_TIMEOUT)?;
            let points = table.lines().filter_map(|line| line.split(' ').nth(1)?.strip_prefix(AUTOMOUNTED));
            mounted.extend(
                points.filter(|home| !home.is_empty()).map(|home| format!("{}{home}", client.address())),
            );
        }
        Ok(mounted)
    }

    /// Boots a guest that is off, and mounts the export if it is a client.
    pub fn boot(&self, guest: &Guest) -> anyhow::Result<()> {
        guest.boot()?;
        guest.wait_up()?;
        if std::ptr::eq(guest, &self.server) { Ok(()) } else { self.mount(guest) }
    }

    pub fn boot_if_off(&self, guest: &Guest) -> anyhow::Result<()> {
        if guest.is_on() { Ok(()) } else { self.boot(guest) }
    }

    /// Changes the export mode until the file server next boots.
    pub fn export(&self, how: Export) -> anyhow::Result<()> {
        self.server.export(how)
    }

    /// Waits until every client can write to the export.
    pub fn wait_writable(&self) -> anyhow::Result<()> {
        for client in &self.clients {
            let line = format!("echo > {MOUNT_POINT}/answers-{}", client.address());
            let answers = wait::until(RECONNECT_TIMEOUT, || client.shell(&line, RECONNECT_TIMEOUT).ok());
            answers.with_context(|| format!("the file server does not answer {}", client.address()))?;
        }
        Ok(())
    }
}

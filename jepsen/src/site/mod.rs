//! Runs up to three multi-node sites under client load and faults. Each node has its own host, and the nodes
//! of a site share a mail root. The sites replicate the same accounts.
//!
//! After the faults are healed, a run checks that:
//! - every node serves again and soon acknowledges deliveries (J7);
//! - deliveries with an unknown outcome succeed when retried;
//! - all nodes at all sites show the same mail;
//! - the whole history passes the checkers.
//!
//! The seed determines the actions and durations of clients and nemeses, but not the scheduling of threads
//! and packets.

mod automounts;
pub mod bystanders;
mod clients;
pub(crate) mod commands;
mod digests;
mod final_read;
pub(crate) mod layout;
mod length;
mod machine;
pub mod neighbours;
mod new_accounts;
pub mod newcomers;
pub mod node;
pub(crate) mod node_watch;
mod paged;
pub mod rollback;
mod run;
pub mod run_list;
pub mod takeover;
pub mod trees;
mod uid_replies;
pub(crate) mod user_database;
pub mod versions;
mod visits;
pub(crate) mod volume_watch;
pub mod volumes;

use std::ops::Range;
use std::path::Path;
use std::process::ExitStatus;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use clap::{Args, ValueEnum};
use parking_lot::{Mutex, MutexGuard};
use tempfile::TempDir;
use testkit::wait;

use crate::filesystems::{Filesystem, Servers};
use crate::history::{Fault, Op, Outcome, Phase, Recorder};
use crate::hosts::disk::Disk;
use crate::hosts::name_servers::NameServers;
use crate::hosts::network::Network;
use crate::hosts::{self, HostNumber};
use crate::lab::{self, FileServer, Lab};
use crate::nemesis::{Kind, Testbed};
use crate::rng::SeedRng;
use crate::server::edge::Edge;
use crate::server::roost_binary;
use crate::storage::RunStorage;
use clients::{NodeEndpoints, SiteClients};
use node::Node;
use volumes::{Homes, Volume};

pub use run::{Report, run};

/// Delay before the supervisor restarts a node that has exited.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// How long a node may still exit after the fault that allowed it has ended. A node with a full disk first
/// waits for a quorum to hand over its accounts, and another node may be down at that time.
const EXIT_GRACE: Duration = Duration::from_secs(15);
/// The file to which the history is streamed.
const HISTORY: &str = "history.json";
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A client workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum SiteWorkload {
    /// Check that every acknowledged message exists exactly once
    Deliver,
    /// Check that UIDs are stable and that UIDNEXT and HIGHESTMODSEQ never decrease
    Uid,
    /// Check that acknowledged or observed keywords persist
    Flags,
    /// Check that one session holds a maildrop at a time and that deletions persist
    Pop3,
    /// Check that IDLE announces each message once and promptly, and survives planned moves
    Idle,
    /// Check that client caches resync correctly across nodes and sites
    Cache,
}

impl SiteWorkload {
    fn clients(self) -> usize {
        match self {
            Self::Deliver => 4,
            Self::Uid => 3,
            Self::Flags => 2,
            Self::Pop3 => 3,
            Self::Idle => 4,
            Self::Cache => 3,
        }
    }
}

/// The options of a run.
#[derive(Args, Clone, Debug)]
pub struct Options {
    /// Seed the clients and nemeses with this value
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Run the clients for this many seconds
    #[arg(long, default_value_t = 60)]
    pub seconds: u64,
    /// Then go on until this many changes and reads have succeeded
    #[arg(long, default_value_t = 0)]
    pub operations: usize,
    /// Also go on until each lane of faults has had this many episodes
    #[arg(long, default_value_t = 0)]
    pub episodes: u32,
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = SiteWorkload::value_variants().to_vec())]
    pub workloads: Vec<SiteWorkload>,
    /// Inject only these faults instead of all
    #[arg(long, value_enum, value_delimiter = ',')]
    pub nemeses: Vec<Kind>,
    /// Set `cluster.lease`, in seconds
    #[arg(long, value_parser = lease_seconds, default_value = "5s")]
    pub lease: u64,
    /// Run this many nodes per site
    #[arg(long, default_value_t = 3)]
    pub nodes: HostNumber,
    /// Set `cluster.voters`
    #[arg(long)]
    pub voters: Option<u8>,
    /// Run this many sites, with the same accounts and separate mail roots
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=3))]
    pub sites: HostNumber,
    #[arg(long, default_value_t = 6)]
    pub accounts: usize,
    /// Set `mail.format`
    #[arg(long, default_value = MAILDIR, value_parser = [MAILDIR, "mdbox", "sdbox", "objects"])]
    pub format: String,
    /// Keep the mail on this filesystem, with a mount for each node
    #[arg(long, value_enum, conflicts_with = "sites")]
    pub filesystem: Option<Filesystem>,
    /// Compress and encrypt the mail
    #[arg(long)]
    pub encrypt: bool,
    /// Connect the IMAP and POP3 clients through edges
    #[arg(long)]
    pub edges: bool,
    /// Make the last node an arbiter, which only votes
    #[arg(long, conflicts_with_all = ["edges", "sites"])]
    pub arbiter: bool,
    /// Make each partition of the sites two-way and this long, regardless of the seed; requires
    /// `--nemeses apart`
    #[arg(long, value_name = "SECONDS")]
    pub apart: Option<u64>,
    /// Fill the first account until its owner pages it to disk, before the faults begin
    #[arg(long)]
    pub paged: bool,
    /// Keep the run's directory even if the run passes
    #[arg(long)]
    pub keep: bool,
    /// If set, nodes run in guests that mount the mail root with this NFS version.
    #[arg(skip)]
    pub nfs: Option<lab::Version>,
    /// The server of an NFS run.
    #[arg(skip = FileServer::Kernel)]
    pub file_server: FileServer,
    /// The number of extra guests that mount the export but run no node.
    #[arg(skip)]
    pub neighbours: HostNumber,
    #[arg(skip = Homes::Spread)]
    pub homes: Homes,
    /// The value of `mail.observe`.
    #[arg(skip = OBSERVE.to_owned())]
    pub observe: String,
}

/// The default for `mail.observe`.
pub const OBSERVE: &str = "10s";
/// The default for `mail.format`.
pub const MAILDIR: &str = "maildir";

impl Options {
    /// Options for three nodes without workloads or faults, which the caller drives itself.
    pub fn without_faults(seed: u64, lease: u64, accounts: usize) -> Self {
        Self {
            seed,
            seconds: 0,
            operations: 0,
            episodes: 0,
            workloads: Vec::new(),
            nemeses: Vec::new(),
            lease,
            nodes: 3,
            voters: None,
            sites: 1,
            accounts,
            format: MAILDIR.to_owned(),
            filesystem: None,
            encrypt: false,
            edges: false,
            arbiter: false,
            apart: None,
            paged: false,
            keep: false,
            nfs: None,
            file_server: FileServer::Kernel,
            neighbours: 0,
            homes: Homes::OnRoot,
            observe: OBSERVE.to_owned(),
        }
    }

    fn has_names(&self) -> bool {
        self.nemeses.iter().any(|kind| kind.needs_names())
    }

    pub fn testbed(&self) -> Testbed {
        match self.nfs {
            Some(_) if self.file_server == FileServer::Ganesha => Testbed::Ganesha,
            Some(_) => Testbed::Guests,
            None if self.filesystem.is_some() => Testbed::Fuse,
            None if self.sites == 1 => Testbed::Hosts,
            None => Testbed::Sites,
        }
    }
}

fn lease_seconds(text: &str) -> Result<u64, String> {
    text.trim_end_matches('s').parse().map_err(|_| format!("{text} is not a number of seconds, such as 5s"))
}

/// A node and the state that the supervisor expects of it.
struct SupervisedNode {
    node: Mutex<Node>,
    /// True if the node was stopped deliberately.
    down: AtomicBool,
    /// Tracks whether a fault currently allows the node to exit.
    excuse: Mutex<ExitAllowance>,
}

#[derive(Default)]
struct ExitAllowance {
    held: u32,
    until: Option<Instant>,
}

/// The running sites.
pub struct Site {
    edges: Vec<Edge>,
    storage: RunStorage,
    pub(crate) network: Network,
    name_servers: Option<NameServers>,
    /// The number of nodes per site. The first site has the lowest node numbers.
    nodes_each: HostNumber,
    /// The NFS lab, if the nodes run in guests.
    lab: Option<Arc<Lab>>,
    seats: Vec<SupervisedNode>,
    /// The fixed length of a partition of the sites in seconds, from `--apart`.
    pub(crate) partition_seconds: Option<u64>,
    pub(crate) lease: Duration,
    arena: SiteClients,
    homes: Homes,
    /// The accounts of [`volume_watch`].
    watched: Range<usize>,
    /// Each site's mail volumes, or none with file servers. Declared before `dir`, so that they are unmounted
    /// before it is removed.
    mail: Mutex<Vec<Vec<Disk>>>,
    /// The servers of `--filesystem`. Declared after `seats`, so that they outlive the mounts.
    _servers: Option<Servers>,
    dir: TempDir,
}

/// While this guard exists, an exit of the node is not a violation.
pub(crate) struct ExitAllowedGuard<'a>(&'a SupervisedNode);

impl Drop for ExitAllowedGuard<'_> {
    fn drop(&mut self) {
        let mut excuse = self.0.excuse.lock();
        excuse.held = excuse.held.saturating_sub(1);
        excuse.until = Some(Instant::now() + EXIT_GRACE);
    }
}

impl Site {
    /// Bootstraps all sites and waits until every node is ready. Must run inside the private namespaces.
    pub fn start(options: &Options) -> anyhow::Result<Self> {
        Self::start_with_binary(options, None)
    }

    /// Like `start`, but runs the binary `roost`, if given, instead of the binary under test.
    fn start_with_binary(options: &Options, roost: Option<&Path>) -> anyhow::Result<Self> {
        anyhow::ensure!(options.sites == 1 || options.nfs.is_none(), "NFS runs support only one site");
        anyhow::ensure!(
            options.filesystem.is_none() || options.nfs.is_none(),
            "NFS runs take no --filesystem"
        );
        let dir = tempfile::Builder::new().prefix("jepsen-site-").tempdir()?;
        let run = dir
            .path()
            .file_name()
            .and_then(|name| name.to_str())
            .context("the run's directory has no UTF-8 name")?
            .to_owned();
        let (network, lab) = match options.nfs {
            None => (hosts::make(options.nodes * options.sites)?, None),
            Some(version) => {
                let (lab, network) = make_lab(options, version, dir.path())?;
                (network, Some(Arc::new(lab)))
            }
        };
        let name_servers = options.has_names().then(|| NameServers::start(dir.path())).transpose()?;
        let servers = options.filesystem.map(|kind| Servers::start(kind, dir.path())).transpose()?;
        let trees = if lab.is_none() && servers.is_none() { options.sites } else { 0 };
        let homes = Homes::of(options);
        let mail = (0..trees).map(|site| homes.make_disks(dir.path(), site));
        let mail = Mutex::new(mail.collect::<anyhow::Result<Vec<_>>>()?);
        let mut rng = SeedRng::substream(options.seed, 7);
        let nodes_each = options.nodes;
        let disk_bytes = if options.paged { paged::DISK_BYTES } else { machine::DISK_BYTES };
        let nodes: anyhow::Result<Vec<Node>> = (1..=nodes_each * options.sites)
            .map(|number| match &lab {
                None => {
                    let site = (number - 1) / nodes_each;
                    Node::new((site, number), dir.path(), &run, rng.below(10_000_000), disk_bytes)
                }
                Some(lab) => Node::in_guest(number, dir.path(), lab),
            })
            .collect();
        let mut nodes = nodes?;
        if let Some(servers) = &servers {
            for node in &mut nodes {
                node.mount(servers)?;
            }
        }
        if lab.is_none() && options.nemeses.iter().any(|kind| kind.needs_own_mounts()) {
            for node in &mut nodes {
                node.bind_mail(
                    &layout::mail(dir.path(), node.site),
                    options.nemeses.contains(&Kind::NodeSlow),
                )?;
            }
        }
        let storage = RunStorage::start(&options.format, options.encrypt, hosts::SWITCH)?;
        layout::write(dir.path(), &nodes.iter().collect::<Vec<_>>(), options, &storage.keys)?;
        let recorder = Recorder::writing_to(&dir.path().join(HISTORY))?;
        let edges = nodes
            .iter()
            .filter(|_| options.edges)
            .map(|node| layout::start_edge(dir.path(), node, &nodes, options))
            .collect::<anyhow::Result<Vec<_>>>()?;
        let serving = nodes.iter().filter(|node| !layout::is_arbiter(node, options));
        let arena = SiteClients::new(
            serving.enumerate().map(|(at, node)| NodeEndpoints::of(node, edges.get(at))).collect(),
            options.accounts,
            recorder,
            commands::verdict_checker(&nodes),
        );
        let seats = nodes.into_iter().map(|node| SupervisedNode {
            node: Mutex::new(node),
            down: AtomicBool::new(false),
            excuse: Mutex::default(),
        });
        let site = Self {
            network,
            name_servers,
            edges,
            nodes_each,
            lab,
            seats: seats.collect(),
            partition_seconds: options.apart,
            lease: Duration::from_secs(options.lease),
            arena,
            homes,
            watched: volume_watch::accounts(options),
            mail,
            _servers: servers,
            dir,
            storage,
        };
        for number in site.nodes() {
            let mut node = site.node(number)?;
            roost.map_or(Ok(()), |roost| node.install(roost))?;
            node.start()?;
        }
        if let Err(error) = site.wait_bootstrapped() {
            return Err(error.context(format!("the site did not start\n{}", site.log_tails())));
        }
        site.edges.iter().try_for_each(Edge::wait_ready)?;
        Ok(site)
    }

    fn wait_bootstrapped(&self) -> anyhow::Result<()> {
        for number in self.nodes() {
            let ready = wait::until(START_TIMEOUT, || match self.node(number) {
                Ok(mut node) => match node.poll_exit() {
                    Ok(None) => node.is_ready().then_some(Ok(())),
                    Ok(Some(status)) => Some(Err(anyhow::anyhow!("node {number} exited: {status}"))),
                    Err(error) => Some(Err(error)),
                },
                Err(error) => Some(Err(error)),
            });
            ready.unwrap_or_else(|| bail!("node {number} did not become ready within {START_TIMEOUT:?}"))?;
        }
        Ok(())
    }

    pub fn nodes(&self) -> impl Iterator<Item = HostNumber> + use<> {
        1..=HostNumber::try_from(self.seats.len()).unwrap_or(HostNumber::MAX)
    }

    pub(crate) fn site_of(&self, node: HostNumber) -> HostNumber {
        node.saturating_sub(1) / self.nodes_each
    }

    pub(crate) fn site_count(&self) -> HostNumber {
        self.nodes().last().map_or(0, |node| self.site_of(node) + 1)
    }

    /// The names of the sites other than this node's.
    pub(crate) fn peer_sites(&self, node: HostNumber) -> Vec<String> {
        let others = (0..self.site_count()).filter(|site| *site != self.site_of(node));
        others.map(|site| layout::letter(site).to_string()).collect()
    }

    /// Whether two nodes belong to the same site.
    pub(crate) fn same_site(&self, one: HostNumber, other: HostNumber) -> bool {
        self.site_of(one) == self.site_of(other)
    }

    /// The node's configured name, such as `a1`.
    pub(crate) fn name(&self, node: HostNumber) -> String {
        layout::name(self.site_of(node), node)
    }

    fn supervised(&self, number: HostNumber) -> anyhow::Result<&SupervisedNode> {
        self.seats.get(usize::from(number).wrapping_sub(1)).with_context(|| format!("no node {number}"))
    }

    pub(crate) fn node(&self, number: HostNumber) -> anyhow::Result<MutexGuard<'_, Node>> {
        Ok(self.supervised(number)?.node.lock())
    }

    pub(crate) fn accounts(&self) -> usize {
        self.arena.accounts
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn lab(&self) -> anyhow::Result<&Lab> {
        self.lab.as_deref().context("this site has no file server")
    }

    pub(crate) fn name_servers(&self) -> anyhow::Result<&NameServers> {
        self.name_servers.as_ref().context("these nodes use no names")
    }

    /// Records a fault or another node event in the history.
    pub(crate) fn fault(&self, kind: &str, nodes: &[HostNumber], phase: Phase) {
        let recorder = &self.arena.recorder;
        let nodes = nodes.iter().map(|node| self.name(*node)).collect();
        let fault = Fault { kind: kind.to_owned(), nodes, phase };
        recorder.record(0, 0, recorder.now_us(), Outcome::Info, Op::Nemesis(fault));
    }

    /// Marks a node as down after its guest was powered off.
    pub(crate) fn mark_powered_off(&self, number: HostNumber, why: &str) -> anyhow::Result<()> {
        self.supervised(number)?.down.store(true, Ordering::Release);
        self.fault(why, &[number], Phase::Begins);
        self.node(number)?.forget_process();
        Ok(())
    }

    pub(crate) fn take_down(&self, number: HostNumber, why: &str) -> anyhow::Result<()> {
        self.supervised(number)?.down.store(true, Ordering::Release);
        self.fault(why, &[number], Phase::Begins);
        self.node(number)?.kill();
        Ok(())
    }

    /// Stops a node with SIGTERM and waits for it to exit.
    pub(crate) fn stop_node(&self, number: HostNumber, why: &str) -> anyhow::Result<()> {
        self.supervised(number)?.down.store(true, Ordering::Release);
        self.fault(why, &[number], Phase::Begins);
        self.node(number)?.stop()
    }

    /// Stops all nodes, calls `meanwhile`, and starts them again.
    pub fn restart<T>(&self, meanwhile: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
        self.nodes().try_for_each(|node| self.stop_node(node, "restart"))?;
        let result = meanwhile()?;
        self.nodes().try_for_each(|node| self.bring_up(node, "restart"))?;
        self.wait_ready(START_TIMEOUT).map(|()| result)
    }

    pub(crate) fn bring_up(&self, number: HostNumber, why: &str) -> anyhow::Result<()> {
        self.node(number)?.start()?;
        self.supervised(number)?.down.store(false, Ordering::Release);
        self.fault(why, &[number], Phase::Ends);
        Ok(())
    }

    /// Power-cycles all state disks and mail volumes. All nodes must be down.
    pub(crate) fn power_cycle(&self) -> anyhow::Result<()> {
        let mut mail = self.mail.lock();
        anyhow::ensure!(!mail.is_empty(), "the harness cannot control the file server's disk");
        mail.iter().flatten().try_for_each(Disk::cut_power)?;
        for number in self.nodes() {
            self.node(number)?.power_cycle()?;
        }
        mail.iter_mut().flatten().try_for_each(Disk::boot)
    }

    /// Backs up all disks of this node's site. All its nodes must be down.
    pub(crate) fn back_up(&self, node: HostNumber) -> anyhow::Result<()> {
        self.each_disk_of(node, Disk::back_up)
    }

    /// Deletes the journals and checkpoints of all accounts at this node's site, but keeps the messages. All
    /// its nodes must be down.
    pub(crate) fn delete_indexes(&self, node: HostNumber) -> anyhow::Result<()> {
        for account in 0..self.accounts() {
            let home = self.homes.home(self.dir(), self.site_of(node), account);
            for part in ["j", "c"] {
                // A new account has no checkpoint yet.
                let entries = std::fs::read_dir(home.join(".roost").join(part)).into_iter().flatten();
                for entry in entries {
                    std::fs::remove_file(entry?.path())?;
                }
            }
        }
        Ok(())
    }

    /// Restores all disks of this node's site from their backups. All its nodes must be down.
    pub(crate) fn restore_backup(&self, node: HostNumber) -> anyhow::Result<()> {
        self.each_disk_of(node, Disk::restore_backup)
    }

    fn each_disk_of(
        &self,
        node: HostNumber,
        act: impl Fn(&mut Disk) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut mail = self.mail.lock();
        let disks = mail.get_mut(usize::from(self.site_of(node)));
        disks.context("the harness cannot control the file server's disk")?.iter_mut().try_for_each(&act)?;
        let mut together = self.nodes().filter(|other| self.same_site(*other, node));
        together.try_for_each(|node| act(self.node(node)?.disk_mut()?))
    }

    pub(crate) fn with_disk(
        &self,
        volume: Volume,
        act: fn(&Disk) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        act(&self.mail.lock()[usize::from(volume.site)][volume.number])
    }

    pub(crate) fn allow_exit(&self, number: HostNumber) -> anyhow::Result<ExitAllowedGuard<'_>> {
        let seat = self.supervised(number)?;
        seat.excuse.lock().held += 1;
        Ok(ExitAllowedGuard(seat))
    }

    /// Waits until every node reports that it can acknowledge changes.
    pub(crate) fn wait_ready(&self, timeout: Duration) -> anyhow::Result<()> {
        let mut late = Vec::new();
        let ready = wait::until(timeout, || {
            late = self.nodes().filter(|node| !self.node(*node).is_ok_and(|node| node.is_ready())).collect();
            late.is_empty().then_some(())
        });

        for node in &late {
            self.node(*node)?.print_guest_calls();
        }
        ready.with_context(|| format!("nodes {late:?} did not become ready within {timeout:?}"))
    }

    /// Restarts nodes that exit, until `over` is set. Returns a violation for each exit that no fault
    /// allowed.
    fn supervise(&self, over: &AtomicBool) -> Vec<String> {
        let mut wrong = Vec::new();
        let mut ended: Vec<Option<Instant>> = vec![None; self.seats.len()];
        while !over.load(Ordering::Acquire) {
            for ((number, seat), ended) in self.nodes().zip(&self.seats).zip(&mut ended) {
                match seat.poll_exit() {
                    Ok(Some(status)) => {
                        *ended = Some(Instant::now());
                        self.fault(&format!("ended by itself, {status}"), &[number], Phase::Once);
                        if !seat.may_exit() {
                            wrong.push(format!("node {number} exited unexpectedly: {status}"));
                        }
                    }
                    Ok(None) => {}
                    Err(error) => wrong.push(format!("node {number}: {error:#}")),
                }
                if ended.is_some_and(|ended| ended.elapsed() > RESTART_DELAY) {
                    *ended = None;
                    let started = seat.start_unless_down();
                    wrong.extend(started.err().map(|error| format!("node {number}: {error:#}")));
                }
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        wrong
    }

    /// Counts the error and panic lines in all nodes' logs.
    pub(crate) fn errors(&self) -> usize {
        let logs = self.nodes().filter_map(|number| Some(self.node(number).ok()?.log()));
        let complaints = |log: String| {
            let lines = log.lines();
            lines.filter(|line| line.contains(" ERROR ") || line.contains("panicked at")).count()
        };
        logs.map(complaints).sum()
    }

    /// Keeps the run's directory, and adds the replay command and the log tails to an error. The cause comes
    /// first, because reports may be truncated.
    fn failure_report(&mut self, error: &anyhow::Error, command: &str) -> anyhow::Error {
        self.dir.disable_cleanup(true);
        anyhow::anyhow!(
            "{error:#}\nrun it again: cargo run -p jepsen -- {command}\nlogs and disks are in {dir}\n{tails}",
            dir = self.dir().display(),
            tails = self.log_tails()
        )
    }

    fn log_tails(&self) -> String {
        let tails = self.nodes().filter_map(|number| {
            let tail = self.node(number).ok()?.log_tail();
            Some(format!("--- the log of {} ends:\n{tail}\n", self.name(number)))
        });
        tails.collect()
    }
}

/// Boots the NFS lab and creates the mail root on its export.
fn make_lab(options: &Options, version: lab::Version, dir: &Path) -> anyhow::Result<(Lab, Network)> {
    let roost = roost_binary()?;
    let seen =
        vec![dir.to_owned(), roost.parent().context("the server's binary has no directory")?.to_owned()];
    let guests = options.nodes + options.neighbours;
    let (mut lab, network) = Lab::make(guests, version, options.file_server, dir, seen)?;
    let line = "mkdir -p /srv/export/mail && chown nobody /srv/export/mail";
    lab.server().shell(line, START_TIMEOUT)?;
    if Homes::of(options) == Homes::Automounted {
        lab.automount_homes(volume_watch::accounts(options).end)?;
    }
    Ok((lab, network))
}

impl SupervisedNode {
    fn poll_exit(&self) -> anyhow::Result<Option<ExitStatus>> {
        self.node.lock().poll_exit()
    }

    fn may_exit(&self) -> bool {
        let excuse = self.excuse.lock();
        excuse.held > 0 || excuse.until.is_some_and(|until| Instant::now() < until)
    }

    fn start_unless_down(&self) -> anyhow::Result<()> {
        let mut node = self.node.lock();
        if self.down.load(Ordering::Acquire) { Ok(()) } else { node.start() }
    }
}

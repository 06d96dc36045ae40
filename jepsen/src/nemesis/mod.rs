//! Injects faults while clients run.
//!
//! An episode starts one fault, waits, and heals it. Two lanes run episodes concurrently: one for network
//! faults and one for all others.
//!
//! Invariants:
//! - An episode heals its fault, even if the run ends during the episode.
//! - The history records the start and end of every episode.

mod backup;
mod commands;
mod hosts;
mod network;
mod nfs;
mod unfit;
mod volumes;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use clap::ValueEnum;
use parking_lot::FairMutex;
use testkit::wait;

use crate::external::find;
use crate::hosts::HostNumber;
use crate::hosts::name_servers::Service;
use crate::hosts::network::Firewall;
use crate::isolation::Machines;
use crate::rng::SeedRng;
use crate::site::commands::has_cluster_command;
use crate::site::node::faketime;
use crate::site::user_database::SQLITE;
use crate::site::{Options, Site};
use crate::workload::bystander::homes::obstacle;
use unfit::Unfitness;
use volumes::Trouble;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Kind {
    /// Isolate one host, or make it the only host that the others can reach
    Cut,
    /// Reset and refuse the connections between one host and the others, as a firewall does
    Reject,
    /// Drop a link's traffic in one direction
    OneWay,
    /// Partition two sites in one or both directions, once or repeatedly
    Apart,
    /// Disconnect and reconnect a host repeatedly
    Flap,
    /// Drop a share of the packets
    Loss,
    /// Delay packets
    Slow,
    /// Unplug a host, so that clients cannot reach it either
    Cable,
    /// Pause a node with SIGSTOP for 1 to 60 s
    Stop,
    /// Kill a node and restart it after a delay
    Kill,
    /// Kill a node and restart it immediately
    Bounce,
    /// Kill all nodes at once
    KillAll,
    /// Restart the nodes one at a time with SIGTERM
    Rolling,
    /// Reboot a host, which changes its monotonic clocks
    Boot,
    /// Power-cycle a host, which loses its unsynced data
    Power,
    /// Power-cycle all hosts and the mail volume
    PowerAll,
    /// Step a host's wall clock
    Clock,
    /// Fill the disk that holds a `state_dir`
    FullDisk,
    /// Throttle the disk that holds a `state_dir`
    SlowDisk,
    /// Kill a node, wipe its `state_dir` and replace it with a new member
    Wiped,
    /// Restore one site from a full backup while the other serves
    PutBack,
    /// Delete all journals and indexes at one site while the other serves
    Unindexed,
    /// Unmount one of a site's three mail volumes
    VolumeUnmount,
    /// Make the calls on one mail volume block
    VolumeHang,
    /// Fill one mail volume
    VolumeFull,
    /// Make the calls on one mail volume fail
    VolumeFail,
    /// Unmount the mail root on one node
    NodeUnmount,
    /// Make the mail root read-only on one node
    NodeReadOnly,
    /// Make the calls on the mail root fail on one node
    NodeFail,
    /// Make the calls on the mail root block on one node
    NodeHang,
    /// Make each sync of the mail root take 2 s on one node
    NodeSlow,
    /// Freeze the disk that holds one node's `state_dir`
    NodeStateHang,
    /// Cut one node from the peer site
    NodePeerCut,
    /// Cut one node off for 3 s in every 6
    NodeFlap,
    /// Let one node run for 50 ms in every 550
    NodeStarve,
    /// Drop what arrives at one node's peer port
    NodeDrop,
    /// Reset and refuse the connections to one node's peer port
    NodeReject,
    /// Kill one node every 8 s
    NodeCrashLoop,
    /// Make each query of one node's user database fail
    NodeQueries,
    /// Silence the first name server, and restart a node
    NamesSlow,
    /// Silence all name servers, and restart a node
    NamesDead,
    /// Break a post-login program for 30 s
    LoginProgram,
    /// Move accounts between nodes
    Move,
    /// Drain and undrain a node
    Drain,
    /// Transfer Raft leadership
    Leader,
    /// Change `cluster.voters`, and kill a voter meanwhile; requires `--voters`
    Voters,
    /// Power-cycle the file server
    ServerRestart,
    /// Pause the file server for 1 to 90 s
    ServerPause,
    /// Partition an NFS client from the file server
    ServerCut,
    /// Drop an NFS client's requests, or the file server's replies
    ServerOneWay,
    /// Power-cycle an NFS client
    PowerOff,
    /// Pause an NFS client, including its kernel, for 5 to 40 s
    ClientPause,
    /// Move all messages between `new` and `cur` from one NFS client
    Renames,
    /// Fill the exported disk
    ExportFull,
    /// Make the export read-only
    ExportReadOnly,
}

/// The environment of a run, which determines the available faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Testbed {
    /// One site in network namespaces, with disks that the harness controls.
    Hosts,
    /// Two sites in network namespaces.
    Sites,
    /// One site on guests, with an NFS server.
    Guests,
    /// Like `Guests`, with NFS-Ganesha as the server.
    Ganesha,
    /// Like `Hosts`, but each host mounts a distributed filesystem.
    Fuse,
}

impl Testbed {
    pub fn machines(self) -> Machines {
        match self {
            Self::Hosts | Self::Sites => Machines::Hosts,
            Self::Guests => Machines::Guests,
            Self::Ganesha => Machines::GaneshaGuests,
            Self::Fuse => Machines::FuseHosts,
        }
    }

    fn has(self, kind: Kind) -> bool {
        match self {
            Self::Hosts | Self::Sites | Self::Guests => kind.testbeds().contains(&self),
            // `exportfs` controls only the kernel's server.
            Self::Ganesha => Self::Guests.has(kind) && kind != Kind::ExportReadOnly,
            Self::Fuse if kind.is_volume_fault() || kind.needs_own_mounts() => false,
            // The servers never lose power. After a host has, its locks can delay another's stop for too long.
            Self::Fuse => Self::Hosts.has(kind) && !matches!(kind, Kind::PowerAll | Kind::Rolling),
        }
    }
}

impl Kind {
    /// Returns the faults that apply to this environment, except those that run only if they are named.
    pub fn all(ground: Testbed) -> Vec<Self> {
        let mixes = |kind: &Self| !kind.is_node_fault() && !matches!(kind, Self::LoginProgram | Self::Voters);
        Self::value_variants().iter().filter(|kind| ground.has(**kind)).copied().filter(mixes).collect()
    }

    fn is_node_fault(self) -> bool {
        self.needs_own_mounts()
            || matches!(self, Self::NodeStateHang | Self::NodePeerCut | Self::NodeFlap | Self::NodeStarve)
            || matches!(self, Self::NodeDrop | Self::NodeReject | Self::NodeCrashLoop | Self::NodeQueries)
            || self.needs_names()
    }

    /// Whether the nodes have to know each other by name.
    pub(crate) fn needs_names(self) -> bool {
        matches!(self, Self::NamesSlow | Self::NamesDead)
    }

    /// Such mounts keep the disk busy, so the run must not cut its power.
    pub(crate) fn needs_own_mounts(self) -> bool {
        matches!(
            self,
            Self::NodeUnmount | Self::NodeReadOnly | Self::NodeFail | Self::NodeHang | Self::NodeSlow
        )
    }

    fn testbeds(self) -> &'static [Testbed] {
        match self {
            Self::Cut | Self::OneWay | Self::Flap | Self::Loss => {
                &[Testbed::Hosts, Testbed::Sites, Testbed::Guests]
            }
            Self::Stop | Self::Kill | Self::Bounce | Self::KillAll => {
                &[Testbed::Hosts, Testbed::Sites, Testbed::Guests]
            }
            Self::Move | Self::Drain | Self::Leader => &[Testbed::Hosts, Testbed::Sites, Testbed::Guests],
            Self::Apart | Self::PutBack | Self::Unindexed | Self::NodePeerCut => &[Testbed::Sites],
            Self::NodeUnmount
            | Self::NodeReadOnly
            | Self::NodeHang
            | Self::NodeFlap
            | Self::NodeStateHang => &[Testbed::Hosts, Testbed::Sites, Testbed::Guests],
            Self::NodeFail | Self::NodeSlow | Self::NodeStarve | Self::LoginProgram | Self::Reject => {
                &[Testbed::Hosts, Testbed::Sites]
            }
            Self::NodeDrop | Self::NodeReject | Self::NodeCrashLoop => &[Testbed::Hosts, Testbed::Sites],
            Self::NodeQueries | Self::NamesSlow | Self::NamesDead => &[Testbed::Hosts, Testbed::Sites],
            // A node that is stopped while its mail volume is unreachable cannot hand over in time.
            Self::Rolling | Self::Voters => &[Testbed::Hosts, Testbed::Sites],
            Self::Slow | Self::Cable | Self::Boot | Self::Clock => &[Testbed::Hosts, Testbed::Sites],
            Self::FullDisk | Self::SlowDisk | Self::Wiped => &[Testbed::Hosts, Testbed::Sites],
            Self::VolumeUnmount | Self::VolumeHang | Self::VolumeFull | Self::VolumeFail => {
                &[Testbed::Hosts, Testbed::Sites]
            }
            Self::Power | Self::PowerAll => &[Testbed::Hosts, Testbed::Sites],
            Self::ServerRestart | Self::ServerPause | Self::ServerCut => &[Testbed::Guests],
            Self::ServerOneWay | Self::PowerOff | Self::ClientPause => &[Testbed::Guests],
            Self::Renames | Self::ExportFull | Self::ExportReadOnly => &[Testbed::Guests],
        }
    }

    fn is_volume_fault(self) -> bool {
        matches!(self, Self::VolumeUnmount | Self::VolumeHang | Self::VolumeFull | Self::VolumeFail)
    }

    fn is_network_fault(self) -> bool {
        let between_hosts =
            [Self::Cut, Self::Reject, Self::OneWay, Self::Flap, Self::Loss, Self::Slow, Self::Cable];
        between_hosts.contains(&self) || matches!(self, Self::Apart | Self::ServerCut | Self::ServerOneWay)
    }

    /// Returns the reason that this fault is unavailable, if any.
    pub(crate) fn missing(self, ground: Testbed) -> Option<String> {
        if !ground.has(self) {
            let instead = match self.testbeds() {
                [Testbed::Guests] if ground != Testbed::Ganesha => "requires `jepsen nfs`",
                [Testbed::Sites] => "requires two sites",
                _ => "not supported on this filesystem",
            };
            return Some(instead.to_owned());
        }
        let command = match self {
            Self::Clock if faketime().is_none() => return Some("libfaketime is not installed".to_owned()),
            Self::VolumeHang | Self::VolumeFail | Self::NodeFail | Self::NodeHang => return obstacle(),
            Self::NodeUnmount | Self::NodeReadOnly | Self::NodeSlow | Self::NodeStateHang => return None,
            Self::NodePeerCut | Self::NodeFlap | Self::NodeStarve | Self::LoginProgram | Self::Reject => {
                return None;
            }
            Self::NodeDrop | Self::NodeReject | Self::NodeCrashLoop => return None,
            Self::NodeQueries => return find(SQLITE).is_none().then(|| format!("{SQLITE} is not installed")),
            Self::VolumeUnmount | Self::VolumeFull | Self::NamesSlow | Self::NamesDead => return None,
            Self::Move => "move",
            Self::Drain => "drain",
            Self::Leader => "transfer-leader",
            Self::Cut | Self::OneWay | Self::Flap | Self::Loss | Self::Slow | Self::Cable => return None,
            Self::Apart | Self::Voters => return None,
            Self::Stop | Self::Kill | Self::Bounce | Self::KillAll | Self::Rolling | Self::Boot => {
                return None;
            }
            Self::Clock | Self::FullDisk | Self::SlowDisk | Self::Wiped => return None,
            Self::Power | Self::PowerAll | Self::PutBack | Self::Unindexed => return None,
            Self::ServerRestart | Self::ServerPause | Self::ServerCut | Self::ServerOneWay => return None,
            Self::PowerOff | Self::ClientPause | Self::Renames => return None,
            Self::ExportFull | Self::ExportReadOnly => return None,
        };
        (!has_cluster_command(command)).then(|| format!("this server has no `roost cluster {command}`"))
    }

    pub fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }
}

/// The number of episodes of each kind.
pub type EpisodeCounts = BTreeMap<Kind, u32>;

/// Runs episodes one after another on one thread.
pub(crate) struct Lane<'a> {
    site: &'a Site,
    over: &'a AtomicBool,
    /// Incremented at the start and end of each partition of the sites, so it is odd during one.
    partings: &'a AtomicU32,
    /// Held during a network fault, and during an episode that needs a sound network.
    network: &'a FairMutex<()>,
    rng: SeedRng,
    /// True if the current episode was skipped and must not be counted.
    is_skipped: bool,
}

/// Runs episodes of these kinds until `over` is set and each lane has had its `--episodes`. Returns the episode
/// counts and any errors.
pub(crate) fn run(
    site: &Site,
    over: &AtomicBool,
    options: &Options,
    kinds: &[Kind],
) -> (EpisodeCounts, Vec<String>) {
    let lanes: Vec<(u64, Vec<Kind>)> = [true, false]
        .into_iter()
        .zip(1..)
        .map(|(network, lane)| {
            (lane, kinds.iter().copied().filter(|kind| kind.is_network_fault() == network).collect())
        })
        .collect();
    let partings = &AtomicU32::new(0);
    let network = &FairMutex::new(());
    std::thread::scope(|scope| {
        let running: Vec<_> = lanes
            .iter()
            .filter(|(_, kinds)| !kinds.is_empty())
            .map(|(lane, kinds)| {
                let mut lane = Lane {
                    site,
                    over,
                    partings,
                    network,
                    rng: SeedRng::substream(options.seed, 1_000_000 + lane),
                    is_skipped: false,
                };
                scope.spawn(move || lane.run(kinds, options.episodes))
            })
            .collect();
        let mut all = (EpisodeCounts::new(), Vec::new());
        for lane in running {
            match lane.join() {
                Ok((done, wrong)) => {
                    all.0.extend(done);
                    all.1.extend(wrong);
                }
                Err(_) => all.1.push("a nemesis panicked".to_owned()),
            }
        }
        all
    })
}

impl Lane<'_> {
    fn run(&mut self, kinds: &[Kind], episodes: u32) -> (EpisodeCounts, Vec<String>) {
        let (mut done, mut wrong) = (EpisodeCounts::new(), Vec::new());
        // Run every kind once before repeating any.
        let mut left: Vec<Kind> = Vec::new();
        while self.sleep_between(1_000, 6_000) || done.values().sum::<u32>() < episodes {
            if left.is_empty() {
                left = kinds.to_vec();
            }
            let kind = left.swap_remove(self.rng.index(left.len()));
            let _network = kind.is_network_fault().then(|| self.network.lock());
            let parts = u32::from(kind == Kind::Apart);
            self.partings.fetch_add(parts, Ordering::AcqRel);
            if let Err(error) = self.episode(kind) {
                wrong.push(format!("nemesis {}: {error:#}", kind.name()));
            }
            self.partings.fetch_add(parts, Ordering::AcqRel);
            if !std::mem::take(&mut self.is_skipped) {
                *done.entry(kind).or_default() += 1;
            }
        }
        (done, wrong)
    }

    fn episode(&mut self, kind: Kind) -> anyhow::Result<()> {
        match kind {
            Kind::Cut => self.cut(),
            Kind::Reject => self.reject(),
            Kind::OneWay => self.one_way(),
            Kind::Apart => self.partition_sites(),
            Kind::Flap => self.flap(),
            Kind::Loss => self.loss(),
            Kind::Slow => self.slow(),
            Kind::Cable => self.cable(),
            Kind::Stop => self.stop(),
            Kind::Kill => self.kill(),
            Kind::Bounce => self.bounce(),
            Kind::KillAll => self.kill_all(),
            Kind::Rolling => self.rolling(),
            Kind::Boot => self.boot(),
            Kind::Power => self.power(),
            Kind::PowerAll => self.power_all(),
            Kind::Clock => self.clock(),
            Kind::FullDisk => self.full_disk(),
            Kind::SlowDisk => self.slow_disk(),
            Kind::Wiped => self.wiped(),
            Kind::PutBack => self.restore_backup(),
            Kind::Unindexed => self.unindexed(),
            Kind::VolumeUnmount => self.trouble_volume(Trouble::Unmounted),
            Kind::VolumeHang => self.trouble_volume(Trouble::Hung),
            Kind::VolumeFull => self.trouble_volume(Trouble::Full),
            Kind::VolumeFail => self.trouble_volume(Trouble::Failing),
            Kind::NodeUnmount => self.make_unfit(Unfitness::Unmounted),
            Kind::NodeReadOnly => self.make_unfit(Unfitness::ReadOnly),
            Kind::NodeFail => self.make_unfit(Unfitness::Failing),
            Kind::NodeHang => self.make_unfit(Unfitness::Hung),
            Kind::NodeSlow => self.make_unfit(Unfitness::Slow),
            Kind::NodeStateHang => self.make_unfit(Unfitness::StateDiskHung),
            Kind::NodePeerCut => self.make_unfit(Unfitness::CutFromPeer),
            Kind::NodeFlap => self.make_unfit(Unfitness::Flapping),
            Kind::NodeStarve => self.make_unfit(Unfitness::Starved),
            Kind::NodeDrop => self.make_unfit(Unfitness::Firewalled(Firewall::Drops)),
            Kind::NodeReject => self.make_unfit(Unfitness::Firewalled(Firewall::Rejects)),
            Kind::NodeCrashLoop => self.make_unfit(Unfitness::Crashing),
            Kind::NodeQueries => self.make_unfit(Unfitness::FailingQueries),
            Kind::NamesSlow => self.trouble_names(Service::Slow),
            Kind::NamesDead => self.trouble_names(Service::Dead),
            Kind::LoginProgram => self.break_login_program(),
            Kind::Move => self.moves(),
            Kind::Drain => self.drain(),
            Kind::Leader => self.leader(),
            Kind::Voters => self.change_voters(),
            Kind::ServerRestart => self.server_restart(),
            Kind::ServerPause => self.server_pause(),
            Kind::ServerCut => self.server_cut(),
            Kind::ServerOneWay => self.server_one_way(),
            Kind::PowerOff => self.power_off(),
            Kind::ClientPause => self.client_pause(),
            Kind::Renames => self.renames(),
            Kind::ExportFull => self.export_full(),
            Kind::ExportReadOnly => self.export_read_only(),
        }
    }

    /// Sleeps for a random time in the range. Returns false as soon as the run ends.
    fn sleep_between(&mut self, low_ms: u64, high_ms: u64) -> bool {
        let time = Duration::from_millis(self.rng.between(low_ms, high_ms));
        wait::until(time, || self.over.load(Ordering::Acquire).then_some(())).is_none()
    }

    fn random_host(&mut self) -> HostNumber {
        let count = self.site.nodes().count();
        HostNumber::try_from(self.rng.index(count) + 1).unwrap_or(1)
    }

    fn other_than(&mut self, host: HostNumber) -> HostNumber {
        let others: Vec<HostNumber> = self.site.nodes().filter(|other| *other != host).collect();
        self.rng.pick(&others).copied().unwrap_or(host)
    }
}

//! Faults of one node that last, while the others are sound.
//!
//! A mount that goes or is covered does not affect the files that the node has open already.
//!
//! Invariants:
//! - A fault is held until [`NodeWatch`] has made its checks, even if the run ends meanwhile.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, anyhow};

use super::Lane;
use super::volumes::{cover_with_fuse, detach};
use crate::history::Phase::{Begins, Ends};
use crate::hosts::HostNumber;
use crate::hosts::name_servers::Service;
use crate::hosts::network::Firewall;
use crate::lab::SERVER;
use crate::site::node_watch::NodeWatch;
use crate::site::{Site, user_database};

#[derive(Clone, Copy, Debug)]
pub(super) enum Unfitness {
    Unmounted,
    ReadOnly,
    Failing,
    Hung,
    Slow,
    StateDiskHung,
    CutFromPeer,
    Flapping,
    Starved,
    Firewalled(Firewall),
    Crashing,
    FailingQueries,
}

impl Lane<'_> {
    pub(super) fn make_unfit(&mut self, unfitness: Unfitness) -> Result<()> {
        let site = self.site;
        let kind = format!("unfit: {unfitness:?}");
        let _without_network_faults = self.network.lock();
        let watch = NodeWatch::begin(site, &mut self.rng)?;

        site.fault(&kind, &[watch.host], Begins);
        let held = unfitness.hold(site, watch.host, || watch.check_troubled(unfitness.cause()));
        site.fault(&kind, &[watch.host], Ends);
        held.and_then(|()| watch.check_recovered())
    }

    /// The trouble strikes all nodes, and the one that restarts has looked up no name yet.
    pub(super) fn trouble_names(&mut self, service: Service) -> Result<()> {
        let site = self.site;
        let kind = format!("name servers: {service:?}");
        let _without_network_faults = self.network.lock();
        let watch = NodeWatch::begin(site, &mut self.rng)?;

        site.fault(&kind, &[], Begins);
        site.name_servers()?.set(service);
        let held = watch.beside_users(&kind, || {
            site.take_down(watch.host, &kind)?;
            site.bring_up(watch.host, &kind)?;
            watch.check_rejoined()
        });
        site.name_servers()?.set(Service::Sound);
        site.fault(&kind, &[], Ends);
        held.and_then(|()| watch.check_recovered())
    }
}

impl Unfitness {
    /// What the verdict must say.
    fn cause(self) -> &'static str {
        match self {
            Self::Unmounted | Self::ReadOnly | Self::Failing | Self::Hung | Self::Slow => "mail volume",
            Self::StateDiskHung => "state disk",
            Self::CutFromPeer => "cannot reach site b",
            Self::Flapping => "keeps losing touch",
            Self::Starved => "processor",
            Self::Firewalled(_) => "is down",
            Self::Crashing => "keeps crashing",
            Self::FailingQueries => "no such table",
        }
    }

    /// Makes the node unfit during `work`.
    fn hold(self, site: &Site, host: HostNumber, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let mount = site.node(host)?.mail_mount();
        let path = mount.display();
        let aside = site.node(host)?.socket().with_file_name("aside");
        let aside = aside.display();
        let shell = |line: String| site.node(host)?.shell(&line);
        let cut = |is_cut: &dyn Fn(HostNumber) -> bool| cut_from(site, host, is_cut);

        match self {
            Self::Unmounted => {
                shell(format!("mkdir -p {aside} && mount --bind {path} {aside} && umount --lazy {path}"))?;
                work().and(shell(format!("mount --bind {aside} {path} && umount --lazy {aside}")))
            }
            Self::ReadOnly => {
                // In its final place, the mount could get a file open for writing before it is read-only.
                shell(format!("mkdir -p {aside} && mount --bind {path} {aside}"))?;
                shell(format!("mount -o remount,bind,ro {aside} && mount --move {aside} {path}"))?;
                work().and(shell(format!("umount --lazy {path}")))
            }
            Self::Failing => {
                drop(cover_with_fuse(&mount)?);
                work().and(detach(&mount))
            }
            Self::Hung if site.lab().is_ok() => {
                cut(&|other| other == SERVER)?;
                work().and(cut(&|_| false))
            }
            Self::Hung => {
                let _silent_daemon = cover_with_fuse(&mount)?;
                work().and(detach(&mount))
            }
            Self::Slow => {
                let switch = site.node(host)?.slow_switch();
                fs::write(&switch, "")?;
                work().and(fs::remove_file(switch).map_err(Into::into))
            }
            Self::StateDiskHung => {
                let disk = site.node(host)?.state().join("..");
                shell(format!("fsfreeze --freeze {}", disk.display()))?;
                let _thaw = Undo(|| shell(format!("fsfreeze --unfreeze {}", disk.display())));
                work()
            }
            Self::CutFromPeer => {
                cut(&|other| !site.same_site(host, other))?;
                work().and(cut(&|_| false))
            }
            Self::Flapping => repeating(work, || {
                cut_from(site, host, &|other| site.nodes().any(|node| node == other))?;
                // A node keeps its session through a cut that is shorter than the lease.
                sleep(site.lease + Duration::from_secs(2));
                cut_from(site, host, &|_| false)?;
                sleep(Duration::from_secs(3));
                Ok(())
            }),
            Self::Starved => repeating(work, || {
                site.node(host)?.pause();
                sleep(Duration::from_millis(500));
                site.node(host)?.resume();
                sleep(Duration::from_millis(50));
                Ok(())
            }),
            Self::Firewalled(firewall) => {
                let port = site.node(host)?.ports().peer.port();
                site.network.set_firewall(host, port, firewall)?;
                work().and(site.network.set_firewall(host, port, Firewall::Open))
            }
            Self::Crashing => repeating(work, || {
                site.take_down(host, "crash loop")?;
                site.bring_up(host, "crash loop")?;
                sleep(Duration::from_secs(8));
                Ok(())
            }),
            Self::FailingQueries => {
                let database = site.node(host)?.user_database();
                user_database::run(&database, "ALTER TABLE users RENAME TO away")?;
                work().and(user_database::run(&database, "ALTER TABLE away RENAME TO users"))
            }
        }
    }
}

fn cut_from(site: &Site, host: HostNumber, is_cut: &dyn Fn(HostNumber) -> bool) -> Result<()> {
    site.network
        .change(|from, to, link| link.cut = (from == host && is_cut(to)) || (to == host && is_cut(from)))
}

/// Repeats `cycle` for as long as `work` takes.
fn repeating(work: impl FnOnce() -> Result<()>, cycle: impl Fn() -> Result<()> + Sync) -> Result<()> {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let cycles = scope.spawn(|| {
            while !is_done.load(Ordering::Acquire) {
                cycle()?;
            }
            Ok(())
        });

        let end = Undo(|| {
            is_done.store(true, Ordering::Release);
            Ok(())
        });
        let outcome = work();
        drop(end);
        outcome.and(cycles.join().map_err(|_| anyhow!("a fault panicked"))?)
    })
}

/// Runs also after a panic. A process on a frozen disk cannot even be killed.
struct Undo<F: Fn() -> Result<()>>(F);

impl<F: Fn() -> Result<()>> Drop for Undo<F> {
    fn drop(&mut self) {
        if let Err(error) = self.0() {
            eprintln!("cannot end a fault: {error:#}");
        }
    }
}

//! Probes the volumes and the state disk in cycles of two seconds, on threads of their own.
//!
//! The root follows its [schedule](super::nfs_traffic), and so does each volume that is in use or in trouble. The others
//! take turns, one in a cycle, so an idle node's work does not grow with their number.
//!
//! Invariant: a volume has one probe at a time, so one that hangs blocks one thread.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures::future::join_all;
use jobs::{Job, Next, Trigger};
use nfs_compat::publish::replace_unsynced;
use nfs_compat::traffic::{MountStats, NfsMount};
use nfs_compat::{DiskFs, Fs};
use store::spool::Spool;
use tokio::sync::watch;

use super::ballast::Ballast;
use super::mail_volume::{MailVolume, VolumeRole};
use super::marker::Presence;
use super::monitor::{VolumeMonitor, VolumeProbeResult, WriteFailure};
use super::nfs_traffic::VolumeProbeKind;
use super::site_volumes::SiteVolumes;
use crate::pool::Pool;
use crate::telemetry::metrics::Metrics;
use crate::time;

const CYCLE: Duration = Duration::from_secs(2);
/// A thread starts only for a probe that finds none idle.
const THREADS_MAX: usize = 1024;
/// Cycles between the test writes to idle volumes.
const IDLE_WRITES_EVERY: usize = 15;
/// Cycles between the test writes to the state disk.
const STATE_WRITES_EVERY: usize = 2;
const PROBE_TEXT: &[u8] = b"Roost looks whether this volume takes writes.\n";

pub struct VolumeProber {
    pub state_disk: VolumeMonitor,
    state_dir: PathBuf,
    volumes: Arc<SiteVolumes>,
    node: u8,
    spool: Arc<Spool>,
    mount_stats: Option<Arc<MountStats>>,
    threads: Pool,
}

impl VolumeProber {
    pub fn new(
        volumes: Arc<SiteVolumes>,
        node: &config::Node,
        spool: Arc<Spool>,
        mount_stats: Option<MountStats>,
    ) -> io::Result<Arc<Self>> {
        let name = format!("the state disk {}", node.state_dir.display());
        Ok(Arc::new(Self {
            state_disk: VolumeMonitor::new(name, watch::Sender::default()),
            state_dir: node.state_dir.clone(),
            volumes,
            node: node.id,
            spool,
            mount_stats: mount_stats.map(Arc::new),
            threads: Pool::start("volume-watch", THREADS_MAX)?,
        }))
    }

    /// Makes a new test write, and waits until it has ended or the volume is suspended.
    pub async fn test(self: &Arc<Self>, volume: &Arc<MailVolume>) {
        volume.monitor.wait_for_probe().await;
        self.start(volume, VolumeProbeKind::Write);
        volume.monitor.wait_for_probe().await;
    }

    /// Like [`Self::test`].
    pub async fn test_state_disk(self: &Arc<Self>) {
        self.start_on_state_disk();
        self.state_disk.wait_for_probe().await;
    }

    fn start_on_state_disk(self: &Arc<Self>) {
        if !self.state_disk.begin() {
            return;
        }

        let directory = self.state_dir.clone();
        let answer = self.threads.once(move || {
            let fs = DiskFs::new();
            let writes = Some(write_probe_file(&fs, &directory.join("probe")));
            VolumeProbeResult { space: fs.space(&directory).ok(), writes, wire: None }
        });
        let prober = Arc::clone(self);
        tokio::spawn(async move { prober.state_disk.await_probe(answer).await });
    }

    /// Probes all volumes but the root out of turn, and waits for at most `wait`.
    pub async fn probe_further(self: &Arc<Self>, kind: VolumeProbeKind, wait: Duration) {
        let probe = async {
            if !self.volumes.root.monitor.is_probe_late() {
                let volumes = Arc::clone(&self.volumes);
                // The root's own probe reports a failure.
                let _ = self.threads.once(move || volumes.refresh()).await;
            }

            let volumes = self.volumes.further();
            for volume in &volumes {
                self.start(volume, kind);
            }
            join_all(volumes.iter().map(|volume| volume.monitor.wait_for_probe())).await;
        };
        let _ = tokio::time::timeout(wait, probe).await;
    }

    fn start(self: &Arc<Self>, volume: &Arc<MailVolume>, kind: VolumeProbeKind) {
        if kind == VolumeProbeKind::Rest || !volume.monitor.begin() {
            return;
        }

        let prober = Arc::clone(self);
        let probed = Arc::clone(volume);
        let answer = self.threads.once(move || prober.probe(&probed, kind));
        let volume = Arc::clone(volume);
        tokio::spawn(async move { volume.monitor.await_probe(answer).await });
    }

    /// Blocking.
    fn probe(&self, volume: &MailVolume, kind: VolumeProbeKind) -> VolumeProbeResult {
        let fs = &*self.volumes.context.fs;
        if kind == VolumeProbeKind::FreeSpace {
            let space = fs.space(&volume.path).ok();
            let is_in_order = || {
                space.is_some()
                    && volume.confirm().is_ok()
                    && volume.refusal().is_none()
                    && !volume.monitor.is_in_doubt()
            };
            if (volume.role == VolumeRole::Root && space.is_some()) || is_in_order() {
                return VolumeProbeResult { space, writes: None, wire: None };
            }
        }

        let writes = self.test_write(volume);
        let space = fs.space(&volume.path).ok().filter(|_| volume.presence() != Some(Presence::Absent));
        let wire = self.mount_stats.as_ref().and_then(|counts| NfsMount::containing(&volume.path, counts));
        VolumeProbeResult { space, writes: Some(writes), wire }
    }

    fn test_write(&self, volume: &MailVolume) -> Result<(), WriteFailure> {
        let context = &self.volumes.context;
        let fs = &*context.fs;
        let presence = volume.check()?;
        if presence == Presence::Marked {
            volume.test_behaviour();
        }
        if let Some(trouble) = volume.refusal() {
            // The cause may be that another node has forgotten the volume.
            self.volumes.refresh()?;
            return Err(WriteFailure::Refused(trouble.reason));
        }
        if presence == Presence::Unmarked {
            return Ok(());
        }

        let directory = volume.path.join(volume.own_directory());
        if volume.role != VolumeRole::Alternative
            && let Ok(space) = fs.space(&volume.path)
        {
            let shared = self.volumes.on_filesystem_of(volume);
            let shared: Vec<_> = shared.iter().map(|other| other.path.join(other.own_directory())).collect();
            Ballast::new(&directory, &shared, context.limits.clone()).maintain(fs, space);
        }
        volume.seal()?;

        if volume.role == VolumeRole::Root {
            // Dropping the message removes its file.
            let mut incoming = self.spool.begin();
            incoming.write(PROBE_TEXT)?;
            return Ok(incoming.finish().map(drop)?);
        }

        // A second mount of the volume is probed at the same time.
        let name = format!("probe-{}-{}", self.node, store::location::claim_name(&volume.path));
        write_probe_file(fs, &directory.join(name))
    }
}

fn write_probe_file(fs: &dyn Fs, file: &Path) -> Result<(), WriteFailure> {
    replace_unsynced(fs, file, PROBE_TEXT)?;
    Ok(fs.open_write(file)?.sync()?)
}

pub struct ProbeVolumes {
    prober: Arc<VolumeProber>,
    metrics: Arc<Metrics>,
    cycles: usize,
    last_cycle: Instant,
}

impl ProbeVolumes {
    pub fn new(prober: Arc<VolumeProber>, metrics: Arc<Metrics>) -> Self {
        Self { prober, metrics, cycles: 0, last_cycle: time::now() }
    }
}

#[async_trait]
impl Job for ProbeVolumes {
    fn name(&self) -> String {
        "probe the volumes".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(CYCLE).or_on(self.prober.volumes.context.probe_now.subscribe()).with_rest(CYCLE / 2)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        // Neither sign says which volume it comes from, so each one in use is tested.
        let since = std::mem::replace(&mut self.last_cycle, time::now());
        let has_trouble = self.metrics.take_slow_sync() || self.metrics.deferrals.has_failure_since(since);
        let at_least = if has_trouble { VolumeProbeKind::Write } else { VolumeProbeKind::Rest };

        let volumes = &self.prober.volumes;
        self.prober.start(&volumes.root, volumes.root.monitor.next_probe().max(at_least));
        if self.cycles.is_multiple_of(STATE_WRITES_EVERY) {
            self.prober.start_on_state_disk();
        }

        self.cycles += 1;
        let further = volumes.further();
        let mounts = volumes.mounts();
        for (position, volume) in further.iter().enumerate() {
            let mut kind = idle_probe(self.cycles, position, further.len());
            if volume.is_used.swap(false, Ordering::Relaxed) || volume.monitor.is_in_doubt() {
                kind = kind.max(volume.monitor.next_probe()).max(at_least);
            } else {
                volume.monitor.skip_cycle();
            }
            if !volume.was_checked_under(&mounts) {
                kind = kind.max(VolumeProbeKind::FreeSpace);
            }
            self.prober.start(volume, kind);
        }
        Ok(Next::OnTrigger)
    }
}

/// The probe that is due to one of `count` volumes, even if nobody uses it.
fn idle_probe(cycle: usize, position: usize, count: usize) -> VolumeProbeKind {
    if cycle.is_multiple_of(IDLE_WRITES_EVERY) && cycle / IDLE_WRITES_EVERY % count == position {
        VolumeProbeKind::Write
    } else if cycle % count == position {
        VolumeProbeKind::FreeSpace
    } else {
        VolumeProbeKind::Rest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fifty_idle_volumes_share_the_probes_of_one_and_each_gets_its_turn() {
        let cycles = 0..50 * IDLE_WRITES_EVERY;
        for position in 0..50 {
            let count =
                |kind| cycles.clone().filter(|cycle| idle_probe(*cycle, position, 50) == kind).count();
            assert_eq!(count(VolumeProbeKind::Write), 1);
            assert!((IDLE_WRITES_EVERY - 1..=IDLE_WRITES_EVERY).contains(&count(VolumeProbeKind::FreeSpace)));
        }
    }
}

//! Monitors whether the mail volume responds, accepts writes and has free space. A dedicated thread probes it
//! every two seconds, unless the NFS traffic counters make that unnecessary ([`crate::volume::nfs_traffic`]).
//!
//! Invariants:
//! - A volume that has not responded for [`HANGS_S`] seconds is suspended. New requests fail immediately,
//!   requests in progress wait, and service resumes when it responds. Each transition is logged once.
//! - Only one probe runs at a time, so a hung volume blocks only the probe thread.
//! - A stall is counted when it is detected, before any blocked work can continue, and again when it ends.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use account::api::fencing::WatchedVolume;
use async_trait::async_trait;
use jobs::{Job, Next, Trigger};
use nfs_compat::traffic::{MountStats, NfsMount};
use nfs_compat::{Fs, Space};
use parking_lot::Mutex;
use store::spool::Spool;
use tokio::sync::{oneshot, watch};

use crate::pool::Pool;
use crate::time;
use crate::volume::ballast::Ballast;
use crate::volume::nfs_traffic::{ProbeSchedule, ReconnectDetector, VolumeProbeKind};

const SECOND: Duration = Duration::from_secs(1);
/// The volume is suspended after this many seconds without a response.
pub const HANGS_S: u32 = 5;
/// A probe that takes this long is a stall, after which the file server may have failed over. Probes start
/// two seconds apart, so every outage of [`HANGS_S`] seconds is detected.
const STALL_S: u32 = HANGS_S - 2;
const PROBE_TEXT: &[u8] = b"Roost looks whether this volume takes writes.\n";

#[derive(Default)]
struct VolumeMonitorState {
    /// When the outstanding probe started.
    probing_since: Option<Instant>,
    /// Why the last write probe failed.
    failure: Option<WriteFailure>,
    /// True if a regular write has failed since the last write probe.
    write_failed: bool,
    space: Option<Space>,
    /// True once a write probe has finished.
    is_probed: bool,
}

/// Why a test write has failed.
struct WriteFailure {
    why: String,
    /// A volume is full for all nodes. Any other failure may be that of this node's mount.
    is_full: bool,
}

impl From<nfs_compat::Error> for WriteFailure {
    fn from(error: nfs_compat::Error) -> Self {
        Self { why: error.to_string(), is_full: error.is_full() }
    }
}

/// The health of the mail volume, as of the last probe.
#[derive(Default)]
pub struct VolumeMonitor {
    seen: Mutex<VolumeMonitorState>,
    suspended: watch::Sender<bool>,
    /// True while the volume is suspended, or fails in a way that it may not on other nodes.
    unusable: watch::Sender<bool>,
    /// True while work in progress on the volume is abandoned.
    abandoned: watch::Sender<bool>,
    stalls: AtomicU64,
    /// Triggers an early probe.
    probe_now: watch::Sender<()>,
    reconnects: ReconnectDetector,
}

struct VolumeProbeResult {
    space: nfs_compat::Result<Space>,
    /// The result of the test write, or `None` if there was none.
    writes: Option<Result<(), WriteFailure>>,
    /// The NFS mount's counters. Only write probes look them up.
    wire: Option<NfsMount>,
}

impl VolumeMonitor {
    pub fn is_suspended(&self) -> bool {
        *self.suspended.borrow()
    }

    /// Waits until the volume is suspended. Returns immediately if it already is.
    pub async fn wait_suspended(&self) {
        // This cannot fail, because `self` holds the sender.
        let _ = self.suspended.subscribe().wait_for(|suspended| *suspended).await;
    }

    /// Waits while the volume is suspended.
    pub async fn wait_available(&self) {
        // This cannot fail, because `self` holds the sender.
        let _ = self.suspended.subscribe().wait_for(|suspended| !*suspended).await;
    }

    /// Waits until the volume hangs, or rejects writes although it is not full.
    pub async fn wait_unusable(&self) {
        // This cannot fail, because `self` holds the sender.
        let _ = self.unusable.subscribe().wait_for(|unusable| *unusable).await;
    }

    pub async fn wait_usable(&self) {
        // This cannot fail, because `self` holds the sender.
        let _ = self.unusable.subscribe().wait_for(|unusable| !*unusable).await;
    }

    /// Ends the waits for work in progress, because other nodes are taking over the accounts. Lasts until the
    /// volume responds.
    pub fn abandon(&self) {
        self.abandoned.send_replace(true);
    }

    /// Waits until work in progress is abandoned. Returns immediately if it already is.
    pub async fn wait_abandoned(&self) {
        // This cannot fail, because `self` holds the sender.
        let _ = self.abandoned.subscribe().wait_for(|given_up| *given_up).await;
    }

    /// The reason why the volume is unwritable, or `None` if it is healthy.
    pub fn failure(&self, now: Instant) -> Option<String> {
        let seen = self.seen.lock();
        if let Some(since) = seen.probing_since
            && self.is_suspended()
        {
            let hangs_s = now.saturating_duration_since(since).as_secs();
            return Some(format!("the mail volume has not answered for {hangs_s} s"));
        }
        seen.failure.as_ref().map(|failure| format!("the mail volume rejects writes: {}", failure.why))
    }

    /// Whether [`Self::failure`] rests on a test write.
    pub fn is_probed(&self) -> bool {
        self.seen.lock().is_probed
    }

    /// Requests a write probe after a failed write, so that readiness reflects the failure within about a
    /// second.
    pub fn report_write_failure(&self) {
        self.seen.lock().write_failed = true;
        self.probe_now.send_replace(());
    }

    /// Decides which probe to run in this cycle.
    fn next_probe(&self, rhythm: &mut ProbeSchedule) -> VolumeProbeKind {
        let traffic = self.reconnects.sample(&self.stalls);
        let seen = self.seen.lock();
        let turn = rhythm.next(traffic, seen.failure.is_some(), seen.write_failed);
        self.reconnects.set_probe_skipped(turn == VolumeProbeKind::Rest);
        turn
    }

    fn begin(&self) {
        self.seen.lock().probing_since = Some(time::now());
    }

    /// Records that the current probe has had no response for `seconds`.
    fn waited(&self, seconds: u32) {
        if seconds == STALL_S {
            self.stalls.fetch_add(1, Ordering::AcqRel);
        }
        if seconds == HANGS_S {
            tracing::error!(
                "the mail volume has not answered for {HANGS_S} s and is suspended: requests that \
                 need it are refused until it answers; sessions stay connected"
            );
            self.suspended.send_replace(true);
            self.unusable.send_replace(true);
        }
    }

    fn finish(&self, found: VolumeProbeResult) {
        let mut seen = self.seen.lock();
        let took = seen.probing_since.take().map(|since| since.elapsed()).unwrap_or_default();
        if took >= SECOND * STALL_S {
            self.stalls.fetch_add(1, Ordering::AcqRel);
        }

        // If free space is unknown, a full volume still shows up as failed writes.
        seen.space = found.space.ok();
        if let Some(writes) = found.writes {
            if writes.is_err() != seen.failure.is_some() {
                match &writes {
                    Ok(()) => tracing::info!("the mail volume accepts writes again"),
                    Err(failure) => tracing::error!("the mail volume rejects writes: {}", failure.why),
                }
            }
            seen.failure = writes.err();
            seen.write_failed = false;
            seen.is_probed = true;
            self.reconnects.set_mount(found.wire);
        }
        self.unusable.send_replace(seen.failure.as_ref().is_some_and(|failure| !failure.is_full));
        drop(seen);

        self.abandoned.send_replace(false);
        if self.suspended.send_replace(false) {
            tracing::warn!(seconds = took.as_secs(), "the mail volume answers again: service resumes");
        }
    }
}

impl WatchedVolume for VolumeMonitor {
    fn stalls(&self) -> u64 {
        self.reconnects.sample_if_skipped(&self.stalls);
        self.stalls.load(Ordering::Acquire)
    }

    fn space(&self) -> Option<Space> {
        self.seen.lock().space
    }
}

/// Runs probes of the volume on a dedicated thread.
pub struct VolumeProber {
    pub monitor: Arc<VolumeMonitor>,
    pub schedule: ProbeSchedule,
    pub thread: Pool,
    pub fs: Arc<dyn Fs>,
    pub root: PathBuf,
    pub spool: Arc<Spool>,
    pub ballast: Arc<Ballast>,
    pub mount_stats: Option<Arc<MountStats>>,
}

impl VolumeProber {
    fn start_probe(&self, writes: bool) -> oneshot::Receiver<VolumeProbeResult> {
        let fs = Arc::clone(&self.fs);
        let root = self.root.clone();
        let spool = Arc::clone(&self.spool);
        let ballast = Arc::clone(&self.ballast);
        let counts = self.mount_stats.clone();

        self.thread.once(move || {
            let space = fs.space(&root);
            if !writes {
                return VolumeProbeResult { space, writes: None, wire: None };
            }

            if let Ok(space) = &space {
                ballast.maintain(&*fs, *space);
            }
            let wire = counts.and_then(|counts| NfsMount::containing(&root, &counts));
            VolumeProbeResult { space, writes: Some(probe_write(&*fs, &root, &spool)), wire }
        })
    }
}

#[async_trait]
impl Job for VolumeProber {
    fn name(&self) -> String {
        "probe the mail volume".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(2 * SECOND).or_on(self.monitor.probe_now.subscribe()).with_rest(SECOND)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        match self.monitor.next_probe(&mut self.schedule) {
            VolumeProbeKind::Rest => {}
            VolumeProbeKind::FreeSpace => await_probe(&self.monitor, self.start_probe(false)).await,
            VolumeProbeKind::Write => await_probe(&self.monitor, self.start_probe(true)).await,
        }
        Ok(Next::OnTrigger)
    }
}

async fn await_probe(watch: &VolumeMonitor, mut answer: oneshot::Receiver<VolumeProbeResult>) {
    watch.begin();
    // Count one-second timeouts, so that a pause of this process is not blamed on the volume.
    for seconds in 1..=HANGS_S {
        match tokio::time::timeout(SECOND, &mut answer).await {
            Ok(Ok(found)) => return watch.finish(found),
            Ok(Err(_)) => return,
            Err(_) => watch.waited(seconds),
        }
    }

    if let Ok(found) = answer.await {
        watch.finish(found);
    }
}

/// Writes a test message to the spool. Dropping it removes the file.
fn probe_write(fs: &dyn Fs, root: &Path, spool: &Spool) -> Result<(), WriteFailure> {
    // A write into the bare mount point would prove nothing.
    if let Err(error) = fs.metadata(&store::paths::superblock(root)) {
        return Err(WriteFailure { why: format!("it may not be mounted: {error}"), is_full: false });
    }

    let mut incoming = spool.begin();
    incoming.write(PROBE_TEXT)?;
    Ok(incoming.finish().map(drop)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPACE: Space = Space { available_bytes: 7, total_bytes: 9 };

    fn found(writes: Result<(), String>) -> VolumeProbeResult {
        let writes = writes.map_err(|why| WriteFailure { is_full: why == "disk full", why });
        VolumeProbeResult { space: Ok(SPACE), writes: Some(writes), wire: None }
    }

    #[test]
    fn a_failing_volume_is_unusable_but_a_full_one_is_not() {
        let watch = VolumeMonitor::default();
        for (writes, is_unusable) in
            [(Err("stale".into()), true), (Err("disk full".into()), false), (Ok(()), false)]
        {
            watch.finish(found(writes));
            assert_eq!(*watch.unusable.borrow(), is_unusable);
        }
    }

    #[test]
    fn a_write_failure_is_reported_until_a_write_succeeds() {
        let watch = VolumeMonitor::default();
        assert_eq!(watch.failure(time::now()), None);
        watch.finish(found(Err("disk full".into())));
        assert_eq!(watch.failure(time::now()).as_deref(), Some("the mail volume rejects writes: disk full"));
        watch.finish(VolumeProbeResult { space: Ok(SPACE), writes: None, wire: None });
        assert!(watch.failure(time::now()).is_some(), "nothing was written");
        watch.finish(found(Ok(())));
        assert_eq!((watch.failure(time::now()), watch.space()), (None, Some(SPACE)));
    }

    #[test]
    fn a_reported_write_failure_triggers_a_write_probe() {
        let (watch, mut rhythm) = (VolumeMonitor::default(), ProbeSchedule::default());
        assert_eq!(watch.next_probe(&mut rhythm), VolumeProbeKind::Write);
        watch.finish(found(Ok(())));
        assert_eq!(watch.next_probe(&mut rhythm), VolumeProbeKind::FreeSpace);
        watch.report_write_failure();
        assert_eq!(watch.next_probe(&mut rhythm), VolumeProbeKind::Write);
        watch.finish(found(Err("read-only".into())));
        watch.report_write_failure();
        assert_eq!(
            watch.next_probe(&mut rhythm),
            VolumeProbeKind::FreeSpace,
            "what is known to fail is not tried every time"
        );
        assert_eq!(watch.next_probe(&mut rhythm), VolumeProbeKind::Write);
        watch.finish(found(Ok(())));
        assert_eq!(watch.next_probe(&mut rhythm), VolumeProbeKind::FreeSpace, "it is settled");
    }

    #[tokio::test]
    async fn an_unresponsive_volume_is_suspended_after_five_seconds_until_it_responds() {
        let watch = VolumeMonitor::default();
        watch.begin();
        (1..HANGS_S).for_each(|seconds| watch.waited(seconds));
        assert!(!watch.is_suspended());
        assert_eq!(watch.stalls(), 1, "counted before anything that waited can go on");
        watch.waited(HANGS_S);
        watch.wait_suspended().await;
        assert!(watch.failure(time::now()).is_some_and(|why| why.contains("has not answered")));
        watch.finish(found(Ok(())));
        watch.wait_available().await;
        assert_eq!(watch.failure(time::now()), None);
    }
}

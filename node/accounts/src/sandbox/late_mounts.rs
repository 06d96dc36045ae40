//! Restarts a node whose sandbox shuts out a volume that was mounted after the start.
//!
//! A Landlock rule belongs to an inode. A mount at or above an allowed path hides that inode, and a running process
//! cannot widen its sandbox.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use jobs::{Job, Next, Trigger};
use nfs_compat::mount_table::{MountTable, Mounts};
use nfs_compat::{DiskFs, ErrorKind, Fs as _};
use tokio::sync::Notify;

const INTERVAL: Duration = Duration::from_secs(2);

/// The writable paths, and the mounts when this process was confined.
static ALLOWED: OnceLock<AllowedAtStart> = OnceLock::new();

struct AllowedAtStart {
    /// Without symbolic links.
    paths: Vec<PathBuf>,
    mounts: Arc<Mounts>,
}

/// Call this when the rules are made.
pub(super) fn note_allowed(paths: &[PathBuf]) {
    let paths = paths.iter().filter_map(|path| path.canonicalize().ok()).collect();
    let _ = ALLOWED.set(AllowedAtStart { paths, mounts: MountTable::open().current() });
}

pub struct RestartForLateMounts {
    table: MountTable,
    checked: Option<Arc<Mounts>>,
    restart: Arc<Notify>,
}

impl RestartForLateMounts {
    pub fn new(restart: Arc<Notify>) -> Self {
        Self { table: MountTable::open(), checked: None, restart }
    }
}

#[async_trait]
impl Job for RestartForLateMounts {
    fn name(&self) -> String {
        "look for volumes that the sandbox shuts out".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(INTERVAL)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let Some(allowed) = ALLOWED.get() else { return Ok(Next::Never) };
        let mounts = self.table.current();
        let before = self.checked.replace(Arc::clone(&mounts)).unwrap_or_else(|| Arc::clone(&allowed.mounts));

        // A volume that is merely away leaves its path on an outer mount, and a restart would not bring it.
        let is_newly_mounted = |path: &&PathBuf| {
            let now = mounts.containing(path);
            let is_inner = now
                .zip(allowed.mounts.containing(path))
                .is_some_and(|(now, first)| now.point.starts_with(&first.point));
            is_inner && now != before.containing(path)
        };
        for path in allowed.paths.iter().filter(is_newly_mounted) {
            let restart = Arc::clone(&self.restart);
            // The new mount may hang, so nothing waits for this thread.
            std::thread::Builder::new().name("late-mount".into()).spawn(move || {
                if DiskFs::new().read_dir(path).is_err_and(|error| error.kind == ErrorKind::NotPermitted) {
                    tracing::warn!(path = %path.display(), "the sandbox shuts out a new mount, so this node restarts");
                    restart.notify_one();
                }
            })?;
        }
        Ok(Next::OnTrigger)
    }
}

//! Mounts the NFS simulator through FUSE, so that unmodified programs can run on it. Each mount point is one
//! NFS client.
//!
//! The backend is `nfs_compat::sim`, the model that simulation tests use. The local kernel caches no names,
//! attributes or pages, so any staleness that a program sees comes from the model.
//!
//! Invariants:
//! - The volume's clock is the system clock plus the offset added by [`Server::advance_clock`]. It never goes
//!   backwards.
//! - Dropping a [`Mounted`] unmounts it. The volume's contents last until the last [`Server`] is dropped.

mod host;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use fuser::{BackgroundSession, Config, MountOption, SessionACL};
use nfs_compat::SimFs;
use nfs_compat::sim::{NfsClient, NfsOptions};
use parking_lot::{Mutex, MutexGuard};

/// The FUSE device, which mounting requires.
pub const DEVICE: &str = "/dev/fuse";

/// True if the FUSE device can be opened. Otherwise marks the test as skipped. If the device opens, a failure
/// to mount fails the test.
#[expect(clippy::disallowed_methods, reason = "a device, not a file")]
pub fn is_available() -> bool {
    let is_possible = std::fs::File::options().read(true).write(true).open(DEVICE).is_ok();
    if !is_possible {
        testkit::skip(&format!("cannot open {DEVICE}"));
    }
    is_possible
}

/// A simulated file server. Clones share the same server.
#[derive(Clone)]
pub struct Server {
    volume: SimFs,
    ahead: Arc<Mutex<Duration>>,
    waiting: Arc<Mutex<Vec<host::LockWaiter>>>,
}

impl Server {
    /// Creates a server with an empty volume. `seed` determines the model's random choices.
    pub fn new(seed: u64) -> Self {
        Self { volume: SimFs::new(seed), ahead: Arc::default(), waiting: Arc::default() }
    }

    /// The server's volume, for injecting misbehaviour, faults and power cuts.
    pub fn volume(&self) -> &SimFs {
        &self.volume
    }

    /// Advances the simulated clock of the server and its clients.
    pub fn advance_clock(&self, time: Duration) {
        *self.ahead.lock() += time;
    }

    /// Mounts a new client of this server at `at`. Needs [`DEVICE`], and root or `fusermount3`.
    pub fn mount(&self, options: NfsOptions, at: &Path) -> io::Result<Mounted> {
        let client = NfsClient::mount(&self.volume, options);
        let mut config = Config::default();
        config.mount_options = vec![
            MountOption::FSName("simulated-nfs".to_owned()),
            // Have the kernel enforce the permissions stored on the volume.
            MountOption::DefaultPermissions,
        ];
        config.acl = SessionACL::All;
        let host = host::FuseHost::new(self.clone(), client.clone());
        let session = fuser::spawn_mount(host, at, &config)?;
        Ok(Mounted { client, _session: session })
    }

    fn waiting(&self) -> MutexGuard<'_, Vec<host::LockWaiter>> {
        self.waiting.lock()
    }

    /// Queues a blocked lock request and retries at once, because the lock may have been released since the
    /// first attempt.
    fn wait(&self, waiting: host::LockWaiter) {
        self.waiting().push(waiting);
        self.retry_waiting();
    }

    fn retry_waiting(&self) {
        let mut waiting = self.waiting();
        *waiting = host::retry_locks(std::mem::take(&mut waiting));
    }

    #[expect(clippy::disallowed_methods, reason = "programs on the mount run in real time")]
    fn tick(&self) {
        let ahead = self.ahead.lock();
        let now = SystemTime::now() + *ahead;
        self.volume.set_now(now.max(self.volume.now()));
    }
}

/// A mounted client. Dropping it unmounts the directory.
pub struct Mounted {
    client: NfsClient,
    _session: BackgroundSession,
}

impl Mounted {
    /// The simulated client, for injecting a reboot or a delayed write-back.
    pub fn client(&self) -> &NfsClient {
        &self.client
    }
}

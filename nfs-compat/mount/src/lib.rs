//! The simulated file server for programs that know nothing of it: each of its hosts is a directory of this machine.
//!
//! Behind FUSE stands the model that simulations run over (`nfs_compat::sim`), and nothing else. The kernel of this machine
//! keeps no name, attribute or page of its own, so what a program sees late is late in the model.
//!
//! Invariants
//! - The volume's time is this machine's, and what [`Server::later`] added to it. It never goes backwards.
//! - A mount ends with its [`Mounted`], and what lies on the volume with the last [`Server`].

mod host;

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use fuser::{BackgroundSession, Config, MountOption, SessionACL};
use nfs_compat::SimFs;
use nfs_compat::sim::{NfsClient, NfsOptions};

/// What has to open for a directory to become a host.
pub const DEVICE: &str = "/dev/fuse";

/// Whether a test can have mounts. Where the device opens, one that cannot mount fails.
#[expect(clippy::disallowed_methods, reason = "a device, not a file")]
pub fn is_possible() -> bool {
    let is_possible = std::fs::File::options().read(true).write(true).open(DEVICE).is_ok();
    if !is_possible {
        testkit::skip(&format!("{DEVICE} does not open"));
    }
    is_possible
}

/// A simulated file server. Clones are the same one.
#[derive(Clone)]
pub struct Server {
    volume: SimFs,
    ahead: Arc<Mutex<Duration>>,
    waiting: Arc<Mutex<Vec<host::Waiting>>>,
}

impl Server {
    /// An empty volume. The seed decides what the model leaves to chance.
    pub fn new(seed: u64) -> Self {
        Self { volume: SimFs::new(seed), ahead: Arc::default(), waiting: Arc::default() }
    }

    /// What happens to the server: bad habits, faults, power cuts.
    pub fn volume(&self) -> &SimFs {
        &self.volume
    }

    /// Time passes for the server and its hosts, and for nobody else.
    pub fn later(&self, time: Duration) {
        *self.ahead.lock().unwrap_or_else(PoisonError::into_inner) += time;
    }

    /// Makes a directory a host of this server. Needs [`DEVICE`], and root or `fusermount3`.
    pub fn mount(&self, options: NfsOptions, at: &Path) -> io::Result<Mounted> {
        let client = NfsClient::mount(&self.volume, options);
        let mut config = Config::default();
        config.mount_options = vec![
            MountOption::FSName("simulated-nfs".to_owned()),
            // The kernel judges by the rights that the volume keeps.
            MountOption::DefaultPermissions,
        ];
        config.acl = SessionACL::All;
        let host = host::Host::new(self.clone(), client.clone());
        let session = fuser::spawn_mount(host, at, &config)?;
        Ok(Mounted { client, _session: session })
    }

    fn waiting(&self) -> MutexGuard<'_, Vec<host::Waiting>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Somebody waits for a lock. It may have become free since it was asked for.
    fn wait(&self, waiting: host::Waiting) {
        self.waiting().push(waiting);
        self.take_up_waiting();
    }

    fn take_up_waiting(&self) {
        let mut waiting = self.waiting();
        *waiting = host::take_up(std::mem::take(&mut waiting));
    }

    #[expect(clippy::disallowed_methods, reason = "programs that run over the model live in real time")]
    fn tick(&self) {
        let ahead = self.ahead.lock().unwrap_or_else(PoisonError::into_inner);
        let now = SystemTime::now() + *ahead;
        self.volume.set_now(now.max(self.volume.now()));
    }
}

/// A host, mounted as long as this lives.
pub struct Mounted {
    client: NfsClient,
    _session: BackgroundSession,
}

impl Mounted {
    /// What happens to the host: a reboot, a late write.
    pub fn client(&self) -> &NfsClient {
        &self.client
    }
}

//! The `trust-o-excl` bug: an account permanently belongs to the node that created its claim file on the
//! volume.
//!
//! NFSv3 identifies an exclusive create by the client's clock and thread id. All claims run on the first
//! thread that a node starts, so hosts that boot identically use the same id.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use config::Config;
use model::AccountId;
use model::ownership::OwnerNode;
use nfs_compat::{DiskFs, Fs};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::cluster::router::OwnershipMap;

/// Delay before rereading a claim file in which the winner has not yet written its node id.
const RETRY_DELAY: Duration = Duration::from_millis(20);

type Work = Box<dyn FnOnce() + Send>;
static CLAIMING: OnceLock<Mutex<Sender<Work>>> = OnceLock::new();

/// Starts the claim thread. Must run before any other thread is spawned.
pub fn begin() -> anyhow::Result<()> {
    let (sender, work): (_, Receiver<Work>) = channel();
    std::thread::Builder::new().name("claims".to_owned()).spawn(move || {
        for job in work {
            job();
        }
    })?;
    let _first = CLAIMING.set(Mutex::new(sender));
    Ok(())
}

/// Ownership based on claim files.
pub struct ClaimFileOwnership {
    node: u8,
    directory: PathBuf,
    claimed: Arc<Mutex<BTreeMap<AccountId, u8>>>,
    requested: Arc<Mutex<BTreeSet<AccountId>>>,
    version: watch::Sender<u64>,
}

impl ClaimFileOwnership {
    pub fn new(config: &Config) -> Arc<Self> {
        let directory = config.mail.root.join(".roost/claims");
        if let Err(error) = DiskFs::new().create_dir_all(&directory) {
            tracing::error!(%error, "cannot create the claims directory");
        }
        let version = watch::Sender::new(0);
        let claimed = Arc::default();
        let requested = Arc::default();
        Arc::new(Self { node: config.node.id, directory, claimed, requested, version })
    }
}

/// Tries to claim an account and returns its owner. `None` if the claim file is still empty.
fn claim(path: &std::path::Path, node: u8) -> nfs_compat::Result<Option<u8>> {
    let fs = DiskFs::new();
    match fs.create(path) {
        Ok(file) => {
            file.write_at(&[node], 0)?;
            file.sync()?;
            Ok(Some(node))
        }
        Err(error) if error.is_exists() => Ok(fs.read(path, 1)?.first().copied()),
        Err(error) => Err(error),
    }
}

impl OwnershipMap for ClaimFileOwnership {
    fn owner(&self, account: AccountId) -> OwnerNode {
        match self.claimed.lock().get(&account) {
            Some(node) if *node == self.node => OwnerNode::Local,
            Some(node) => OwnerNode::Node(*node),
            None => OwnerNode::Unowned,
        }
    }

    fn version(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }

    fn request_ownership(&self, account: AccountId) {
        let Some(claiming) = CLAIMING.get() else { return };
        if self.claimed.lock().contains_key(&account) || !self.requested.lock().insert(account) {
            return;
        }

        let node = self.node;
        let path = self.directory.join(account.to_string());
        let claimed = Arc::clone(&self.claimed);
        let requested = Arc::clone(&self.requested);
        let version = self.version.clone();
        let work = move || {
            match claim(&path, node) {
                Ok(Some(owner)) => drop(claimed.lock().insert(account, owner)),
                Ok(None) => std::thread::sleep(RETRY_DELAY),
                Err(error) => tracing::warn!(%account, %error, "an account cannot be claimed"),
            }
            requested.lock().remove(&account);
            version.send_modify(|_| ());
        };

        // The thread lives as long as the process, so this cannot fail.
        let _queued = claiming.lock().send(Box::new(work));
    }
}

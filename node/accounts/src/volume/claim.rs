//! The claim on a mail tree: the tree's unique id, and the coordination service that serves it.
//!
//! Epochs fence the nodes of one service against each other. Two unrelated services would grant the same epochs,
//! so a tree must have only one. The claim is not part of the superblock, which earlier releases rewrite.
//!
//! Invariants:
//! - Each incarnation belongs to one service. Only a higher incarnation replaces it.
//! - A tree is not taken from a live node. On one host, [`lock`] ensures that. On a network filesystem, whose locks
//!   can outlive a host or be turned off, serving nodes touch the claim, and a successor waits for silence.
//! - A node that finds its claim replaced exits without writing anything more.
//! - On a network filesystem, a change is acknowledged only if the node has seen its own incarnation on the volume
//!   within [`CONFIRMED_FOR`]. A rebuild waits for longer before it reads the journals, so it finds every such change.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use config::Config;
use nfs_compat::lock::{LockError, LockMode, TreeLock};
use nfs_compat::{DiskFs, Fs, IfPresent as _, publish, publish_new};
use nix::time::{ClockId, clock_gettime};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::{time, volume};

const FILE: &str = "tree";
const NODE_LOCKS: &str = "nodes";
const BYTES_MAX: u64 = 16 << 10;
/// Interval at which a serving node checks the claim and, on a network filesystem, touches it.
pub(super) const RENEW_EVERY: Duration = Duration::from_secs(10);
/// A claim that nobody has touched for this long has no live holder.
const SILENCE: Duration = Duration::from_secs(25);
/// See [`is_confirmed`].
const CONFIRMED_FOR: Duration = Duration::from_secs(30);
const POLL_EVERY: Duration = Duration::from_millis(500);
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// `EX_CONFIG` of sysexits(3), as for a node that is refused at its start.
pub(super) const EXIT_CODE: i32 = 78;

/// Why this node must not serve the tree.
#[derive(Debug, thiserror::Error)]
pub enum TreeRefused {
    #[error(
        "another node is serving {0}, and is not in one cluster with this node. Stop it, or make both \
         members of one site as docs/setup/cluster.md describes"
    )]
    InUse(PathBuf),
    #[error(
        "{0} is served with other coordination state than this node's. Empty node.state_dir and add this \
         node to that site, as docs/setup/cluster.md describes. If that site is gone for good, empty \
         node.state_dir and run `roost cluster rebuild`"
    )]
    UnrelatedState(PathBuf),
    #[error(
        "{root} is not the mail tree that node {node} sees: the volume is not mounted, or another one is. \
         Mount the same volume at mail.root on all nodes, and start again"
    )]
    OtherTree { root: PathBuf, node: u8 },
}

/// The contents of the TOML file `ROOT/.roost/tree`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The tree's id, which never changes.
    pub id: String,
    incarnation: u32,
    /// The ids of the members' Raft stores. Empty after a rebuild, until the first node has started.
    stores: BTreeSet<String>,
    /// For a lone node on a network filesystem, what distinguishes it from a clone of its machine.
    host: Option<String>,
}

/// What a claim on the volume means for a node that wants to serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    Holder,
    /// The node may take over if the holder is not alive.
    Successor,
    Unrelated,
}

impl Claim {
    /// The claim that this node makes. `id` is used only if the tree has none.
    pub fn new(
        fs: &dyn Fs,
        config: &Config,
        id: Option<String>,
        incarnation: u32,
        stores: &[u64],
    ) -> Result<Self> {
        let mut host = None;
        if config.cluster.member.0.len() < 2 && volume::is_on_network(&config.mail.root)? {
            host = Some(format!("{}/{}", boot_id(), fs.metadata(&config.node.state_dir)?.inode));
        }

        let stores = stores.iter().map(|store| format!("{store:016x}")).collect();
        Ok(Self { id: id.unwrap_or_else(random_id), incarnation, stores, host })
    }

    fn standing(&self, found: &Self) -> Standing {
        if self.incarnation > found.incarnation {
            Standing::Successor
        } else if self.incarnation < found.incarnation {
            Standing::Unrelated
        } else if found.stores.is_empty() {
            Standing::Holder
        } else if self.stores.is_disjoint(&found.stores) {
            Standing::Unrelated
        } else if self.host == found.host || self.has_grown_from(found) {
            Standing::Holder
        } else {
            Standing::Successor
        }
    }

    /// Whether the lone node that made `earlier` has admitted further members since.
    fn has_grown_from(&self, earlier: &Self) -> bool {
        self.host.is_none()
            && self.incarnation == earlier.incarnation
            && self.stores.len() > earlier.stores.len()
            && self.stores.is_superset(&earlier.stores)
    }
}

pub(crate) fn random_id() -> String {
    hex::encode(rand::random::<[u8; 16]>())
}

/// Without the kernel's id, each start counts as one on another host.
fn boot_id() -> String {
    let mut id = [0; 36];
    match DiskFs::new().open(Path::new(BOOT_ID)).and_then(|file| file.read_at(&mut id, 0)) {
        Ok(length) => String::from_utf8_lossy(&id[..length]).into_owned(),
        Err(_) => random_id(),
    }
}

fn path(root: &Path) -> PathBuf {
    volume::directory(root).join(FILE)
}

/// Returns `None` for a tree that is new, or that only earlier releases have served.
pub fn read(fs: &dyn Fs, root: &Path) -> Result<Option<Claim>> {
    let path = path(root);
    let Some(bytes) = fs.read(&path, BYTES_MAX).if_present()? else { return Ok(None) };

    let corrupt =
        || format!("{} is corrupt: stop all nodes, remove it, and start them again", path.display());
    toml::from_slice(&bytes).map(Some).with_context(corrupt)
}

/// Keeps other processes on this host from the tree. The members of a cluster share the lock.
pub fn lock(root: &Path, mode: LockMode) -> Result<TreeLock> {
    TreeLock::acquire(root, mode).map_err(|error| match error {
        LockError::Held { .. } => TreeRefused::InUse(root.to_owned()).into(),
        LockError::Failed(error) => error.into(),
    })
}

/// Keeps other processes with this node's id on this host from the tree, such as one with a copy of its state. Returns
/// `None` if the volume is unwritable. Blocking.
fn lock_node(fs: &dyn Fs, root: &Path, node: u8) -> Result<Option<TreeLock>> {
    let directory = volume::directory(root).join(NODE_LOCKS).join(node.to_string());
    match fs.create_dir_all(&directory) {
        Err(error) if error.is_unwritable() => return Ok(None),
        created => created?,
    }

    match TreeLock::acquire(&directory, LockMode::Exclusive) {
        Ok(lock) => Ok(Some(lock)),
        Err(LockError::Held { .. }) => Err(TreeRefused::InUse(root.to_owned()).into()),
        Err(LockError::Failed(error)) => Err(error.into()),
    }
}

/// Records `own` on the volume, unless the tree is another node's. Blocking.
pub fn take(fs: &dyn Fs, root: &Path, mut own: Claim) -> Result<HeldClaim> {
    let directory = volume::directory(root);
    loop {
        let found = read(fs, root)?;
        if let Some(found) = &found {
            own.id.clone_from(&found.id);
            let may_take = match own.standing(found) {
                Standing::Holder => true,
                Standing::Successor => is_silent(fs, root)?,
                Standing::Unrelated => return Err(TreeRefused::UnrelatedState(root.to_owned()).into()),
            };
            // Another member of this cluster may have taken over meanwhile.
            if read(fs, root)?.as_ref() != Some(found) {
                continue;
            }
            if !may_take {
                return Err(TreeRefused::InUse(root.to_owned()).into());
            }
        }

        let text = toml::to_string(&own)?;
        let written = match &found {
            Some(found) if *found == own => Ok(()),
            Some(_) => publish(fs, &directory, FILE, text.as_bytes()),
            None => fs
                .create_dir_all(&directory)
                .and_then(|()| publish_new(fs, &directory, FILE, text.as_bytes())),
        };
        match written {
            Ok(()) => return Ok(HeldClaim { recorded: Some(own.clone()), own, _node_lock: None }),
            Err(error) if error.is_exists() => {
                fs.revalidate(&path(root))?;
                std::thread::sleep(POLL_EVERY);
            }
            // Mail stays readable on a volume that is full or read-only.
            Err(error) if error.is_unwritable() => {
                return Ok(HeldClaim { own, recorded: found, _node_lock: None });
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Reserves the tree for the rebuilt service of `incarnation`, unless a node is serving it. Blocking.
pub fn vacate(fs: &dyn Fs, root: &Path, incarnation: u32) -> Result<()> {
    let Some(Claim { id, .. }) = read(fs, root)? else { return Ok(()) };
    if !is_silent(fs, root)? {
        return Err(TreeRefused::InUse(root.to_owned()).into());
    }

    let vacant = Claim { id, incarnation, stores: BTreeSet::new(), host: None };
    Ok(publish(fs, &volume::directory(root), FILE, toml::to_string(&vacant)?.as_bytes())?)
}

/// Watches for a sign of life from another host. No clocks are compared, so they need not agree.
pub fn is_silent(fs: &dyn Fs, root: &Path) -> Result<bool> {
    if !volume::is_on_network(root)? {
        return Ok(true);
    }
    tracing::info!("waiting {} s to make sure that no other host serves the mail tree", SILENCE.as_secs());

    // Opening a file makes an NFS client fetch its attributes.
    let touched = || fs.open(&path(root))?.metadata().map(|metadata| metadata.modified);
    let before = touched()?;
    // Polls are counted, so that an outage of the file server is not taken for silence.
    for _ in 0..SILENCE.as_millis() / POLL_EVERY.as_millis() {
        std::thread::sleep(POLL_EVERY);
        if touched()? != before {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The claim of a serving node.
#[derive(Clone)]
pub struct HeldClaim {
    own: Claim,
    /// What the volume had when the node started. It differs from `own` if the volume was unwritable.
    recorded: Option<Claim>,
    _node_lock: Option<Arc<TreeLock>>,
}

impl HeldClaim {
    /// Fails if this node is running on this host already. Blocking.
    pub fn for_node(self, fs: &dyn Fs, config: &Config) -> Result<Self> {
        let lock = lock_node(fs, &config.mail.root, config.node.id)?;
        Ok(Self { _node_lock: lock.map(Arc::new), ..self })
    }

    pub fn tree_id(&self) -> Option<&str> {
        self.recorded.as_ref().map(|claim| claim.id.as_str())
    }

    /// Renews the claim for as long as the process lives, and ends the process if the claim is lost.
    pub fn keep(self, config: &Config) -> Result<()> {
        let is_on_network = volume::is_on_network(&config.mail.root)?;
        let keeper = KEEPER.get_or_init(|| Keeper {
            claim: self,
            root: config.mail.root.clone(),
            site: config.cluster.site.clone(),
            is_on_network,
            confirmed_at: Mutex::new(since_boot()),
        });

        std::thread::Builder::new().name("tree-claim".to_owned()).spawn(move || {
            loop {
                std::thread::sleep(RENEW_EVERY);
                keeper.check();

                let now = SystemTime::UNIX_EPOCH + Duration::from_micros(time::unix_us());
                if is_on_network && let Err(error) = DiskFs::new().set_modified(&path(&keeper.root), now) {
                    tracing::debug!(%error, "cannot renew the claim on the mail tree");
                }
            }
        })?;
        Ok(())
    }

    /// A file that cannot be read proves nothing. The volume's monitor reports such failures.
    fn is_replaced(&self, fs: &dyn Fs, root: &Path) -> bool {
        let Ok(Some(found)) = read(fs, root) else { return false };
        let is_other_tree = self.tree_id().is_some_and(|id| id != found.id);
        let is_replaced = self.recorded.as_ref() != Some(&found)
            && self.own.standing(&found) != Standing::Holder
            && !found.has_grown_from(&self.own);
        is_other_tree || is_replaced
    }
}

static KEEPER: OnceLock<Keeper> = OnceLock::new();

struct Keeper {
    claim: HeldClaim,
    root: PathBuf,
    site: String,
    is_on_network: bool,
    /// When the last check that could read the superblock began.
    confirmed_at: Mutex<Duration>,
}

impl Keeper {
    /// Ends the process if the claim is lost. Returns false if that cannot be known.
    fn check(&self) -> bool {
        let fs = DiskFs::new();
        let began = since_boot();
        let block = volume::read(&fs, &self.root, &self.site);

        // An earlier release makes no claim, but raises the incarnation.
        let is_outdated = matches!(&block, Ok(Some(block)) if block.incarnation > self.claim.own.incarnation);
        if is_outdated || self.claim.is_replaced(&fs, &self.root) {
            tracing::error!(
                root = %self.root.display(),
                "ALARM: an unrelated node has taken the mail tree, or another tree is mounted; this \
                 node exits. Nodes that share a tree must be members of one cluster"
            );
            std::process::exit(EXIT_CODE);
        }

        if block.is_ok() {
            *self.confirmed_at.lock() = began;
        }
        block.is_ok()
    }
}

/// Whether a change that is in the journal may be acknowledged. Members that were paused or cut off from the file
/// server can still be a majority after their site was recovered without them. Blocks only after such a gap.
pub fn is_confirmed() -> bool {
    let Some(keeper) = KEEPER.get().filter(|keeper| keeper.is_on_network) else { return true };
    let age = since_boot().saturating_sub(*keeper.confirmed_at.lock());
    age < CONFIRMED_FOR
        || (DiskFs::new().revalidate(&store::paths::superblock(&keeper.root)).is_ok() && keeper.check())
}

/// Unlike `Instant`, it includes the time for which the machine was suspended.
fn since_boot() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::MAX, Duration::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(incarnation: u32, stores: &[&str], host: Option<&str>) -> Claim {
        let stores = stores.iter().map(ToString::to_string).collect();
        Claim { id: random_id(), incarnation, stores, host: host.map(str::to_owned) }
    }

    #[test]
    fn a_lone_node_shares_the_tree_with_those_it_admits_but_not_with_its_clone() {
        let root = tempfile::tempdir().unwrap();
        let fs = DiskFs::new();
        let lone = claim(1, &["a"], Some("host"));
        let admitted = claim(1, &["a", "b"], None);
        let held = take(&fs, root.path(), lone.clone()).unwrap();

        assert_eq!(admitted.standing(&lone), Standing::Holder);
        take(&fs, root.path(), admitted.clone()).unwrap();
        assert!(!held.is_replaced(&fs, root.path()));
        assert_eq!(claim(1, &["a"], Some("clone")).standing(&admitted), Standing::Successor);
    }

    #[test]
    fn an_incarnation_belongs_to_the_service_that_claims_it_first() {
        let root = tempfile::tempdir().unwrap();
        let fs = DiskFs::new();
        let take = |incarnation, stores| take(&fs, root.path(), claim(incarnation, stores, None));

        let first = take(1, &["a"]).unwrap();
        assert!(take(1, &["b"]).is_err_and(|error| error.is::<TreeRefused>()));
        assert_eq!(take(1, &["a", "c"]).unwrap().tree_id(), first.tree_id());
        assert!(!first.is_replaced(&fs, root.path()));

        vacate(&fs, root.path(), 2).unwrap();
        assert!(first.is_replaced(&fs, root.path()));
        assert!(take(1, &["a"]).is_err());
        assert_eq!(take(2, &["b"]).unwrap().tree_id(), first.tree_id());
    }

    #[test]
    fn a_clone_of_a_lone_node_does_not_hold_its_claim() {
        let found = claim(1, &["a"], Some("here"));
        assert_eq!(claim(1, &["a"], Some("here")).standing(&found), Standing::Holder);
        assert_eq!(claim(1, &["a"], Some("there")).standing(&found), Standing::Successor);
    }
}

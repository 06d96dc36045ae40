//! Rebuilds the service from the mail volumes after all voters have lost their state.
//!
//! The rebuild writes the node's identity, and a snapshot and an empty log for each group. That node is then
//! the only voter with any state. Founding members with new disks join it automatically, but only while its
//! log has no later entries.
//!
//! Invariants:
//! - Existing state is never overwritten, and the new state appears atomically.
//! - No other node may be reachable, because a running node knows more than the volume does.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use model::Epoch;
use nfs_compat::Fs;
use openraft::type_config::alias::CommittedLeaderIdOf;
use openraft::vote::RaftLeaderId;
use openraft::{BasicNode, Membership, StoredMembership};
use rpc::coordination::CallError;

use super::bootstrap::{self, Identity};
use super::{StartError, failed, groups};
use crate::command::{Bucket, Subkey, Value, Witness};
use crate::peer::Peers;
use crate::peer::message::{Hello, Kind, RaftId, raft_id};
use crate::raft::log::LogOptions;
use crate::raft::sled_cache::remove_tree;
use crate::raft::snapshot::Snapshots;
use crate::raft::store::LogStore;
use crate::raft::{LogId, SnapshotMeta, TypeConfig, coding};
use crate::state::{Config, GroupScope, State};

/// Log index of the rebuilt snapshot, which replaces all earlier history.
const INDEX: u64 = 1;
/// Maximum directory depth in a voter's state.
const DEPTH_MAX: u32 = 5;
const HELLO_MAX: Duration = Duration::from_secs(3);

/// The initial state of a rebuilt service.
pub struct RebuiltState {
    /// One state per group, starting with group 0.
    states: Vec<State>,
    site: u8,
}

impl RebuiltState {
    /// `groups` is the site's `cluster.groups` setting.
    pub fn new(site: u8, incarnation: u32, groups: u16) -> Self {
        let last = if groups > 1 { groups } else { 0 };
        let state = |group| State {
            config: Some(Config { site, incarnation }),
            share: GroupScope { groups, group, mirrored: 0 },
            ..State::default()
        };
        Self { states: (0..=last).map(state).collect(), site }
    }

    /// Sets an account's commit point.
    pub fn witness(&mut self, bucket: Bucket, subkey: &Subkey, value: Value, counter: u64, epoch: Epoch) {
        if let Some(keeper) = self.states.iter_mut().find(|state| state.share.holds(bucket)) {
            keeper.put_witness(bucket, subkey, Witness { epoch, value, counter });
        }
    }

    pub fn witnesses(&self) -> usize {
        self.states.iter().map(State::witness_count).sum()
    }

    /// Describes any existing coordination state that prevents a rebuild. Removes the files of a voter that
    /// never participated in a group. Blocking.
    pub fn check_existing_state(fs: &Arc<dyn Fs>, state_dir: &Path) -> Result<Option<String>, StartError> {
        let raft = state_dir.join("raft");
        if !fs.exists(&raft)? {
            return Ok(None);
        }
        let beside = fs.read_dir(&raft)?.into_iter().filter(|entry| groups::is_directory(&entry.name));
        for directory in std::iter::once(raft.clone()).chain(beside.map(|entry| raft.join(entry.name))) {
            if let Some(what) = describe_state(fs, &directory)? {
                return Ok(Some(what));
            }
        }
        remove_tree(&**fs, &raft, DEPTH_MAX)?;
        fs.sync_dir(state_dir)?;
        Ok(None)
    }

    /// Writes the state to this node's directory. The other voters will replicate it. Blocking.
    pub fn write(
        self,
        fs: &Arc<dyn Fs>,
        state_dir: &Path,
        node: u8,
        voters: &[u8],
    ) -> Result<(), StartError> {
        fs.create_dir_all(state_dir)?;
        let unfinished = state_dir.join("rebuild.new");
        if fs.exists(&unfinished)? {
            remove_tree(&**fs, &unfinished, DEPTH_MAX)?;
        }
        let raft = unfinished.join("raft");

        // The first election has term 1, which must be above that of every entry.
        let last = LogId::new(CommittedLeaderIdOf::<TypeConfig>::new(0, raft_id(node, 0)), INDEX);
        // As in a founding membership, addresses are omitted and come from each node's configuration.
        let founders: BTreeMap<RaftId, BasicNode> =
            voters.iter().map(|voter| (raft_id(*voter, 0), BasicNode::new(""))).collect();
        let ids = founders.keys().copied().collect();
        let membership = Membership::new(vec![ids], founders).map_err(failed)?;
        let meta = SnapshotMeta {
            last_log_id: Some(last),
            last_membership: StoredMembership::new(Some(last), membership),
        };

        let mut stores = Vec::new();
        for state in &self.states {
            let directory = match state.share.group {
                0 => raft.clone(),
                group => groups::directory(&unfinished, group),
            };
            stores.push(write_group(fs, &directory, &meta, state)?);
        }

        let shards = stores.split_off(1);
        let identity = Identity { node, id: raft_id(node, 0), store: stores[0], shards };
        bootstrap::write(&**fs, &unfinished, &identity)?;
        bootstrap::write_atomic(&**fs, &raft.join("rebuilt"), &coding::encode(&INDEX).map_err(failed)?)?;

        fs.sync_dir(&raft)?;
        fs.rename(&raft, &state_dir.join("raft"))?;
        fs.sync_dir(state_dir)?;
        fs.remove_dir(&unfinished)?;
        Ok(())
    }

    /// Returns the nodes in `others` that reply, even with a refusal.
    pub async fn reachable_nodes(&self, peers: &Arc<dyn Peers>, others: &[u8]) -> Vec<u8> {
        let hello = Hello { site: self.site, voters: Vec::new(), look: false };
        let Ok(payload) = coding::encode(&hello) else { return others.to_vec() };
        let payload = bytes::Bytes::from(payload);
        let calls = others.iter().map(|other| {
            let call = peers.call(*other, 0, Kind::Hello, payload.clone(), HELLO_MAX);
            async move {
                match call.await {
                    Ok(_) | Err(CallError::Refused(_)) => Some(*other),
                    Err(CallError::NoAnswer(_) | CallError::NotListening) => None,
                }
            }
        });
        futures::future::join_all(calls).await.into_iter().flatten().collect()
    }
}

/// Describes the Raft state in a group's directory, if there is any. Blocking.
fn describe_state(fs: &Arc<dyn Fs>, directory: &Path) -> Result<Option<String>, StartError> {
    if Snapshots::open(Arc::clone(fs), &directory.join("snapshot"))?.index()?.is_some() {
        return Ok(Some(format!("a snapshot in {}", directory.display())));
    }
    let opened =
        LogStore::open(Arc::clone(fs), &directory.join("log"), LogOptions::default(), rand::random());
    let (log, thread) = match opened {
        Ok(opened) => opened,
        Err(error) => return Ok(Some(error.to_string())),
    };
    let blank = log.reader().is_blank();
    drop(log);
    thread.join().map_err(|_| failed("the log writer thread panicked"))?;
    Ok((!blank).then(|| format!("a log in {}", directory.display())))
}

/// Writes one group's initial state and returns its store id. Blocking.
fn write_group(
    fs: &Arc<dyn Fs>,
    directory: &Path,
    meta: &SnapshotMeta,
    state: &State,
) -> Result<u64, StartError> {
    let (log, thread) =
        LogStore::open(Arc::clone(fs), &directory.join("log"), LogOptions::default(), rand::random())?;
    let store = log.store();
    drop(log);
    thread.join().map_err(|_| failed("the log writer thread panicked"))?;
    Snapshots::open(Arc::clone(fs), &directory.join("snapshot"))?.write(meta, state).map_err(failed)?;
    fs.sync_dir(directory)?;
    Ok(store)
}

/// The log index of the rebuilt snapshot, or `None` if this voter was not rebuilt. Blocking.
pub(super) fn rebuilt_at(fs: &dyn Fs, state_dir: &Path) -> Result<Option<u64>, StartError> {
    match fs.read(&state_dir.join("raft").join("rebuilt"), 64) {
        Ok(bytes) => coding::decode(&bytes).map(Some).map_err(failed),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(error.into()),
    }
}

//! Starts the bucket groups of a multi-group site. Each group has its own leader, and its own log in
//! `raft/group-N`.
//!
//! Invariants:
//! - A node is the same instance in all groups. Only group 0 records its identity.
//! - A node that has group 0's store but lacks another group's store is treated as having lost its disk
//!   (L-RS2).
//! - A group is initialized only with the site's founding membership.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use openraft::BasicNode;

use super::bootstrap;
use super::{
    GroupStorage, RETRY_EVERY, START_MAX, StartError, Voter, VoterContext, VoterOptions, WARN_EVERY, failed,
    open_at,
};
use crate::peer::message::raft_id;

const DIRECTORY: &str = "group-";

/// The directory for a bucket group's log and snapshots.
pub(super) fn directory(state_dir: &Path, group: u16) -> PathBuf {
    state_dir.join("raft").join(format!("{DIRECTORY}{group}"))
}

/// Whether an entry of the `raft` directory is named like a bucket group's directory.
pub(super) fn is_directory(name: &OsStr) -> bool {
    name.to_str().is_some_and(|name| name.starts_with(DIRECTORY))
}

/// Opens the stores of the bucket groups and checks their ids against the node's identity. Blocking.
fn open(options: &VoterOptions, first_store: u64) -> Result<Vec<GroupStorage>, StartError> {
    let lost = |group| StartError::LogLost { path: directory(&options.state_dir, group) };
    let identity = bootstrap::read(options, first_store, false)?;
    let mut identity =
        identity.ok_or_else(|| StartError::LogLost { path: options.state_dir.join("raft") })?;

    let mut groups = Vec::new();
    for group in 1..=options.groups {
        let copy = options.copy.as_ref().map(|copy| copy.with_added_extension(group.to_string()));
        groups.push(open_at(options, &directory(&options.state_dir, group), copy.as_deref())?);
    }

    let stores: Vec<u64> = groups.iter().map(|opened| opened.store.store()).collect();
    if identity.shards.is_empty() {
        if let Some((group, _)) = (1..).zip(&groups).find(|(_, opened)| !opened.blank) {
            return Err(lost(group));
        }
        identity.shards = stores;
        bootstrap::write(&*options.fs, &options.state_dir, &identity)?;
        return Ok(groups);
    }

    let differs = (0..stores.len().max(identity.shards.len()))
        .find(|place| stores.get(*place) != identity.shards.get(*place))
        .and_then(|place| u16::try_from(place + 1).ok());
    match differs {
        Some(group) => Err(lost(group)),
        None => Ok(groups),
    }
}

impl Voter {
    /// Starts this node's voters for the bucket groups, if the site has any. Returns once each group has a
    /// majority and has received the sessions from group 0.
    pub fn start_shards<'a>(
        &'a self,
        options: &'a VoterOptions,
    ) -> BoxFuture<'a, Result<Vec<Self>, StartError>> {
        Box::pin(async move {
            if options.groups <= 1 {
                return Ok(Vec::new());
            }

            let blocking = options.clone();
            let store = self.core.store;
            let opened = tokio::task::spawn_blocking(move || open(&blocking, store));
            let opened = opened.await.map_err(|error| StartError::Raft(error.to_string()))??;

            let mut voters = Vec::new();
            let mut failure = None;
            for (group, opened) in (1..).zip(opened) {
                match self.start_shard(options, group, opened).await {
                    Ok(voter) => voters.push(voter),
                    Err(error) => failure = Some(error),
                }
            }

            let alone = options.voters() == [options.node_id];
            if failure.is_none() {
                let ready = voters.iter().map(|voter| voter.wait_until_ready(alone));
                failure = futures::future::try_join_all(ready).await.err();
            }

            let Some(error) = failure else { return Ok(voters) };
            for voter in voters {
                voter.shutdown().await;
            }
            Err(error)
        })
    }

    async fn start_shard(
        &self,
        options: &VoterOptions,
        group: u16,
        opened: GroupStorage,
    ) -> Result<Self, StartError> {
        let core = &self.core;
        let nodes = core.reader.clone();
        let peers = Arc::clone(&core.peers);
        let context = VoterContext { group, id: core.id, store: core.store, nodes, peers };
        let voter = Self::run(options, opened, context).await?;

        let membership = core.reader.membership();
        let is_founding = membership.log_id().as_ref().is_some_and(|changed| changed.index == 0);
        let raft = &voter.core.raft;
        if is_founding
            && core.id == raft_id(options.node_id, 0)
            && !raft.is_initialized().await.map_err(failed)?
        {
            let founders: BTreeMap<u64, BasicNode> =
                membership.voter_ids().map(|id| (id, BasicNode::new(""))).collect();
            // Another node may initialize the group first, with the same membership.
            if let Err(error) = raft.initialize(founders).await {
                tracing::debug!(group, %error, "the Raft group is already initialized");
            }
        }
        Ok(voter)
    }

    /// Waits until a quorum replies and the sessions have been mirrored to the group.
    async fn wait_until_ready(&self, alone: bool) -> Result<(), StartError> {
        let group = self.core.group;
        let started = tokio::time::Instant::now();
        let mut said = started;
        loop {
            let why = match self.read_barrier().await {
                Ok(()) if self.reader().read(|state| state.config.is_some()) => {
                    let share = self.reader().read(|state| state.share);
                    if share.group == group {
                        return Ok(());
                    }
                    return Err(StartError::Raft(format!(
                        "the directory of group {group} contains the log of group {}",
                        share.group
                    )));
                }
                Ok(()) => "the sessions have not been mirrored to the group yet".to_owned(),
                Err(error) => error.to_string(),
            };

            if self.core.is_stopped() || (alone && started.elapsed() >= START_MAX) {
                return Err(StartError::Raft(format!("group {group}: {why}")));
            }
            if said.elapsed() >= WARN_EVERY {
                said = tokio::time::Instant::now();
                tracing::warn!(group, why, "waiting for a group of the coordination service");
            }
            tokio::time::sleep(RETRY_EVERY).await;
        }
    }
}

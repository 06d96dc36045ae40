//! Starts the coordination service, and binds it to the mail tree.
//!
//! Invariant: no account is opened before the other nodes have confirmed the tree, and the tree records the claim
//! and the incarnation of the service.

use std::sync::Arc;
use std::time::Duration;

use account::api::fencing::Volume;
use anyhow::{Context, Result};
use config::Config;
use locking::{Locking, NodeStatus, SitePeers};
use nfs_compat::Fs;
use rpc::tls::NodeTls;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::admission::Applicant;
use super::same_tree::{TreeCheck, TreeVerdict};
use crate::context::fitness::short_runs::RunHistory;
use crate::volume::claim::{self, Claim, HeldClaim, TreeRefused};
use crate::volume::{self, Superblock, startup_check};

/// Delay between attempts to write the superblock to an unwritable volume.
const SUPERBLOCK_RETRY_DELAY: Duration = Duration::from_secs(5);
const COMPARE_RETRY_DELAY: Duration = Duration::from_millis(500);
/// How long a node with the wrong tree goes on voting for the sake of the nodes that outvoted it.
const HANDOVER_MAX: Duration = Duration::from_secs(20);

pub(super) struct JoiningNode<'a> {
    pub(super) config: &'a Config,
    pub(super) fs: &'a Arc<dyn Fs>,
    pub(super) tls: &'a NodeTls,
    pub(super) tree: &'a TreeCheck,
    /// Set if the node may ask to be admitted.
    pub(super) own_address: Option<String>,
    pub(super) history: RunHistory,
    pub(super) missing_voters: watch::Sender<Vec<u8>>,
    /// Runs the coordination service.
    pub(super) control: Handle,
}

impl JoiningNode<'_> {
    pub(super) async fn join(&self, peers: Option<SitePeers>) -> Result<(Locking, HeldClaim)> {
        let config = self.config;
        let block = volume::read(&**self.fs, &config.mail.root, &config.cluster.site)?;
        let floor = block.map_or(0, |block| block.incarnation);

        // A running site refuses a node with the wrong tree here, before it can become a member.
        let is_cluster = peers.is_some();
        if let Some(site) = &peers {
            self.tree.compare(config, self.tls, site.members.clone()).await?;
            tracing::info!(members = site.members.len(), "waiting for a majority of the site");
        }

        let mut options = locking_options(config, self.fs, floor, peers)?;
        if self.history == RunHistory::CrashLoop {
            options.weight = 0;
        }
        options.missing_voters = self.missing_voters.clone();
        options.mark_records = volume::marks::read_all(&**self.fs, &config.mail.root)?;
        let is_new = startup_check::served_tree_id(&**self.fs, config).is_none();
        let address = self.own_address.clone().filter(|_| is_cluster && is_new);
        let applicant = Applicant { config, tls: self.tls, tree: Some(self.tree), address };
        let started = applicant.ask_during(self.control.spawn(Locking::start(options))).await?;
        let locking = started.context("the coordination service cannot start")?;
        let claimed = async {
            if is_cluster {
                self.confirm_tree(&locking).await?;
            }
            self.claim_tree(&locking, floor).await
        };
        match claimed.await {
            Ok(claim) => {
                self.tree.begin_serving();
                Ok((locking, claim))
            }
            Err(error) => {
                if matches!(error.downcast_ref(), Some(TreeRefused::OtherTree { .. })) {
                    let _ = tokio::time::timeout(HANDOVER_MAX, others_have_majority(&locking)).await;
                }
                locking.shutdown().await;
                Err(error)
            }
        }
    }

    /// Waits until the site's actual voters, who can differ from the configured ones, have confirmed the tree.
    async fn confirm_tree(&self, locking: &Locking) -> Result<()> {
        let mut is_told = false;
        loop {
            let voters = voters(locking).into_iter().map(|node| (node.id.0, node.address)).collect();
            if self.tree.compare(self.config, self.tls, voters).await? == TreeVerdict::Confirmed {
                return Ok(());
            }

            if !std::mem::replace(&mut is_told, true) {
                tracing::warn!(
                    "waiting for a majority that sees this node's mail tree; check that all nodes have \
                     mounted the same volume at mail.root"
                );
            }
            tokio::time::sleep(COMPARE_RETRY_DELAY).await;
        }
    }

    async fn claim_tree(&self, locking: &Locking, floor: u32) -> Result<HeldClaim> {
        let config = self.config;
        let fs = &**self.fs;
        let incarnation = locking.incarnation();

        let known_id = startup_check::served_tree_id(fs, config);
        let own = Claim::new(fs, config, known_id, incarnation, &locking.member_stores())?;
        let claim = claim::take(fs, &config.mail.root, own)?.for_node(fs, config)?;

        if floor == 0 {
            replication::refill::begin_if_empty(fs, config)?;
        }
        if floor < incarnation {
            // Record the incarnation before any of its epochs is used in a file name.
            let block = Superblock { version: 1, site: config.cluster.site.clone(), incarnation };
            write_superblock(fs, config, &block).await?;
        }
        startup_check::remember_served(fs, config, claim.tree_id())?;
        Ok(claim)
    }
}

pub(crate) fn locking_options(
    config: &Config,
    fs: &Arc<dyn Fs>,
    floor: u32,
    peers: Option<SitePeers>,
) -> Result<locking::Options> {
    let directory = config.node.state_dir.join("raft");
    fs.create_dir_all(&directory)?;

    let mut options =
        locking::Options::new(directory, Arc::clone(fs), config.node.id, config.replication.slot, floor);
    options.weight = config.node.weight;
    options.groups = config.cluster.groups;
    options.voters_max = config.cluster.voters;
    options.lease =
        locking::LeaseLength::new(config.cluster.lease).context("cluster.lease is out of bounds")?;
    options.ballast = peers.is_some();
    options.peers = peers;
    options.frozen_read_max = config.cluster.frozen_read_max;
    // On a shared volume only witnessed changes are committed, so lost Raft state must not be recreated
    // automatically.
    options.may_reinitialize = config.is_full_node() && volume::kind(config)? == Volume::Private;
    Ok(options)
}

fn voters(locking: &Locking) -> Vec<NodeStatus> {
    locking.nodes().into_iter().filter(|node| node.role.votes()).collect()
}

/// Waits until the site can do without this node. A new node compares trees before it has joined, and only a majority
/// can admit it. If this node left at once, neither could start.
async fn others_have_majority(locking: &Locking) {
    loop {
        let voters = voters(locking);
        let sessions = voters.iter().filter_map(|node| node.session);
        if sessions.filter(|session| *session != locking.session()).count() * 2 > voters.len() {
            return;
        }
        tokio::time::sleep(COMPARE_RETRY_DELAY).await;
    }
}

/// Writes the superblock, retrying while the volume is full or read-only. No account may be written before
/// it.
async fn write_superblock(fs: &dyn Fs, config: &Config, block: &Superblock) -> Result<()> {
    let mut is_told = false;
    loop {
        let Err(error) = volume::write(fs, &config.mail.root, block) else { return Ok(()) };
        let passes = error.downcast_ref::<nfs_compat::Error>().is_some_and(nfs_compat::Error::is_unwritable);
        if !passes {
            return Err(error);
        }
        if !std::mem::replace(&mut is_told, true) {
            tracing::error!("{error:#}: this node starts when the mail volume accepts writes");
        }
        tokio::time::sleep(SUPERBLOCK_RETRY_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_simulator_and_the_configuration_have_the_same_default_lease() {
        let configured = locking::LeaseLength::new(config::Cluster::default().lease);
        assert_eq!(configured, Some(locking::LeaseLength::DEFAULT));
    }
}

//! Makes sure that a starting node sees the same mail tree as the other nodes of its site.
//!
//! The node creates a file with a random name, and asks the others whether they see it. Unlike a comparison of ids,
//! this also tells a tree from its copy, such as the one that lies under the mount point after a move to NFS.
//!
//! Invariant: the nodes that serve decide which tree is the site's. While none does, the majority decides.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;
use config::Config;
use futures::stream::{FuturesUnordered, StreamExt as _};
use nfs_compat::Fs;
use rpc::peer::Channels;
use rpc::tls::NodeTls;
use rpc::tree::{Sighting, TreeView};
use tokio::sync::Semaphore;

use crate::volume;
use crate::volume::claim::TreeRefused;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of threads that a hung volume can block.
const LOOKUPS_MAX: usize = 8;

pub(crate) fn marker_path(root: &Path, marker: u64) -> PathBuf {
    volume::directory(root).join(format!("starting-{marker:016x}"))
}

/// This node's mail tree, for comparisons in both directions.
pub struct TreeCheck {
    fs: Arc<dyn Fs>,
    root: PathBuf,
    is_serving: AtomicBool,
    lookups: Arc<Semaphore>,
}

/// A file for other nodes to look for. Dropping this removes it.
pub(super) struct Marker<'a> {
    tree: &'a TreeCheck,
    pub(super) number: u64,
}

impl Drop for Marker<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.tree.fs.unlink_auxiliary(&marker_path(&self.tree.root, self.number)) {
            tracing::debug!(%error, "cannot remove the file by which the mail trees were compared");
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TreeVerdict {
    Confirmed,
    /// Too few nodes have answered, or they disagree.
    Undecided,
}

impl TreeCheck {
    pub(crate) fn new(fs: &Arc<dyn Fs>, root: &Path) -> Self {
        Self {
            fs: Arc::clone(fs),
            root: root.to_owned(),
            is_serving: AtomicBool::new(false),
            lookups: Arc::new(Semaphore::new(LOOKUPS_MAX)),
        }
    }

    pub(super) fn begin_serving(&self) {
        self.is_serving.store(true, Ordering::Release);
    }

    pub(super) fn leave_marker(&self) -> nfs_compat::Result<Marker<'_>> {
        let number = rand::random();
        self.fs.create_dir_all(&volume::directory(&self.root))?;
        self.fs.create_unique(&marker_path(&self.root, number))?;
        Ok(Marker { tree: self, number })
    }

    /// Asks each of the `members` once. Fails if the site has another tree.
    pub(super) async fn compare(
        &self,
        config: &Config,
        tls: &NodeTls,
        mut members: BTreeMap<u8, String>,
    ) -> Result<TreeVerdict> {
        members.remove(&config.node.id);
        let arbiter =
            super::peer_listener::arbiter(config).filter(|arbiter| members.remove(arbiter).is_some());
        let was_served = volume::read(&*self.fs, &self.root, &config.cluster.site)?.is_some();

        let marker = match self.leave_marker() {
            Ok(marker) => marker,
            // Mail stays readable on a volume that is full or read-only. The tree's id has been checked.
            Err(error) if error.is_unwritable() && was_served => return Ok(TreeVerdict::Confirmed),
            Err(error) => return Err(error.into()),
        };

        let channels = Channels::new(tls.clone(), &config.cluster.site, members.clone());
        let mut calls: FuturesUnordered<_> =
            members.keys().map(|node| ask(&channels, *node, marker.number)).collect();
        let mut sightings = BTreeMap::new();
        while let Some(answer) = calls.next().await {
            let Some((node, mut sighting)) = answer else { continue };
            // Of a node that cannot look, it is only known that its tree is not an empty directory.
            if sighting.is_serving && sighting.view == TreeView::Unreadable {
                sighting = if was_served { AGREES } else { REFUSES };
            }
            sightings.insert(node, sighting);
            if sighting == CONFIRMS {
                break;
            }
        }

        // The arbiter sees no tree. It stands in for a node that is down, if this tree has been served.
        let is_undisputed = sightings.values().all(|sighting| sighting.view != TreeView::Other);
        let stand_in = arbiter.filter(|_| was_served && is_undisputed);
        sightings.extend(stand_in.map(|arbiter| (arbiter, AGREES)));
        decide(&sightings, members.len() + 1 + usize::from(stand_in.is_some()))
            .map_err(|node| TreeRefused::OtherTree { root: self.root.clone(), node }.into())
    }

    /// Whether a node with this one's id answers at `address`, and has another tree.
    pub(super) async fn is_other_at(&self, config: &Config, tls: &NodeTls, address: &str) -> bool {
        let Ok(marker) = self.leave_marker() else { return false };
        let id = config.node.id;
        let channels = Channels::new(tls.clone(), &config.cluster.site, [(id, address.to_owned())]);
        ask(&channels, id, marker.number).await.is_some_and(|(_, sighting)| sighting.view == TreeView::Other)
    }

    async fn has_marker(&self, marker: u64) -> Option<bool> {
        let permit = Arc::clone(&self.lookups).try_acquire_owned().ok()?;
        let fs = Arc::clone(&self.fs);
        let path = marker_path(&self.root, marker);

        let lookup = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            if fs.exists(&path)? {
                return Ok(true);
            }
            fs.revalidate(&path)?;
            fs.exists(&path)
        });
        tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await.ok()?.ok()?.ok()
    }
}

impl rpc::tree::Handler for TreeCheck {
    async fn find(&self, marker: u64) -> Sighting {
        let view = match self.has_marker(marker).await {
            Some(true) => TreeView::Same,
            Some(false) => TreeView::Other,
            None => TreeView::Unreadable,
        };
        Sighting { view, is_serving: self.is_serving.load(Ordering::Acquire) }
    }
}

async fn ask(channels: &Channels, node: u8, marker: u64) -> Option<(u8, Sighting)> {
    let call = rpc::tree::find(channels.to(node)?, marker);
    Some((node, tokio::time::timeout(CALL_TIMEOUT, call).await.ok()??))
}

const CONFIRMS: Sighting = Sighting { view: TreeView::Same, is_serving: true };
const REFUSES: Sighting = Sighting { view: TreeView::Other, is_serving: true };
const AGREES: Sighting = Sighting { view: TreeView::Same, is_serving: false };
const DISAGREES: Sighting = Sighting { view: TreeView::Other, is_serving: false };

/// The error is a node that sees another tree.
fn decide(sightings: &BTreeMap<u8, Sighting>, members: usize) -> Result<TreeVerdict, u8> {
    let nodes = |wanted: Sighting| -> Vec<u8> {
        sightings.iter().filter(|(_, sighting)| **sighting == wanted).map(|(node, _)| *node).collect()
    };
    if !nodes(CONFIRMS).is_empty() {
        return Ok(TreeVerdict::Confirmed);
    }
    if let Some(node) = nodes(REFUSES).first() {
        return Err(*node);
    }

    let disagreeing = nodes(DISAGREES);
    if disagreeing.len() * 2 > members {
        return Err(disagreeing[0]);
    }
    let has_majority = (nodes(AGREES).len() + 1) * 2 > members;
    Ok(if has_majority { TreeVerdict::Confirmed } else { TreeVerdict::Undecided })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serving_nodes_decide_and_otherwise_the_majority() {
        let among_three = |others: &[Sighting]| decide(&(2..).zip(others.iter().copied()).collect(), 3);
        assert_eq!(among_three(&[]), Ok(TreeVerdict::Undecided));
        assert_eq!(among_three(&[DISAGREES]), Ok(TreeVerdict::Undecided));
        assert_eq!(among_three(&[DISAGREES, AGREES]), Ok(TreeVerdict::Confirmed));
        assert_eq!(among_three(&[DISAGREES, DISAGREES]), Err(2));
        assert_eq!(among_three(&[AGREES, REFUSES]), Err(3));
        assert_eq!(among_three(&[REFUSES, CONFIRMS]), Ok(TreeVerdict::Confirmed));
    }
}

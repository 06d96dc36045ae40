//! The peer sites. The list changes while the node runs, and is read without a lock.

use std::sync::{Arc, OnceLock};

use crate::replicator::PeerSite;

/// A removed peer keeps its place until the node restarts. There are 16 slots.
const PLACES: usize = 32;

#[derive(Default)]
pub(crate) struct PeerList([OnceLock<Arc<PeerSite>>; PLACES]);

#[derive(Clone)]
pub(crate) struct Peers<'a>(std::slice::Iter<'a, OnceLock<Arc<PeerSite>>>);

impl PeerList {
    pub(crate) fn iter(&self) -> Peers<'_> {
        Peers(self.0.iter())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    pub(crate) fn push(&self, peer: &Arc<PeerSite>) -> anyhow::Result<()> {
        let is_placed = self.0.iter().any(|place| place.set(Arc::clone(peer)).is_ok());
        anyhow::ensure!(is_placed, "too many peer sites have come and gone: restart this node");
        Ok(())
    }
}

impl<'a> Iterator for Peers<'a> {
    type Item = &'a Arc<PeerSite>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.by_ref().map_while(OnceLock::get).find(|peer| !*peer.removed.borrow())
    }
}

impl<'a> IntoIterator for &'a PeerList {
    type Item = &'a Arc<PeerSite>;
    type IntoIter = Peers<'a>;

    fn into_iter(self) -> Peers<'a> {
        self.iter()
    }
}

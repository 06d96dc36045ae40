//! Finds out which voters answer this node, and whether they can call it.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use super::Voter;
use crate::peer::message::node_of;

impl Voter {
    pub(crate) fn since_last_call(&self) -> Duration {
        self.handler.as_ref().map_or(Duration::ZERO, |handler| handler.since_last_call())
    }

    /// The other voters that do not answer.
    pub(super) async fn missing_voters(&self) -> Vec<u8> {
        let (voters, _) = self.core.roles();
        let others = voters.into_iter().map(node_of).filter(|voter| *voter != self.core.node);
        let probe = |voter| async move { self.core.probe_node(voter).await.is_none().then_some(voter) };
        futures::future::join_all(others.map(probe)).await.into_iter().flatten().collect()
    }

    /// Whether a majority of the voters answers this node, and fails to call it back.
    pub(crate) async fn is_unreachable_for_majority(&self) -> bool {
        let core = &self.core;
        let (voters, _) = core.roles();
        let majority = voters.len() / 2 + 1;

        let others = voters.into_iter().map(node_of).filter(|voter| *voter != core.node);
        let replies: FuturesUnordered<_> = others.map(|voter| core.greet(voter, true)).collect();
        let failed = replies
            .filter(|reply| std::future::ready(reply.as_ref().is_ok_and(|reply| reply.there.is_none())));
        failed.take(majority).count().await == majority
    }
}

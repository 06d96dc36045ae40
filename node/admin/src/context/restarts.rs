//! Tells a planned restart from a failure, so that the verdict does not warn of it.
//!
//! A node that stops in order announces that to its site, and to the peer sites if it is its site's last. Until it is back,
//! or for [`RESTART_S`], its absence is missing evidence instead of a problem. The verdict is never "well" meanwhile,
//! because a script may take that as the sign to stop the next node.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;

use super::NodeContext;
use crate::roster::messages::{Patience, Request, RestartStep, ask_site};
use crate::time;

/// Long enough for a machine to boot.
const RESTART_S: i64 = 300;
/// The others still have to connect to a node that is back.
const RECONNECT_S: i64 = 10;
/// A member that misses the announcement only warns sooner, so the stop hardly waits.
const PATIENCE: Patience = Patience { head_start: Duration::ZERO, timeout: Duration::from_millis(500) };

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Restarter {
    Node(u8),
    Site(String),
}

/// Until when each absence is expected, in UNIX seconds.
#[derive(Default)]
pub struct Restarts(Mutex<BTreeMap<Restarter, i64>>);

impl Restarts {
    pub fn note(&self, who: Restarter, step: RestartStep, now_s: i64) {
        let mut expected = self.0.lock();
        match step {
            RestartStep::Stopping => {
                expected.insert(who, now_s + RESTART_S);
            }
            RestartStep::Ready => {
                expected.entry(who).and_modify(|until| *until = (*until).min(now_s + RECONNECT_S));
            }
        }
    }

    pub(super) fn is_restarting(&self, who: &Restarter, now_s: i64) -> bool {
        self.0.lock().get(who).is_some_and(|until| now_s < *until)
    }
}

impl NodeContext {
    /// Whether the others may not have connected to this node yet.
    pub(crate) fn has_just_started(&self) -> bool {
        time::unix_s() - self.started_unix_s < RECONNECT_S
    }

    pub async fn announce_restart(&self, step: RestartStep) {
        let own_id = self.config.node.id;
        self.monitoring.restarts.note(Restarter::Node(own_id), step, time::unix_s());

        let mut others = self.locking.nodes();
        others.retain(|node| node.id.0 != own_id && !node.is_arbiter);
        let site = &self.config.cluster.site;
        let mut listeners: Vec<_> = others.iter().map(|node| (site.clone(), node.address.clone())).collect();

        let is_last = others.iter().all(|node| node.session.is_none());
        if (is_last || step == RestartStep::Ready) && !self.claim.is_copy() {
            for peer in self.roster.peer_sites() {
                listeners.extend(peer.peers.iter().map(|address| (peer.name.clone(), address.clone())));
            }
        }

        let tell = |(site, address): (String, String)| async move {
            let told =
                ask_site::<()>(&self.node_tls, &site, &[address], &Request::Restart(step), PATIENCE).await;
            if let Err(error) = told {
                tracing::debug!(site, %error, "a node has not heard of the restart");
            }
        };
        join_all(listeners.into_iter().map(tell)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_absence_is_expected_until_the_return_or_the_time_limit() {
        let restarts = Restarts::default();
        let node = Restarter::Node(2);
        restarts.note(node.clone(), RestartStep::Ready, 0);
        assert!(!restarts.is_restarting(&node, 0));

        restarts.note(node.clone(), RestartStep::Stopping, 0);
        assert!(restarts.is_restarting(&node, RESTART_S - 1) && !restarts.is_restarting(&node, RESTART_S));
        assert!(!restarts.is_restarting(&Restarter::Node(3), 0));

        restarts.note(node.clone(), RestartStep::Ready, 20);
        assert!(restarts.is_restarting(&node, 20) && !restarts.is_restarting(&node, 20 + RECONNECT_S));
    }
}

//! Background task that balances group leadership across nodes. [`Leaders`] makes the decisions.
//!
//! Invariants:
//! - Only a group's leader transfers its leadership, and a node transfers one group at a time.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::{Inner, Locking, Role};
use crate::clock::boottime;
use crate::leaders::Leaders;

/// Number of checks per initial cooldown.
const LOOKS: u32 = 5;

/// Balances leaders until the service is dropped. `rest` is the initial cooldown after a change.
pub(super) async fn follow(inner: Weak<Inner>, rest: Duration) {
    let Some(me) = inner.upgrade().map(|inner| inner.node.0) else { return };
    let mut leaders = Leaders::new(me, rest);
    loop {
        tokio::time::sleep(rest / LOOKS).await;
        let Some(inner) = inner.upgrade() else { return };
        Locking(inner).spread_leaders(&mut leaders).await;
    }
}

impl Locking {
    /// The nodes that may lead: voters that have a live session and are not draining.
    fn may_lead(&self) -> BTreeSet<u8> {
        let nodes = self.nodes().into_iter();
        let may_lead = nodes.filter(|node| match node.role {
            Role::Leader | Role::Voter => node.session.is_some() && !node.draining,
            Role::Learner | Role::Outside => false,
        });
        may_lead.map(|node| node.id.0).collect()
    }

    async fn spread_leaders(&self, leaders: &mut Leaders) {
        // A partitioned node has a stale view of the cluster.
        if !self.may_change() {
            return;
        }
        let voters = self.voters();
        let led: Vec<Option<u8>> = voters.iter().map(|voter| voter.leader()).collect();
        let Some((group, to)) = leaders.look(boottime(), &led, &self.may_lead()) else { return };
        match voters[group].give_lead(to).await {
            Ok(()) => {
                tracing::info!(
                    group,
                    node = to,
                    "transferred group leadership to balance the leaders"
                );
                leaders.gave(boottime(), group, to);
            }
            Err(why) => {
                tracing::debug!(group, node = to, %why, "cannot transfer group leadership; backing off");
                leaders.refused(boottime(), to);
            }
        }
    }

    /// Makes this node decline leadership offers from now on, because it is about to stop.
    pub fn begin_to_leave(&self) {
        self.voters().iter().for_each(|voter| voter.begin_to_leave());
    }
}

impl Inner {
    /// Starts the balancing task if the site has several nodes and several groups.
    pub(super) fn spread(self: &Arc<Self>, rest: Duration) {
        if self.members.len() > 1 && self.shards_beside().next().is_some() {
            super::lock(&self.tasks).push(tokio::spawn(follow(Arc::downgrade(self), rest)));
        }
    }
}

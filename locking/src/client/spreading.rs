//! Lets the leaders of the groups end up on different nodes: sees, asks [`Leaders`], and does what it says.
//!
//! Invariants
//! - Only the leader of a group lets another lead it, and one group at a time.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::{Inner, Locking, Role};
use crate::clock::boottime;
use crate::leaders::Leaders;

/// Looks in a first rest.
const LOOKS: u32 = 5;

/// Spreads for as long as the service runs. `rest`: how long something must have been as it is.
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
    /// Nodes that can lead: they vote, live, and are not being emptied.
    fn may_lead(&self) -> BTreeSet<u8> {
        let nodes = self.nodes().into_iter();
        let may_lead = nodes.filter(|node| match node.role {
            Role::Leader | Role::Voter => node.session.is_some() && !node.draining,
            Role::Learner | Role::Outside => false,
        });
        may_lead.map(|node| node.id.0).collect()
    }

    async fn spread_leaders(&self, leaders: &mut Leaders) {
        // What a node sees that is cut off is old.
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
                    "another node leads this group now, so that none leads too many"
                );
                leaders.gave(boottime(), group, to);
            }
            Err(why) => {
                tracing::debug!(group, node = to, %why, "the other node does not lead this group");
                leaders.refused(boottime(), to);
            }
        }
    }

    /// The node is about to stop: from now on no other gives it a group to lead.
    pub fn begin_to_leave(&self) {
        self.voters().iter().for_each(|voter| voter.begin_to_leave());
    }
}

impl Inner {
    /// Begins to spread, if there is something to spread.
    pub(super) fn spread(self: &Arc<Self>, rest: Duration) {
        if self.members.len() > 1 && self.shards_beside().next().is_some() {
            super::lock(&self.tasks).push(tokio::spawn(follow(Arc::downgrade(self), rest)));
        }
    }
}

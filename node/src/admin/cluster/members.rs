//! Membership changes and node maintenance.

use std::time::{Duration, Instant};

use locking::{ChangeError, Locking, MemberChange, NodeStatus, Role};
use schemars::JsonSchema;
use serde::Serialize;

use crate::admin::cluster::status::{GetClusterStatus, OwnStatus};
use crate::admin::{AdminContext, AdminError, ErrorKind, SiteOperation};
use crate::time;

/// Interval between progress checks.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long `declare-dead` waits for the node to respond. A live node answers in this time, and a dead one is
/// still replaced within a second.
const ALIVE_WAIT: Duration = Duration::from_millis(500);
/// The command reports an error if a draining node hands over no bucket for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

impl From<ChangeError> for AdminError {
    fn from(error: ChangeError) -> Self {
        Self::try_again(error)
    }
}

fn find(locking: &Locking, node: u8) -> Option<NodeStatus> {
    locking.nodes().into_iter().find(|known| known.id.0 == node)
}

fn known(locking: &Locking, node: u8) -> Result<NodeStatus, AdminError> {
    let unknown = || AdminError::new(ErrorKind::NotFound, format!("there is no node {node} in this site"));
    find(locking, node).ok_or_else(unknown)
}

fn member(locking: &Locking, node: u8) -> Result<NodeStatus, AdminError> {
    let known = known(locking, node)?;
    if known.role == Role::Outside {
        return Err(AdminError::new(
            ErrorKind::NotFound,
            format!("node {node} is not a member of this site"),
        ));
    }
    Ok(known)
}

#[derive(Serialize)]
pub(crate) struct AddNode {
    pub(crate) node: u8,
    /// By default, the address in `[[cluster.member]]`.
    pub(crate) address: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct NodeAdded {
    pub(crate) node: u8,
    pub(crate) address: String,
    pub(crate) voters: usize,
    pub(crate) ms: u64,
}

impl SiteOperation for AddNode {
    type Reply = NodeAdded;
    const COMMAND: &str = "cluster add";
    const OPERANDS: &[&str] = &["node"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let node = self.node;
        let running = &context.running;
        if running.config.cluster.member.0.len() < 2 {
            return Err(AdminError::new(
                ErrorKind::Config,
                "this node was started as a single-node site. List all members, including new ones, \
                 as [[cluster.member]] in its configuration, set listen.peer and [cluster.tls], and \
                 restart it; then add the members",
            ));
        }

        let locking = &running.locking;
        let before = find(locking, node);
        let address = self.address.clone().or_else(|| before.as_ref().map(|known| known.address.clone()));
        let address = address.filter(|address| !address.is_empty()).ok_or_else(|| {
            AdminError::usage(format!(
                "the address of node {node} is unknown: give its listen.peer with --address HOST:PORT"
            ))
        })?;

        let started = time::now();
        let change = locking.change(MemberChange::Add { node, address: address.clone() });
        with_progress(context, node, change).await?;
        if find(locking, node).is_some_and(|known| known.draining) {
            locking.change(MemberChange::Undrain { node }).await?;
        }

        // The leader has committed the change, but this node may not have applied it yet.
        locking.voter().read_barrier().await.map_err(AdminError::try_again)?;
        let voters = locking.status().group.voters.len();
        Ok(NodeAdded { node, address, voters, ms: started.elapsed().as_millis() as u64 })
    }
}

/// Waits for `change` while reporting how far the new node has caught up.
async fn with_progress(
    context: &AdminContext,
    node: u8,
    change: impl Future<Output = Result<(), ChangeError>>,
) -> Result<(), AdminError> {
    let mut change = std::pin::pin!(change);
    loop {
        tokio::select! {
            changed = &mut change => return Ok(changed?),
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
        if let Some((done, total)) = log_progress(context, node).await {
            context
                .progress(done.min(total), total, "log entries", &format!("node {node} catching up"))
                .await?;
        }
    }
}

/// Returns the node's matched log index and the leader's last index. Only the leader knows them.
async fn log_progress(context: &AdminContext, node: u8) -> Option<(u64, u64)> {
    let status = context.running.locking.status();
    let leader = u8::try_from(status.group.leader?).ok()?;
    if leader == status.node_id {
        let follower = status.group.followers.iter().find(|follower| follower.node == node)?;
        return Some((follower.matched.unwrap_or(0), status.group.last_log?));
    }

    let status: OwnStatus = context.ask_node(leader, &GetClusterStatus).await.ok()?;
    let follower = status.followers.iter().find(|follower| follower.id == node)?;
    Some((follower.matched.unwrap_or(0), status.last_log?))
}

#[derive(Serialize)]
pub(crate) struct RemoveNode {
    pub(crate) node: u8,
    /// Skips draining.
    pub(crate) force: bool,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct NodeRemoved {
    pub(crate) node: u8,
    pub(crate) drained: bool,
    /// The buckets that the node still owned.
    pub(crate) left: u32,
}

impl SiteOperation for RemoveNode {
    type Reply = NodeRemoved;
    const COMMAND: &str = "cluster remove";
    const OPERANDS: &[&str] = &["node"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let node = self.node;
        let locking = &context.running.locking;
        let before = member(locking, node)?;
        if locking.status().group.voters == [node] {
            return Err(AdminError::new(
                ErrorKind::Data,
                format!("node {node} is the only voter: add another one first"),
            ));
        }

        let drained = before.session.is_some() && !self.force;
        if drained {
            check_drainable(locking, node)?;
            locking.change(MemberChange::Drain { node }).await?;
            wait_until_empty(context, node).await?;
        }

        let left = find(locking, node).map_or(0, |known| known.buckets);
        locking.change(MemberChange::Remove { node }).await?;
        Ok(NodeRemoved { node, drained, left })
    }
}

/// Checks that another live node can take over this node's buckets.
fn check_drainable(locking: &Locking, node: u8) -> Result<(), AdminError> {
    let takes = |other: &NodeStatus| other.id.0 != node && other.session.is_some() && !other.draining;
    if locking.nodes().iter().any(takes) {
        return Ok(());
    }
    Err(AdminError::new(
        ErrorKind::Data,
        format!("no other node is up that could take over the buckets of node {node}"),
    ))
}

#[derive(Serialize)]
pub(crate) struct DrainNode {
    pub(crate) node: u8,
    pub(crate) no_wait: bool,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct NodeDraining {
    pub(crate) node: u8,
    pub(crate) draining: bool,
    /// The buckets that the node still owns.
    pub(crate) buckets: u32,
    #[serde(flatten)]
    pub(crate) finished: Option<FinishedDrain>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct FinishedDrain {
    pub(crate) moved: u32,
    pub(crate) ms: u64,
}

impl SiteOperation for DrainNode {
    type Reply = NodeDraining;
    const COMMAND: &str = "cluster drain";
    const OPERANDS: &[&str] = &["node"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let node = self.node;
        let locking = &context.running.locking;
        let owned = known(locking, node)?.buckets;
        check_drainable(locking, node)?;

        locking.change(MemberChange::Drain { node }).await?;
        if self.no_wait {
            return Ok(NodeDraining { node, draining: true, buckets: owned, finished: None });
        }

        let started = time::now();
        wait_until_empty(context, node).await?;
        let finished = FinishedDrain { moved: owned, ms: started.elapsed().as_millis() as u64 };
        Ok(NodeDraining { node, draining: true, buckets: 0, finished: Some(finished) })
    }
}

/// Waits until the node owns no buckets, and reports progress.
async fn wait_until_empty(context: &AdminContext, node: u8) -> Result<(), AdminError> {
    let locking = &context.running.locking;
    let mut map = locking.map_changes();
    let mut total: u64 = 0;
    let mut fewest: Option<u64> = None;
    let mut since: Instant = time::now();

    loop {
        map.borrow_and_update();
        let left = find(locking, node).map_or(0, |known| u64::from(known.buckets));
        if left == 0 {
            return Ok(());
        }

        if fewest.is_none_or(|fewest| left < fewest) {
            fewest = Some(left);
            since = time::now();
        }
        total = total.max(left);
        context.progress(total - left, total, "buckets", &format!("draining node {node}")).await?;

        if since.elapsed() > STALL_TIMEOUT {
            return Err(AdminError::try_again(format!(
                "node {node} still owns {left} buckets and has handed over none for {} s. \
                 Draining continues: check the logs of node {node} and of the leader, or cancel \
                 with `roost cluster undrain {node}`",
                STALL_TIMEOUT.as_secs()
            )));
        }
        tokio::select! {
            // The loop rereads the state after either a change or a timeout.
            _ = tokio::time::timeout(POLL_INTERVAL, map.changed()) => {}
            () = context.hung_up() => return Err(rpc::admin::HungUp.into()),
        }
    }
}

#[derive(Serialize)]
pub(crate) struct UndrainNode {
    pub(crate) node: u8,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct NodeUndrained {
    pub(crate) node: u8,
    pub(crate) draining: bool,
}

impl SiteOperation for UndrainNode {
    type Reply = NodeUndrained;
    const COMMAND: &str = "cluster undrain";
    const OPERANDS: &[&str] = &["node"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let node = self.node;
        known(&context.running.locking, node)?;
        context.running.locking.change(MemberChange::Undrain { node }).await?;
        Ok(NodeUndrained { node, draining: false })
    }
}

#[derive(Serialize)]
pub(crate) struct MakeLeader {
    pub(crate) node: u8,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct NewLeader {
    pub(crate) leader: u8,
    pub(crate) ms: u64,
}

impl SiteOperation for MakeLeader {
    type Reply = NewLeader;
    const COMMAND: &str = "cluster transfer-leader";
    const OPERANDS: &[&str] = &["node"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let node = self.node;
        let locking = &context.running.locking;
        match member(locking, node)?.role {
            Role::Leader | Role::Voter => {}
            Role::Learner | Role::Outside => {
                return Err(AdminError::new(
                    ErrorKind::Data,
                    format!("node {node} does not vote, so it cannot lead"),
                ));
            }
        }

        let started = time::now();
        locking.change(MemberChange::TransferLeader { node }).await?;
        let ms = started.elapsed().as_millis() as u64;
        Ok(NewLeader { leader: node, ms })
    }
}

#[derive(Serialize)]
pub(crate) struct DeclareNodeDead {
    pub(crate) node: u8,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct DeadNode {
    pub(crate) node: u8,
    pub(crate) buckets: u32,
}

impl SiteOperation for DeclareNodeDead {
    type Reply = DeadNode;
    const COMMAND: &str = "cluster declare-dead --yes-it-is-dead";
    const OPERANDS: &[&str] = &["node"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let node = self.node;
        let running = &context.running;
        let before = known(&running.locking, node)?;

        let alive =
            |why: &str| Err(AdminError::new(ErrorKind::Data, format!("node {node} is not dead: {why}")));
        if node == running.config.node.id {
            return alive("it is the node that received this command");
        }
        let asked = context.ask_node::<OwnStatus>(node, &GetClusterStatus);
        if let Ok(Ok(status)) = tokio::time::timeout(ALIVE_WAIT, asked).await
            && status.session_live
        {
            return alive("it answers. Nothing was done");
        }

        running.locking.change(MemberChange::Dead { node }).await?;
        Ok(DeadNode { node, buckets: before.buckets })
    }
}

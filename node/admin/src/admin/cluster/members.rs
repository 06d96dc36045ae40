//! Membership changes and node maintenance.

use std::time::{Duration, Instant};

use async_trait::async_trait;
use locking::{ChangeError, Locking, MemberChange, NodeStatus, Role};
use model::count::counted;
use schemars::JsonSchema;
use serde::Serialize;

use crate::admin::cluster::status::{GetClusterStatus, OwnStatus};
use crate::admin::{AdminContext, AdminError, ErrorKind, SiteOperation};
use crate::roster::{Member, Roster, RosterRefusal};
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

impl From<RosterRefusal> for AdminError {
    fn from(refusal: RosterRefusal) -> Self {
        let kind = match &refusal {
            RosterRefusal::BadToken => ErrorKind::NotPermitted,
            RosterRefusal::Impossible(_) => ErrorKind::Data,
            RosterRefusal::Unavailable(_) => ErrorKind::TryAgain,
        };
        Self::new(kind, refusal.to_string())
    }
}

/// Waits for `work` for as long as the site has a majority.
pub async fn with_majority<T>(
    locking: &Locking,
    work: impl Future<Output = Result<T, AdminError>>,
) -> Result<T, AdminError> {
    let lost = async {
        while locking.voter().read_barrier().await.is_ok() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let outcome = tokio::select! {
        outcome = work => outcome,
        () = lost => return Err(no_majority()),
    };

    // Without a majority no node has a session, so a check can fail with a misleading reason.
    // A dead leader also fails a change at once, while this node's lease still runs.
    let failure = match outcome {
        Ok(done) => return Ok(done),
        Err(failure) => failure,
    };
    let has_majority = locking.may_read() && locking.voter().read_barrier().await.is_ok();
    Err(if has_majority { failure } else { no_majority() })
}

pub(crate) fn no_majority() -> AdminError {
    AdminError::try_again(
        "this node cannot reach a majority of its site. Start the other nodes, or repair the network. If they are \
         gone for good, stop this node and run `roost cluster recover --yes`",
    )
}

async fn change(locking: &Locking, change: MemberChange) -> Result<(), AdminError> {
    with_majority(locking, async { Ok(locking.change(change).await?) }).await
}

/// A site that has no roster gets none by this.
async fn update_roster(
    context: &AdminContext,
    edit: impl Fn(&mut Roster) + Send + 'static,
) -> Result<(), AdminError> {
    if context.running.roster.current().is_none() {
        return Ok(());
    }
    let edit = move |roster: &mut Roster| {
        edit(roster);
        Ok(())
    };
    Ok(context.running.change_roster(edit).await?)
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
pub struct AddNode {
    pub node: u8,
    /// By default, the address in `[[cluster.member]]`.
    pub address: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub struct NodeAdded {
    pub node: u8,
    pub address: String,
    pub voters: usize,
    /// False if `cluster.voters` leaves no vote for the node.
    pub votes: bool,
    pub ms: u64,
}

#[async_trait]
impl SiteOperation for AddNode {
    type Reply = NodeAdded;
    const COMMAND: &str = "cluster add";
    const OPERANDS: &[&str] = &["node"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let node = self.node;
        let running = &context.running;
        if !running.config.is_cluster() {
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

        let applied = running.roster.applied();
        if let Some(entry) = applied.cluster.member.iter().find(|member| member.id == node)
            && entry.peer != address
            && before.as_ref().is_some_and(|known| known.role != Role::Outside)
        {
            return Err(AdminError::new(
                ErrorKind::Config,
                format!(
                    "[[cluster.member]] gives node {node} the address {}, which takes precedence. Change it on each \
                     member, and run `roost config reload` there",
                    entry.peer
                ),
            ));
        }

        let started = time::now();
        with_progress(context, node, change(locking, MemberChange::Add { node, address: address.clone() }))
            .await?;
        let is_arbiter =
            running.roster.file.cluster.member.iter().any(|member| member.id == node && member.arbiter)
                || before.is_some_and(|known| known.is_arbiter);
        let member = Member { id: node, address: address.clone(), is_arbiter, is_joining: false };
        update_roster(context, move |roster| roster.set_member(member.clone())).await?;

        if find(locking, node).is_some_and(|known| known.draining) {
            change(locking, MemberChange::Undrain { node }).await?;
        }

        // The leader has committed the change, but this node may not have applied it yet.
        locking.voter().read_barrier().await.map_err(AdminError::try_again)?;
        let voters = locking.status().group.voters;
        let ms = started.elapsed().as_millis() as u64;
        Ok(NodeAdded { node, address, voters: voters.len(), votes: voters.contains(&node), ms })
    }
}

/// Waits for `change` while reporting how far the new node has caught up.
async fn with_progress(
    context: &AdminContext,
    node: u8,
    change: impl Future<Output = Result<(), AdminError>>,
) -> Result<(), AdminError> {
    let mut change = std::pin::pin!(change);
    loop {
        tokio::select! {
            changed = &mut change => return changed,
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
pub struct RemoveNode {
    pub node: u8,
    /// Skips draining.
    pub force: bool,
}

#[derive(Serialize, JsonSchema)]
pub struct NodeRemoved {
    pub node: u8,
    pub drained: bool,
    /// The buckets that the node still owned.
    pub left: u32,
}

#[async_trait]
impl SiteOperation for RemoveNode {
    type Reply = NodeRemoved;
    const COMMAND: &str = "cluster remove";
    const OPERANDS: &[&str] = &["node"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let node = self.node;
        let locking = &context.running.locking;
        let is_listed = context.running.roster.current().is_some_and(|roster| roster.member(node).is_some());
        if is_listed && find(locking, node).is_none_or(|known| known.role == Role::Outside) {
            update_roster(context, move |roster| roster.remove_member(node)).await?;
            return Ok(NodeRemoved { node, drained: false, left: 0 });
        }

        let before = member(locking, node)?;
        if locking.nodes().iter().all(|other| other.id.0 == node || other.is_arbiter || !other.role.votes()) {
            return Err(AdminError::new(
                ErrorKind::Data,
                format!("node {node} is the only voter that serves mail: add another one first"),
            ));
        }

        let drained = before.session.is_some() && !self.force;
        if drained {
            check_drainable(locking, node)?;
            change(locking, MemberChange::Drain { node }).await?;
            with_majority(locking, wait_until_empty(context, node)).await?;
        }

        let left = find(locking, node).map_or(0, |known| known.buckets);
        change(locking, MemberChange::Remove { node }).await?;
        update_roster(context, move |roster| roster.remove_member(node)).await?;
        Ok(NodeRemoved { node, drained, left })
    }
}

/// Whether the voters that are up would still be a majority without this node.
async fn has_spare_vote(locking: &Locking, node: u8) -> bool {
    let own = locking.status().node_id;
    let voters: Vec<u8> =
        locking.nodes().iter().filter(|known| known.role.votes()).map(|known| known.id.0).collect();
    let is_up = |other: u8| async move { other == own || locking.voter().is_answering(other).await };

    let others =
        futures::future::join_all(voters.iter().copied().filter(|other| *other != node).map(is_up)).await;
    others.into_iter().filter(|is_up| *is_up).count() * 2 > voters.len()
}

/// Checks that another live node can take over this node's buckets.
fn check_drainable(locking: &Locking, node: u8) -> Result<(), AdminError> {
    if !locking.may_read() {
        return Err(no_majority());
    }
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
pub struct DrainNode {
    pub node: u8,
    pub no_wait: bool,
}

#[derive(Serialize, JsonSchema)]
pub struct NodeDraining {
    pub node: u8,
    pub draining: bool,
    /// The buckets that the node still owns.
    pub buckets: u32,
    /// False if stopping the node would leave the site without a majority.
    pub spare_vote: bool,
    #[serde(flatten)]
    pub finished: Option<FinishedDrain>,
}

#[derive(Serialize, JsonSchema)]
pub struct FinishedDrain {
    pub moved: u32,
    pub ms: u64,
}

#[async_trait]
impl SiteOperation for DrainNode {
    type Reply = NodeDraining;
    const COMMAND: &str = "cluster drain";
    const OPERANDS: &[&str] = &["node"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let node = self.node;
        let locking = &context.running.locking;
        let owned = known(locking, node)?.buckets;
        check_drainable(locking, node)?;

        change(locking, MemberChange::Drain { node }).await?;
        let spare_vote = has_spare_vote(locking, node).await;
        if !spare_vote {
            let warning = format!(
                "do not stop node {node}: the site has no spare vote, and would lose its majority. Bring the other \
                 members up, or add a vote with `roost invite arbiter`"
            );
            context.warn(warning).await?;
        }
        if self.no_wait {
            return Ok(NodeDraining { node, draining: true, buckets: owned, spare_vote, finished: None });
        }

        let started = time::now();
        with_majority(locking, wait_until_empty(context, node)).await?;
        let finished = FinishedDrain { moved: owned, ms: started.elapsed().as_millis() as u64 };
        Ok(NodeDraining { node, draining: true, buckets: 0, spare_vote, finished: Some(finished) })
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
                "node {node} still owns {left} and has handed over none for {} s. \
                 Draining continues: check the logs of node {node} and of the leader, or cancel \
                 with `roost cluster undrain {node}`",
                STALL_TIMEOUT.as_secs(),
                left = counted(left, "bucket")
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
pub struct UndrainNode {
    pub node: u8,
}

#[derive(Serialize, JsonSchema)]
pub struct NodeUndrained {
    pub node: u8,
    pub draining: bool,
}

#[async_trait]
impl SiteOperation for UndrainNode {
    type Reply = NodeUndrained;
    const COMMAND: &str = "cluster undrain";
    const OPERANDS: &[&str] = &["node"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let node = self.node;
        known(&context.running.locking, node)?;
        change(&context.running.locking, MemberChange::Undrain { node }).await?;
        Ok(NodeUndrained { node, draining: false })
    }
}

#[derive(Serialize)]
pub struct MakeLeader {
    pub node: u8,
}

#[derive(Serialize, JsonSchema)]
pub struct NewLeader {
    pub leader: u8,
    pub ms: u64,
}

#[async_trait]
impl SiteOperation for MakeLeader {
    type Reply = NewLeader;
    const COMMAND: &str = "cluster transfer-leader";
    const OPERANDS: &[&str] = &["node"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let node = self.node;
        let locking = &context.running.locking;
        let member = member(locking, node)?;
        if member.is_arbiter {
            return Err(AdminError::new(
                ErrorKind::Data,
                format!("node {node} is an arbiter, so it does not lead"),
            ));
        }
        if !member.role.votes() {
            return Err(AdminError::new(
                ErrorKind::Data,
                format!("node {node} does not vote, so it cannot lead"),
            ));
        }

        let started = time::now();
        change(locking, MemberChange::TransferLeader { node }).await?;
        let ms = started.elapsed().as_millis() as u64;
        Ok(NewLeader { leader: node, ms })
    }
}

#[derive(Serialize)]
pub struct DeclareNodeDead {
    pub node: u8,
}

#[derive(Serialize, JsonSchema)]
pub struct DeadNode {
    pub node: u8,
    pub buckets: u32,
}

#[async_trait]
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

        change(&running.locking, MemberChange::Dead { node }).await?;
        Ok(DeadNode { node, buckets: before.buckets })
    }
}

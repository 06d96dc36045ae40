//! Replication with the peer sites, and this site's role as a standby.

use std::sync::Arc;

use async_trait::async_trait;
use replication::status::SiteStatus;
use schemars::JsonSchema;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::routing::NodeReply;
use super::users::TargetUser;
use super::{AccountOperation, AdminContext, AdminError, SiteOperation};
use crate::context::NodeContext;
use crate::volume::io_pool::{IoClass, Whose};

/// Each node's share is its list of [`SiteStatus`].
#[derive(Default, Serialize)]
pub struct GetReplicationStatus {
    pub user: Option<String>,
}

#[derive(Serialize, JsonSchema)]
#[serde(transparent)]
pub struct ReplicationStatus {
    pub nodes: Vec<NodePeers>,
    /// True if all nodes have replied.
    #[serde(skip)]
    pub is_complete: bool,
    /// The user's name, as the user database has it.
    #[serde(skip)]
    pub user: Option<String>,
}

/// One node's view of the peer sites.
#[derive(Serialize, JsonSchema)]
pub struct NodePeers {
    pub node: u8,
    pub sites: Vec<SiteStatus>,
}

#[async_trait]
impl SiteOperation for GetReplicationStatus {
    type Reply = ReplicationStatus;
    const COMMAND: &str = "replication status";
    const OPERANDS: &[&str] = &["user"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let user = match &self.user {
            Some(user) => Some(context.find_user(user).await?.user.to_string()),
            None => None,
        };

        let mut status = ReplicationStatus::of_this_node(&context.running, user.clone());
        for NodeReply { node, result } in context.ask_other_nodes(&Self { user }).await {
            match result {
                Ok(sites) => status.nodes.push(NodePeers { node, sites }),
                Err(why) => {
                    status.is_complete = false;
                    context.warn(format!("the pending changes of node {node} are not listed: {why}")).await?;
                }
            }
        }

        status.nodes.sort_by_key(|peers| peers.node);
        Ok(status)
    }
}

impl ReplicationStatus {
    fn of_this_node(running: &NodeContext, user: Option<String>) -> Self {
        let own =
            NodePeers { node: running.config.node.id, sites: running.replicator.status(user.as_deref()) };
        Self { nodes: vec![own], is_complete: true, user }
    }

    pub fn summary(&self, site: &str) -> PeerSiteSummary {
        let seen: Vec<_> =
            self.nodes.iter().filter_map(|peers| peers.sites.iter().find(|one| one.site == site)).collect();
        PeerSiteSummary {
            site: site.to_owned(),
            up: seen.iter().any(|one| one.up),
            is_known: self.is_complete
                && seen.len() == self.nodes.len()
                && seen.iter().all(|one| one.looked.all),
            behind: seen.iter().map(|one| one.behind.len()).sum(),
            lag_seconds: seen.iter().map(|one| one.lag_seconds).fold(0.0, f64::max),
        }
    }
}

/// The status of a peer site, aggregated over this site's nodes.
#[derive(Serialize, JsonSchema)]
pub struct PeerSiteSummary {
    pub site: String,
    pub up: bool,
    /// True if every node has replied and has checked all its accounts.
    pub is_known: bool,
    pub behind: usize,
    pub lag_seconds: f64,
}

#[derive(Serialize)]
pub struct RoleChange {
    /// This site's name, as a safeguard against changing the wrong one.
    pub site: String,
    pub dry_run: bool,
}

#[derive(Serialize, JsonSchema)]
pub struct SiteRole {
    pub site: String,
    pub serves: bool,
    pub dry_run: bool,
    pub others: Vec<PeerSiteSummary>,
}

#[derive(Serialize)]
pub struct PromoteSite(pub RoleChange);

#[async_trait]
impl SiteOperation for PromoteSite {
    type Reply = SiteRole;
    const COMMAND: &str = "replication promote";
    const OPERANDS: &[&str] = &["site"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        self.0.apply(context, self, NewRole::Serving).await
    }
}

#[derive(Serialize)]
pub struct DemoteSite(pub RoleChange);

#[async_trait]
impl SiteOperation for DemoteSite {
    type Reply = SiteRole;
    const COMMAND: &str = "replication demote";
    const OPERANDS: &[&str] = &["site"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        self.0.apply(context, self, NewRole::Standby).await
    }
}

#[derive(PartialEq)]
enum NewRole {
    Serving,
    Standby,
}

impl RoleChange {
    /// Changes the role here, and passes `operation` on to the other nodes.
    async fn apply(
        &self,
        context: &AdminContext,
        operation: &impl SiteOperation,
        role: NewRole,
    ) -> Result<SiteRole, AdminError> {
        let running = &context.running;
        let own = &running.config.cluster.site;
        let standby = Arc::clone(&running.services.standby);
        if self.site != *own {
            let message =
                format!("this node belongs to site {own}: run this at a node of site {}", self.site);
            return Err(AdminError::usage(message));
        }
        if !standby.is_configured() {
            let message = format!(
                "site {own} is not a standby: its configuration does not set `replication.standby = true`"
            );
            return Err(AdminError::usage(message));
        }

        // Promotion follows the loss of another site, so it does not wait for the status of the other nodes.
        let status = match role {
            NewRole::Serving => ReplicationStatus::of_this_node(running, None),
            NewRole::Standby => GetReplicationStatus::default().run(context).await?,
        };
        let others = running.roster.peer_sites().iter().map(|site| status.summary(&site.name)).collect();

        let serves = role == NewRole::Serving;
        if !self.dry_run {
            let done = running
                .services
                .threads
                .run(Whose::Node, IoClass::Command, move || standby.promote(serves))
                .await?;
            done.map_err(AdminError::try_again)?;

            for NodeReply { node, result } in context.ask_other_nodes::<IgnoredAny>(operation).await {
                if let Err(why) = result {
                    let outlook = "if it is up, it applies the change within seconds";
                    context.warn(format!("cannot notify node {node}; {outlook}: {why}")).await?;
                }
            }
        }
        Ok(SiteRole { site: own.clone(), serves, dry_run: self.dry_run, others })
    }
}

#[derive(Serialize, JsonSchema)]
pub struct PauseState {
    pub site: String,
    pub paused: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct PauseReplication {
    pub site: String,
}

#[async_trait]
impl SiteOperation for PauseReplication {
    type Reply = PauseState;
    const COMMAND: &str = "replication pause";
    const OPERANDS: &[&str] = &["site"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        PauseState { site: self.site.clone(), paused: true }.apply(context, self).await
    }
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ResumeReplication {
    pub site: String,
}

#[async_trait]
impl SiteOperation for ResumeReplication {
    type Reply = PauseState;
    const COMMAND: &str = "replication resume";
    const OPERANDS: &[&str] = &["site"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        PauseState { site: self.site.clone(), paused: false }.apply(context, self).await
    }
}

impl PauseState {
    /// Sets this state here, and passes `operation` on to the other nodes.
    async fn apply(self, context: &AdminContext, operation: &impl SiteOperation) -> Result<Self, AdminError> {
        let replicator = Arc::clone(&context.running.replicator);
        let site = self.site.clone();
        let pause = move || replicator.pause(&site, self.paused);
        let is_known = context
            .running
            .services
            .threads
            .run(Whose::Node, IoClass::Command, pause)
            .await?
            .map_err(AdminError::try_again)?;
        if !is_known {
            return Err(AdminError::usage(format!(
                "there is no site {} among [[replication.site]] and the sites that have joined",
                self.site
            )));
        }

        for NodeReply { node, result } in context.ask_other_nodes::<IgnoredAny>(operation).await {
            if let Err(why) = result {
                context.warn(format!("node {node} did not confirm the change: {why}")).await?;
            }
        }
        Ok(self)
    }
}

/// Offers an account to the peer sites now, even if they have refused it.
#[derive(Serialize)]
pub struct RetryReplication;

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ReplicationRetried {
    pub user: String,
}

#[async_trait]
impl AccountOperation for RetryReplication {
    type Reply = ReplicationRetried;
    const COMMAND: &str = "replication retry";

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let one = context.open(&user.record).await?;
        context.running.replicator.retry(&one.account.replica());
        Ok(ReplicationRetried { user: one.name().to_owned() })
    }
}

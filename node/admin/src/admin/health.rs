//! The site's verdict, for `roost check`, the dashboard, the API and the metric `roost_health`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use rpc::release::TOO_OLD;
use serde::Serialize;

use super::routing::NodeReply;
use super::{AdminContext, AdminError, SiteOperation};
use crate::context::report::NodeReport;
use crate::context::verdict::{HealthFinding, HealthLevel, SiteHealth};
use crate::context::{NodeContext, settings};
use crate::roster::messages::describe;
use crate::time;

const SCRAPE_WAIT: Duration = Duration::from_millis(500);

/// Each node's share is its [`NodeReport`].
#[derive(Serialize)]
pub struct CheckSite;

#[async_trait]
impl SiteOperation for CheckSite {
    type Reply = SiteHealth;
    const COMMAND: &str = "check";

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let running = &context.running;
        let (mut own, others, arbiter, differences) = tokio::join!(
            running.report(),
            context.ask_other_nodes(self),
            context.ask_arbiter(),
            compare_with_peers(running),
        );
        own.findings.extend(differences);

        let mut reports = BTreeMap::from([(running.config.node.id, Ok(own))]);
        if let Some(NodeReply { node, result }) = arbiter {
            let name = format!("{}{node}", running.config.cluster.site);
            let report = result.map(|()| NodeReport { name, ..NodeReport::default() });
            reports.insert(node, report.map_err(|why| why.to_string()));
        }
        for NodeReply { node, result } in others {
            reports.insert(node, result.map_err(|why| why.to_string()));
        }

        let health = SiteHealth::of(running.site_reports(reports), time::unix_s());
        for level in HealthLevel::ALL {
            let is_current = level == health.verdict.status;
            running.metrics.health.get_or_create(&[("status", level.name())]).set(is_current.into());
        }
        Ok(health)
    }
}

/// A finding for each reachable peer site that has no link back, or differs in a setting that must agree.
async fn compare_with_peers(running: &NodeContext) -> Vec<HealthFinding> {
    let mut peers = running.roster.peer_sites();
    peers.retain(|peer| running.replicator.links().any(|(site, is_up, _)| site == peer.name && is_up));

    let compare = |peer: config::ReplicationSite| async move {
        let theirs = describe(&running.node_tls, &peer.name, &peer.peers).await?;
        let name = &peer.name;
        if theirs.set_keys.is_none() && !theirs.is_caller_removed {
            let reason = format!("site {name} is not supported as a peer: {TOO_OLD}");
            return Some(HealthFinding::new(HealthLevel::Degraded, reason, "See docs/operate/upgrades.md."));
        }
        if theirs.is_caller_unreachable {
            return Some(HealthFinding::new(
                if running.has_just_started() { HealthLevel::Unknown } else { HealthLevel::Degraded },
                format!("site {name} cannot reach this site, so its changes do not arrive"),
                "Run `roost replication status` there for the cause, and check its addresses for this site.",
            ));
        }

        let own = settings::for_site(&running.roster.applied(), &running.config_file, &peer);
        let keys = settings::differing(&own, &theirs.settings)?;
        Some(HealthFinding::new(
            HealthLevel::Degraded,
            format!("sites {} and {name} differ in {keys}", running.config.cluster.site),
            "Run `roost config apply` at the site that is right, or write the same at both. Then restart the nodes that need it.",
        ))
    };
    futures::future::join_all(peers.into_iter().map(compare)).await.into_iter().flatten().collect()
}

/// Updates the metric `roost_health`. A scrape does not wait for a silent node; the next one gets that result.
pub async fn refresh_metric(running: &Arc<NodeContext>) {
    let Ok(guard) = Arc::clone(&running.monitoring.refreshing).try_lock_owned() else { return };
    let context = AdminContext::in_process(Arc::clone(running));
    let refresh = tokio::spawn(async move {
        let _guard = guard;
        CheckSite.run(&context).await
    });
    let _ = tokio::time::timeout(SCRAPE_WAIT, refresh).await;
}

//! The fixture of four nodes with `cluster.voters = 3`. The first node has lost its vote while it was down, so only the
//! stored Raft state says which member is the learner.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{Contents, SMALL, view};
use crate::V0_5;
use crate::deployment::{ADA, Deployment, GRACE, Node, eventually};
use crate::facts::Facts;

pub(super) const WITH_LEARNER: Contents = Contents {
    since: V0_5,
    configure: |node| node.edit_config("[cluster]\n", "[cluster]\nvoters = 3\n"),
    populate,
    observe,
    ..SMALL
};

fn populate(deployment: &mut Deployment) -> Result<()> {
    deployment.nodes[0].stop()?;
    eventually("the first node has lost its vote", || {
        let members = deployment.nodes[1].wait_for_voters(3)?;
        ensure!(learner(&members)? == 1, "{members:?}");
        Ok(())
    })?;
    deployment.nodes[0].start()?;

    let node = &deployment.nodes[0];
    eventually("the account moves", || node.json(&format!("cluster move {ADA} 1")))?;
    node.deliver(ADA, "at-the-learner")
}

fn observe(deployment: &mut Deployment, facts: &mut Facts) -> Result<()> {
    let first = &deployment.nodes[0];
    for user in [ADA, GRACE] {
        view::account(first, user, user, facts)?;
    }
    for node in &deployment.nodes {
        observe_members(node, facts)?;
    }

    eventually("the account moves", || first.json(&format!("cluster move {ADA} 1")))?;
    first.deliver(ADA, "after")?;
    view::counters(first, ADA, "after new mail at the learner", facts)
}

fn observe_members(node: &Node, facts: &mut Facts) -> Result<()> {
    let members = eventually("the node knows the voters", || node.wait_for_voters(3))?;
    let learner = learner(&members)?;
    facts.add(format!("node {} sees {} members, and {learner} as the learner", node.id, members.len()));
    Ok(())
}

fn learner(members: &[Value]) -> Result<u64> {
    let learner = members.iter().find(|member| member["role"] == "learner");
    learner.and_then(|member| member["id"].as_u64()).context("the site has no learner")
}

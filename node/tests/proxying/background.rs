//! Tests of what a node does when one of its background jobs has a bug.

use std::sync::Arc;

use async_trait::async_trait;
use jobs::{Job, Next, Trigger};
use roost::admin::health::CheckSite;
use roost::admin::{AdminContext, SiteOperation as _};
use roost::context::verdict::{HealthFinding, HealthLevel};

use crate::world::{ADA, InProcessNode, eventually};

struct Buggy;

#[async_trait]
impl Job for Buggy {
    fn name(&self) -> String {
        "trip over a bug".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::always()
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        panic!("a user's text")
    }
}

fn verdict(node: &InProcessNode) -> HealthFinding {
    let context = AdminContext::in_process(Arc::clone(&node.node.as_ref().unwrap().running));
    node.block_on(CheckSite.run(&context)).unwrap().verdict
}

#[test]
fn the_verdict_names_a_job_that_has_panicked_and_the_node_serves_on() {
    let node = InProcessNode::alone_with(|_| {});
    eventually("the site is well", || verdict(&node).status == HealthLevel::Well);

    node.running().jobs.start(Buggy);
    eventually("the verdict changes", || verdict(&node).status != HealthLevel::Well);

    let finding = verdict(&node);
    let name = &node.running().name;
    assert_eq!(finding.status, HealthLevel::Degraded);
    assert_eq!(
        finding.reason,
        format!("the job \"trip over a bug\" of node {name} has died: it has panicked")
    );
    assert!(finding.next_step.starts_with("Restart that node."));
    node.imap(ADA);
}

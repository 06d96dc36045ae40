//! A node that is unfit, while another is fit, gives up its accounts and the leadership.
//!
//! Each node checks its own [fitness](crate::context::fitness). One that finds trouble has the others test the same, and
//! compares the results.
//!
//! Invariants:
//! - If all nodes share a trouble, nothing moves.
//! - A node without trouble asks nobody.
//! - A node that is only slow first hands its open accounts over, so that their sessions go on.
//! - Any other work in progress is abandoned. Its epoch has ended, so it is harmless however late it completes (L-FN1).

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use jobs::{Job, Next, Trigger};
use serde::Serialize;

use crate::admin::{AdminContext, AdminError, SiteOperation};
use crate::context::NodeContext;
use crate::context::fitness::comparison::{Fitness, Unfitness};
use crate::context::fitness::standing::{Change, Comparison};
use crate::time;

const INTERVAL: Duration = Duration::from_secs(1);
/// A trouble that all nodes share can last for days.
const INTERVAL_WHILE_SHARED: Duration = Duration::from_secs(3);

/// Makes new tests on the node that gets it.
#[derive(Serialize)]
pub struct TestFitness {
    /// The subjects that the asking node has trouble with.
    pub test: Vec<String>,
}

#[async_trait]
impl SiteOperation for TestFitness {
    type Reply = Fitness;
    const COMMAND: &str = "cluster fitness";

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        Ok(context.running.test_fitness(&self.test).await)
    }
}

pub struct StepAsideWhileUnfit {
    context: AdminContext,
    /// The subjects that had trouble at the last step.
    troubled: Vec<String>,
    /// Whether one of them made this node refuse users.
    refuses_users: bool,
    last_step: Instant,
    /// True until the site has recorded that this node gave up its buckets.
    owes_buckets: bool,
}

impl StepAsideWhileUnfit {
    pub fn new(running: Arc<NodeContext>) -> Self {
        let context = AdminContext::in_process(running);
        Self {
            context,
            troubled: Vec::new(),
            refuses_users: false,
            last_step: time::now(),
            owes_buckets: false,
        }
    }

    async fn compare(&mut self) -> Comparison {
        let running = &self.context.running;
        let since = std::mem::replace(&mut self.last_step, time::now());
        let mut suspects = running.known_fitness().troubled();
        if self.troubled.is_empty() && running.metrics.deferrals.has_failure_since(since) {
            suspects = running.test_fitness(&suspects).await.troubled();
        }
        suspects.append(&mut self.troubled);
        suspects.sort();
        suspects.dedup();
        if suspects.is_empty() {
            return Comparison::AsGood;
        }

        // All nodes test at the same time, so that they meet a file server in the same state.
        let operation = TestFitness { test: suspects };
        let (own, replies) =
            tokio::join!(running.test_fitness(&operation.test), self.context.ask_other_nodes(&operation));
        self.troubled = own.troubled();
        self.refuses_users = own.has_failure();

        let others: Vec<Fitness> = replies.into_iter().filter_map(|reply| reply.result.ok()).collect();
        Comparison::of(&own, &others)
    }

    async fn hand_over_sessions(&self) {
        let running = &self.context.running;
        running.locking.set_weight(0);
        running.locking.step_down().await;
        running.services.hand_over_open().await;
    }

    async fn give_up_buckets(&mut self) {
        let running = &self.context.running;
        match running.locking.step_aside().await {
            Ok(()) => self.owes_buckets = false,
            Err(error) => tracing::warn!(%error, "cannot give up this node's accounts yet; will retry"),
        }

        let root = &running.volumes.root.monitor;
        if root.is_unusable() {
            root.abandon();
        }
        running.metrics.deferrals.forget();
    }
}

#[async_trait]
impl Job for StepAsideWhileUnfit {
    fn name(&self) -> String {
        "step aside while another node is fitter".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(INTERVAL)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let comparison = self.compare().await;
        let is_shared = comparison == Comparison::AsGood && !self.troubled.is_empty();

        let running = Arc::clone(&self.context.running);
        let has_successor = running.has_successor();
        let change = running.monitoring.standing.lock().observe(comparison, has_successor, time::now());
        match change {
            Some(Change::StepAside(Unfitness { why, next_step })) => {
                tracing::error!("this node hands its accounts to the others, because {why}. {next_step}");
                if !self.refuses_users {
                    self.hand_over_sessions().await;
                }
                self.owes_buckets = true;
            }
            Some(Change::Return) => {
                tracing::info!("this node takes its share of the accounts again");
                self.owes_buckets = false;
                running.locking.set_weight(running.config.node.weight);
            }
            None => {}
        }

        // The balancer may have planned an assignment before this node stepped aside.
        let stands_aside = has_successor && running.locking.has_zero_weight();
        self.owes_buckets |= stands_aside && running.locking.status().buckets > 0;

        if self.owes_buckets {
            self.give_up_buckets().await;
        } else if stands_aside {
            // It may have won an election since.
            running.locking.step_down().await;
        }

        if is_shared {
            tokio::time::sleep(INTERVAL_WHILE_SHARED - INTERVAL).await;
        }
        Ok(Next::OnTrigger)
    }
}

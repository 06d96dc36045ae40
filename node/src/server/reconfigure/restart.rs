//! One node's step of `roost cluster restart`.
//!
//! A node has given up root and may execute nothing, so it cannot start itself. It exits, and its supervisor does that.

use std::sync::Arc;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use super::check_settings::NodeCheck;
use crate::admin::{AdminContext, AdminError, ErrorKind, SiteOperation};
use crate::volume::io_pool::{IoClass, Whose};

#[derive(Serialize)]
pub(crate) struct RestartNode {
    pub(crate) node: u8,
    /// Only finds out whether the node could start.
    pub(crate) check: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct NodeRestarting {
    node: u8,
}

#[async_trait]
impl SiteOperation for RestartNode {
    type Reply = NodeRestarting;
    const COMMAND: &str = "cluster restart";

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let running = &context.running;
        if self.node != running.config.node.id {
            return context.at_node(self.node, self).await;
        }

        let node = Arc::clone(running);
        let errors = running
            .services
            .threads
            .run(Whose::Node, IoClass::Command, move || NodeCheck::of_next_start(&node))
            .await?
            .errors;
        if !errors.is_empty() {
            return Err(AdminError::new(
                ErrorKind::Config,
                format!("it would not start: {}", errors.join("\n")),
            ));
        }

        if !self.check {
            running.restart.notify_one();
        }
        Ok(NodeRestarting { node: self.node })
    }
}

//! What a running node knows about its file and its site's settings.

use std::sync::Arc;

use parking_lot::Mutex;

use super::history::History;
use super::node_file::NodeFile;
use crate::context::verdict::{HealthFinding, HealthLevel};

pub struct RunningSettings {
    /// `None` for a node without the key of the site's CA.
    pub history: Option<History>,
    /// As it was at the start, or at the last reload. `None` for a node that another program has started without one.
    pub file: Mutex<Option<Arc<NodeFile>>>,
    pub status: Mutex<SettingsStatus>,
}

#[derive(Clone, Default)]
pub struct SettingsStatus {
    /// The version that the node has taken, or 0.
    pub version: u64,
    /// Why it has not taken a newer one.
    pub failure: Option<String>,
    pub needs_restart: Vec<String>,
    /// The site's keys to which the node's file gives another value.
    pub conflicts: Vec<String>,
}

impl RunningSettings {
    pub fn status(&self) -> SettingsStatus {
        self.status.lock().clone()
    }
}

impl SettingsStatus {
    pub(crate) fn findings(&self, node: &str) -> Vec<HealthFinding> {
        let mut findings = Vec::new();
        let mut add =
            |reason, next_step| findings.push(HealthFinding::new(HealthLevel::Degraded, reason, next_step));

        if let Some(why) = &self.failure {
            add(
                format!("node {node} cannot take the site's settings: {why}"),
                "Remove the cause, or run `roost config rollback`.",
            );
        }
        if !self.conflicts.is_empty() {
            add(
                format!("the file of node {node} overrides the site's {}", self.conflicts.join(", ")),
                "Set it with `roost config apply`, or remove it from that file and reload the node.",
            );
        }
        if self.version > 0 && !self.needs_restart.is_empty() {
            add(
                format!("node {node} needs a restart for {}", self.needs_restart.join(", ")),
                "Run `roost cluster restart`.",
            );
        }
        findings
    }
}

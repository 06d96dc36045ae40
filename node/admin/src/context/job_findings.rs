//! The findings about background jobs that have died or keep failing.

use jobs::Trouble;

use super::NodeContext;
use super::verdict::{HealthFinding, HealthLevel};

impl NodeContext {
    /// `failure` says why the node cannot serve. That makes many jobs fail, so they are not named beside it.
    pub(super) fn job_findings(&self, failure: Option<&str>) -> Vec<HealthFinding> {
        let node = &self.name;
        let mut findings = Vec::new();
        for (job, trouble) in self.jobs.troubles() {
            match trouble {
                Trouble::Died(why) => findings.push(HealthFinding::new(
                    HealthLevel::Degraded,
                    format!("the job \"{job}\" of node {node} has died: {why}"),
                    "Restart that node. This is a bug: report it with the node's log.",
                )),
                Trouble::KeepsFailing(_) if failure.is_some() => {}
                Trouble::KeepsFailing(why) => findings.push(HealthFinding::new(
                    HealthLevel::Degraded,
                    format!("the job \"{job}\" of node {node} keeps failing: {why}"),
                    "Remove the cause. The node tries again by itself.",
                )),
            }
        }
        findings
    }
}

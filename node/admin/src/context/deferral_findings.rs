//! The findings about what clients keep being refused, whatever its cause.

use super::NodeContext;
use super::verdict::{HealthFinding, HealthLevel};
use crate::telemetry::deferrals::{LastingFailure, ServiceStep};
use crate::time;

impl NodeContext {
    pub(super) fn deferral_findings(&self) -> Vec<HealthFinding> {
        let failures = self.metrics.deferrals.lasting(time::now());
        failures.into_iter().map(|failure| finding(&self.name, failure)).collect()
    }

    /// Lets the verdict be well as soon as a cause that it names by itself has gone.
    pub(super) fn forget_explained_deferrals(&self) {
        if self.has_named_trouble() {
            self.metrics.deferrals.forget();
        }
    }

    pub(super) fn has_named_trouble(&self) -> bool {
        self.can_commit().is_err() || self.volumes.all().iter().any(|volume| volume.trouble().is_some())
    }
}

/// What the clients of a step ask for, and what the operator can do if that fails.
pub(super) struct StepWording {
    pub(super) requests: &'static str,
    pub(super) next_step: &'static str,
}

pub(super) fn wording(step: ServiceStep) -> StepWording {
    let for_user = "Remove the cause. `roost activity` and `roost verify` for that user show more.";
    let (requests, next_step) = match step {
        ServiceStep::Authentication => (
            "logins",
            "Check the password database, the login hook and the post-login programs. That node's log has more.",
        ),
        ServiceStep::Lookup => {
            ("lookups of recipients", "Check the user database. That node's log has more.")
        }
        ServiceStep::Spooling => ("incoming messages", "Check the spool in mail.root on that node."),
        ServiceStep::Submission => ("submissions", "Check relay.to, and that MTA's log."),
        ServiceStep::Login => ("logins", for_user),
        ServiceStep::Delivery => ("deliveries", for_user),
        ServiceStep::Scan | ServiceStep::Read => ("reads", for_user),
        ServiceStep::Change => ("changes", for_user),
    };
    StepWording { requests, next_step }
}

fn finding(node: &str, failure: LastingFailure) -> HealthFinding {
    let LastingFailure { step, protocol, user, cause } = failure;
    let StepWording { requests, next_step } = wording(step);

    let user = user.map(|user| format!(", last for {user}")).unwrap_or_default();
    let reason = format!("{requests} by {protocol} keep failing on node {node}{user}: {cause}");
    HealthFinding::new(HealthLevel::Degraded, reason, next_step)
}

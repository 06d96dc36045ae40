//! The findings about a node's settings, and about the services that they name for logins and outgoing mail.

use std::time::Duration;

use super::NodeContext;
use super::settings::set_keys;
use super::verdict::{HealthFinding, HealthLevel};

impl NodeContext {
    /// The keys that this site had set before it was reset, and has not now.
    pub fn keys_lost_in_reset(&self) -> Vec<String> {
        let Some(roster) = self.roster.current().filter(|roster| !roster.former_keys.is_empty()) else {
            return Vec::new();
        };
        roster.former_keys.difference(&set_keys(&self.roster.applied())).cloned().collect()
    }

    /// Waits at most `wait` for the user database.
    pub(super) async fn setup_findings(&self, wait: Duration) -> Vec<HealthFinding> {
        let node = &self.name;
        let mut findings = Vec::new();
        let mut add =
            |reason, next_step| findings.push(HealthFinding::new(HealthLevel::Degraded, reason, next_step));

        let status = self.settings.status();
        if let Some(why) = &status.failure {
            add(
                format!("node {node} cannot take the site's settings: {why}"),
                "Remove the cause, or run `roost config rollback`.",
            );
        }
        if !status.conflicts.is_empty() {
            add(
                format!("the file of node {node} overrides the site's {}", status.conflicts.join(", ")),
                "Set it with `roost config apply`, or remove it from that file and reload the node.",
            );
        }
        if status.version > 0 && !status.needs_restart.is_empty() {
            add(
                format!("node {node} needs a restart for {}", status.needs_restart.join(", ")),
                "Run `roost cluster restart`.",
            );
        }
        let lacking = self.keys_lost_in_reset();
        if !lacking.is_empty() {
            add(
                format!("this site was reset, and lacks its former {}", lacking.join(", ")),
                "Set them with `roost config apply`. Any apply ends this warning.",
            );
        }

        for why in self.services.relay.iter().flat_map(|relay| relay.failures()) {
            add(format!("node {node} cannot send mail through {why}"), "Check that MTA, and [relay].");
        }
        if self.config.uses_jmap()
            && let Ok(Err(why)) = tokio::time::timeout(wait, self.services.auth.check_service("jmap")).await
        {
            add(
                format!("the passdb answers for IMAP, but fails for the service jmap: {why}"),
                "If its query names a column after the service, add that column for jmap.",
            );
        }
        findings
    }
}

//! Turns the replicator's state into this node's part of the verdict.

use model::count::counted;
use replication::CatalogAgreement;
use replication::evidence::PeerEvidence;

use super::NodeContext;
use super::health::AWAIT_REFILL;
use super::report::{LAG_S_MAX, LinkReport};
use super::restarts::Restarter;
use super::verdict::{HealthFinding, HealthLevel, SET_CLOCKS, SKEW_S_MAX};
use crate::services::lifecycle::leftovers::MisplacedAccounts;
use crate::time;

const FIX_LISTING: &str =
    "Check iterate_query, or iterate_filter, iterate_attrs and the directory's size limit.";
const RETRIED: &str = "Remove the cause. It is tried again every few seconds.";
const FREE_TRANSFER: &str = "See the log of the target account's node.";
const RELOCATE: &str = "Run `roost account relocate -A`. Until then, remove no directory of a former name.";
const CLEAR_ASIDE: &str = "Recover the mail that you need, then remove the directory.";

impl NodeContext {
    /// Reports on each peer site. Adds the problems to `findings`, and the users that they concern to `accounts`.
    pub(super) fn link_reports(
        &self,
        findings: &mut Vec<HealthFinding>,
        accounts: &mut Vec<(String, String)>,
    ) -> Vec<LinkReport> {
        let takes_mail = self.services.standby.reason().is_none() && !self.locking.has_zero_weight();
        if self.replicator.defers_mail() && takes_mail {
            findings.push(HealthFinding::new(
                HealthLevel::Failing,
                "no peer site can confirm new mail, so semi-require defers it".to_owned(),
                "Bring the peer back, or change the mode to semi-prefer.",
            ));
        }

        if let Some(why) = self.services.lifecycle.failures().values().min() {
            let reason = format!("a deletion or rename cannot be finished: {why}");
            findings.push(HealthFinding::new(HealthLevel::Degraded, reason, RETRIED));
        }

        let leftovers = self.services.lifecycle.leftovers();
        if let Some(directory) = leftovers.late_transfer {
            let reason = format!("mail of a deleted account is still waiting in {}", directory.display());
            findings.push(HealthFinding::new(HealthLevel::Degraded, reason, FREE_TRANSFER));
        }
        if let Some(directory) = leftovers.unreadable {
            let reason =
                format!("a deleted account could not be read, and is kept in {}", directory.display());
            findings.push(HealthFinding::new(HealthLevel::Degraded, reason, CLEAR_ASIDE));
        }
        if let Some(MisplacedAccounts { count, first_user, first_place }) = leftovers.misplaced {
            let others = if count > 1 { format!(", as do {} more", count - 1) } else { String::new() };
            let reason = format!(
                "the {} of {first_user} lies under a former name, in {}{others}",
                first_place.kind.description(),
                first_place.path.display()
            );
            findings.push(HealthFinding::new(HealthLevel::Degraded, reason, RELOCATE));
        }

        // A copy has no links, and the verdict says why.
        if self.claim.is_copy() {
            return Vec::new();
        }

        let mut reports = Vec::new();
        for evidence in self.replicator.evidence() {
            let link = &evidence.link;
            #[cfg(feature = "seeded-bugs")]
            if !link.up && crate::seeded_bugs::has(crate::seeded_bugs::Bug::PeersIgnored) {
                continue;
            }
            findings.extend(link_findings(&evidence));
            if self.roster.current().is_some_and(|roster| roster.removed_by.contains(&link.site)) {
                let site = &link.site;
                findings.push(HealthFinding::new(
                    HealthLevel::Failing,
                    format!("site {site} has removed this site, so mail that arrives here never reaches it"),
                    &format!("Stop this site. To go on alone, run `roost replication remove {site} --yes`."),
                ));
            }

            let unsent = |why: &str| format!("not replicated to site {}: {why}", link.site);
            for one in &link.behind {
                if one.parked || (link.up && one.why.is_some() && one.lag_seconds > LAG_S_MAX) {
                    accounts.push((one.user.clone(), unsent(one.why.as_deref().unwrap_or_default())));
                }
            }
            accounts.extend(evidence.stranded.into_iter().map(|one| (one.user, unsent(one.why))));

            let down_since = self.monitoring.observe(format!("site {}", link.site), link.up);
            let site = Restarter::Site(link.site.clone());
            reports.push(LinkReport {
                down_since: down_since.filter(|_| evidence.has_failed),
                has_sent_all: link.up
                    && link.looked.all
                    && evidence.unconfirmed == 0
                    && evidence.catalog == CatalogAgreement::Reached,
                is_restarting: self.monitoring.restarts.is_restarting(&site, time::unix_s()),
                site: link.site.clone(),
                failure: link.trouble.clone(),
                lag_seconds: link.lag_seconds,
            });
        }

        if reports.iter().any(|link| link.has_sent_all) && self.services.lifecycle.may_have_mail_in_transit()
        {
            let reason = "a change of accounts is still being carried out".to_owned();
            findings.push(HealthFinding::new(HealthLevel::Unknown, reason, "Check again in a few seconds."));
        }
        reports
    }
}

fn link_findings(evidence: &PeerEvidence) -> Vec<HealthFinding> {
    let PeerEvidence { ref link, nameless, guarded, skew_s, .. } = *evidence;
    let site = &link.site;
    let mut findings = Vec::new();
    let mut add = |reason: String, next_step: &str| {
        findings.push(HealthFinding::new(HealthLevel::Degraded, reason, next_step))
    };

    if let CatalogAgreement::Failing(why) = &evidence.catalog
        && link.up
    {
        add(format!("this site and site {site} differ in their lists of accounts: {why}"), RETRIED);
    }
    if let Some(why) = &evidence.listing_error {
        add(
            format!("the listing of users fails, so idle accounts may not be replicated: {why}"),
            FIX_LISTING,
        );
    } else if let Some(why) = &link.looked.trouble {
        add(
            format!("an account cannot be checked for replication: {why}"),
            "Run `roost verify` for that user.",
        );
    }
    if nameless > 0 {
        add(
            format!(
                "the catalog and the listing of users lack {nameless}, which site {site} therefore does not get",
                nameless = counted(nameless, "account")
            ),
            &format!("{FIX_LISTING} For users who have left, run `roost account delete`."),
        );
    }

    if evidence.is_returning_changes {
        add(format!("this site has lost changes, and is being refilled from site {site}"), AWAIT_REFILL);
    }
    if guarded > 0 {
        add(
            format!(
                "site {site} lacks many messages of {guarded}, so its changes there are held back",
                guarded = counted(guarded, "account")
            ),
            "The audit log names the accounts. Review each with `roost dsync plan`.",
        );
    }
    if evidence.is_full {
        add(format!("the mail volume of site {site} is full"), "Free or add space there.");
    }
    if skew_s > SKEW_S_MAX {
        add(
            format!(
                "the clocks of this site and site {site} are {} apart",
                counted((skew_s + 30) / 60, "minute")
            ),
            SET_CLOCKS,
        );
    }
    findings
}

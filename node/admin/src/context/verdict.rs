//! Derives one verdict for a site from the reports of its nodes.
//!
//! Invariant: a site is well only if each node reports that it can store mail, and that each peer site has its
//! accounts. Without that evidence, and without a known problem, the verdict is "unknown".

use std::collections::{BTreeMap, BTreeSet};

use model::count::{counted, counted_as};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::claim_findings::CLAIM_IF_LIVE;
use super::report::{LAG_S_MAX, LinkReport, NodeReport};
use crate::frontend::edge_protocol::EdgeStatus;
use crate::time::format;

pub const DAY_S: i64 = 86_400;
pub const FREE_PERCENT_MIN: u64 = 5;
pub const SKEW_S_MAX: u64 = 60;
pub(super) const FREE_SPACE: &str =
    "Free or add space. `roost account list --deleted` shows the deleted accounts that still take some.";
pub const SET_CLOCKS: &str = "Synchronize the clocks, for example with chrony.";
const AWAIT_RESTART: &str = "Check again shortly. This becomes a warning after five minutes.";
const NO_SPARE_VOTE: &str =
    "The loss of either node would stop the site: add a vote with `roost invite arbiter`.";
pub const EDGE_SILENCE_S_MAX: i64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum HealthLevel {
    Failing,
    Degraded,
    Unknown,
    Well,
}

impl HealthLevel {
    pub const ALL: [Self; 4] = [Self::Failing, Self::Degraded, Self::Unknown, Self::Well];

    pub fn name(self) -> &'static str {
        match self {
            Self::Failing => "failing",
            Self::Degraded => "degraded",
            Self::Unknown => "unknown",
            Self::Well => "well",
        }
    }
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct HealthFinding {
    pub status: HealthLevel,
    pub reason: String,
    pub next_step: String,
}

impl HealthFinding {
    pub fn new(status: HealthLevel, reason: String, next_step: &str) -> Self {
        Self { status, reason, next_step: next_step.to_owned() }
    }
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct SiteHealth {
    /// The first problem, if there is one.
    #[serde(flatten)]
    pub verdict: HealthFinding,
    /// The worst comes first.
    pub problems: Vec<HealthFinding>,
    pub nodes: Vec<NodeReport>,
}

impl SiteHealth {
    pub fn of(mut nodes: Vec<NodeReport>, now_s: i64) -> Self {
        let mut reason = format!("{0} of {0} nodes ready", nodes.len());
        for link in links(&nodes) {
            reason += &format!(", site {} is {:.0} s behind", link.site, link.lag_seconds);
        }

        let mut problems = Vec::new();
        let mut add =
            |status, reason, next_step: &str| problems.push(HealthFinding::new(status, reason, next_step));
        find_outages(&nodes, now_s, &mut add);
        find_risks(&nodes, now_s, &mut add);
        find_missing_evidence(&nodes, &mut add);
        problems.extend(nodes.iter().flat_map(|node| node.findings.iter().cloned()));
        problems.extend(differing_settings(&nodes));
        problems.extend(broken_links(&nodes));
        nodes.iter_mut().for_each(|node| node.contents.clear());

        let mut reasons = BTreeSet::new();
        // A missing claim causes other problems, so its remedy comes first.
        problems.sort_by_key(|problem| (problem.status, problem.next_step != CLAIM_IF_LIVE));
        problems.retain(|problem| reasons.insert(problem.reason.clone()));

        let next_step = if nodes.iter().any(|node| node.is_copy) {
            reason += ", in a copy of the site";
            CLAIM_IF_LIVE
        } else if voters(&nodes).count() == 2 {
            NO_SPARE_VOTE
        } else {
            "Nothing to do."
        };
        let verdict = problems.first().cloned().unwrap_or(HealthFinding {
            status: HealthLevel::Well,
            reason,
            next_step: next_step.to_owned(),
        });
        Self { verdict, problems, nodes }
    }
}

/// The worst report about each peer site. A node that stands aside has nothing to send.
pub fn links(nodes: &[NodeReport]) -> impl Iterator<Item = &LinkReport> {
    let mut all: Vec<_> = nodes.iter().filter(|node| !node.is_aside).flat_map(|node| &node.sites).collect();
    all.sort_by_key(|link| {
        (link.failure.is_some(), link.lag_seconds > LAG_S_MAX, !link.has_sent_all, link.lag_seconds as u64)
    });
    all.into_iter().map(|link| (&link.site, link)).collect::<BTreeMap<_, _>>().into_values()
}

/// The latest poll of each edge.
pub fn edges(nodes: &[NodeReport]) -> impl Iterator<Item = &(EdgeStatus, i64)> {
    let mut all: Vec<_> = nodes.iter().flat_map(|node| &node.edges).collect();
    all.sort_by_key(|(_, silence)| -silence);
    all.into_iter().map(|edge| (&edge.0.name, edge)).collect::<BTreeMap<_, _>>().into_values()
}

/// Times are UNIX seconds.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct CertificateInUse<'a> {
    pub renewal_deadline: i64,
    pub expiry: i64,
    /// The node or the edge that has it.
    pub host: &'a str,
}

/// For each name, the certificate that needs its renewal first.
pub fn certificates(nodes: &[NodeReport]) -> BTreeMap<&str, CertificateInUse<'_>> {
    let hosts = nodes
        .iter()
        .map(|node| (&node.name, &node.certificates, &node.renewal_deadlines))
        .chain(edges(nodes).map(|(edge, _)| (&edge.name, &edge.certificates, &edge.renewal_deadlines)));

    let mut all = Vec::new();
    for (host, expiries, deadlines) in hosts {
        for (name, expiry) in expiries {
            let renewal_deadline = deadlines.get(name).copied().unwrap_or(*expiry);
            all.push((name.as_str(), CertificateInUse { renewal_deadline, expiry: *expiry, host }));
        }
    }
    all.sort_by(|one, other| other.cmp(one));
    all.into_iter().collect()
}

pub fn since(unix_s: i64) -> String {
    format!("since {} UTC", format::text(unix_s))
}

fn voters(nodes: &[NodeReport]) -> impl Iterator<Item = &NodeReport> {
    nodes.iter().filter(|node| !node.is_learner)
}

fn differing_settings(nodes: &[NodeReport]) -> Vec<HealthFinding> {
    let mut reporting = nodes.iter().filter(|node| !node.settings.is_empty());
    let Some(first) = reporting.next() else { return Vec::new() };
    let finding = |other: &NodeReport| {
        let keys = first.differences_from(other)?;
        Some(HealthFinding::new(
            HealthLevel::Degraded,
            format!("nodes {} and {} differ in {keys}", first.name, other.name),
            "Write the same on all nodes of the site, and restart those that you change.",
        ))
    };
    reporting.filter_map(finding).collect()
}

/// Two members that only a third one connects cannot go on without it.
fn broken_links(nodes: &[NodeReport]) -> Vec<HealthFinding> {
    let mut findings = Vec::new();
    for node in nodes {
        for other in nodes.iter().filter(|other| node.unlinked.contains(&other.id) && other.failure.is_none())
        {
            let is_planned = node.is_restarting || other.is_restarting;
            let (one, other) = if node.id < other.id { (node, other) } else { (other, node) };
            findings.push(HealthFinding::new(
                if is_planned { HealthLevel::Unknown } else { HealthLevel::Degraded },
                format!("nodes {} and {} do not reach each other in both directions", one.name, other.name),
                "Check the network between them, and the address that each has for the other. The site cannot fail over.",
            ));
        }
    }
    findings
}

fn find_outages(nodes: &[NodeReport], now_s: i64, add: &mut impl FnMut(HealthLevel, String, &str)) {
    let all = voters(nodes).count();
    let up = voters(nodes).filter(|node| node.down_since.is_none()).count();
    if up * 2 <= all {
        let members = if all == nodes.len() { "nodes" } else { "voters" };
        add(
            HealthLevel::Failing,
            format!("only {up} of {all} {members} can be reached from here, so no mail is accepted"),
            "Start the other nodes, or repair the network between them. If they are gone for good, stop this node and \
             run `roost cluster recover`.",
        );
    }

    let level = if nodes.iter().all(|node| node.failure.is_some() || node.is_arbiter()) {
        HealthLevel::Failing
    } else {
        HealthLevel::Degraded
    };
    for node @ NodeReport { name, failure, down_since, .. } in nodes {
        match (down_since, failure) {
            (_, Some(_)) if node.is_restarting => {
                add(HealthLevel::Unknown, format!("node {name} is restarting"), AWAIT_RESTART)
            }
            (Some(time), _) if node.is_arbiter() => add(
                HealthLevel::Degraded,
                format!("the arbiter {name} is down {}", since(*time)),
                "Start it, or check its network. Until then the site has one vote less to spare.",
            ),
            (Some(time), _) => add(
                HealthLevel::Degraded,
                format!("node {name} is down {}", since(*time)),
                "Start it, or check its network. The other nodes take over its accounts.",
            ),
            (None, Some(why)) => {
                add(level, format!("node {name} is not ready: {why}"), "Read that node's log.")
            }
            (None, None) => {}
        }
    }

    for LinkReport { site, down_since, lag_seconds, is_restarting, .. } in links(nodes) {
        if *is_restarting && (down_since.is_some() || *lag_seconds > LAG_S_MAX) {
            add(HealthLevel::Unknown, format!("site {site} is restarting"), AWAIT_RESTART);
        } else if let Some(time) = down_since
            && nodes.iter().any(|node| node.is_standby)
        {
            add(
                HealthLevel::Degraded,
                format!("site {site} is cut off {}, and this standby accepts no mail", since(*time)),
                "If that site is gone, run `roost replication promote` with this site's name. Otherwise run \
                 `roost replication status` for the cause.",
            );
        } else if let Some(time) = down_since {
            add(
                HealthLevel::Degraded,
                format!("site {site} is cut off {}", since(*time)),
                "Run `roost replication status` for the cause. Changes are sent when the site is back.",
            );
        } else if *lag_seconds > LAG_S_MAX {
            add(
                HealthLevel::Degraded,
                format!("site {site} is {lag_seconds:.0} s behind"),
                "Run `roost replication status` to see which accounts are behind.",
            );
        }
    }

    for (edge, silence) in edges(nodes).filter(|(_, silence)| *silence > EDGE_SILENCE_S_MAX) {
        add(
            HealthLevel::Degraded,
            format!("edge {} is down {}", edge.name, since(now_s - silence)),
            "Start it, or take it out of the load balancer.",
        );
    }
}

fn find_risks(nodes: &[NodeReport], now_s: i64, add: &mut impl FnMut(HealthLevel, String, &str)) {
    for node in nodes {
        if node.unix_s.is_some_and(|unix_s| unix_s.abs_diff(now_s) > SKEW_S_MAX) {
            add(
                HealthLevel::Degraded,
                format!("the clock of node {} differs from this node's", node.name),
                SET_CLOCKS,
            );
        }
        if node.is_full {
            add(
                HealthLevel::Failing,
                "the mail volume is full, so new mail is deferred".to_owned(),
                FREE_SPACE,
            );
        }
        for reason in node.volumes.iter().filter_map(|volume| volume.shortage(&node.name)) {
            add(HealthLevel::Degraded, reason, FREE_SPACE);
        }
    }

    find_certificate_risks(nodes, now_s, add);

    if let Some((user, why)) = nodes.iter().find_map(|node| node.accounts.first()) {
        add(
            HealthLevel::Degraded,
            format!("account {user} needs attention: {why}"),
            "Run `roost verify` and `roost replication status` for that user.",
        );
    }
}

fn find_certificate_risks(nodes: &[NodeReport], now_s: i64, add: &mut impl FnMut(HealthLevel, String, &str)) {
    const NAMED_MAX: usize = 5;

    for (name, CertificateInUse { renewal_deadline, expiry, host }) in certificates(nodes) {
        if expiry <= now_s {
            // Any other certificate concerns one customer.
            let level = if ["default", "cluster"].contains(&name) {
                HealthLevel::Failing
            } else {
                HealthLevel::Degraded
            };
            add(level, format!("the {name} certificate of {host} has expired"), "Renew it.");
        } else if renewal_deadline < now_s {
            add(
                HealthLevel::Degraded,
                format!(
                    "the {name} certificate of {host} expires in {}",
                    counted((expiry - now_s) / DAY_S, "day")
                ),
                "Renew it.",
            );
        }
    }

    let of_edges = edges(nodes).flat_map(|(edge, _)| &edge.skipped_certificates);
    let skipped = nodes.iter().flat_map(|node| &node.skipped_certificates).chain(of_edges);
    let skipped: BTreeSet<&str> = skipped.map(String::as_str).collect();
    if skipped.is_empty() {
        return;
    }

    let subject = counted_as(skipped.len(), "certificate is", "certificates are");
    let names = Vec::from_iter(skipped.iter().copied().take(NAMED_MAX)).join(", ");
    let more = if skipped.len() > NAMED_MAX { " and more" } else { "" };
    add(
        HealthLevel::Degraded,
        format!("{subject} expired or unusable: {names}{more}"),
        "`roost config check` gives the reasons. Renew or remove the files, and run `roost config reload`.",
    );
}

fn find_missing_evidence(nodes: &[NodeReport], add: &mut impl FnMut(HealthLevel, String, &str)) {
    let peers: Vec<&str> = links(nodes).map(|link| link.site.as_str()).collect();
    for node in nodes.iter().filter(|node| node.failure.is_none() && !node.is_arbiter()) {
        let name = &node.name;
        if !node.can_store {
            add(
                HealthLevel::Unknown,
                format!("node {name} has not shown yet that it can store mail"),
                "Check again shortly.",
            );
            continue;
        }

        for site in peers.iter().filter(|_| !node.is_aside) {
            match node.sites.iter().find(|link| link.site == *site) {
                None => add(
                    HealthLevel::Degraded,
                    format!(
                        "node {name} does not replicate to site {site}, so its accounts have no copy there"
                    ),
                    "Give all nodes the same [[replication.site]], and restart that node.",
                ),
                Some(link) if link.down_since.is_none() && !link.has_sent_all => add(
                    HealthLevel::Unknown,
                    format!("it is not known yet whether site {site} has all accounts"),
                    "Run `roost replication status` to follow the progress.",
                ),
                Some(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_site_is_well_only_with_evidence_from_every_node() {
        let link = |has_sent_all| json!([{ "site": "b", "lag_seconds": 0.0, "has_sent_all": has_sent_all }]);
        let proven = json!({ "can_store": true, "sites": link(true) });
        for (other, expected) in [
            (proven.clone(), HealthLevel::Well),
            (json!({ "sites": [{ "site": "b", "lag_seconds": 0.0 }] }), HealthLevel::Unknown),
            (json!({ "can_store": true, "sites": link(false) }), HealthLevel::Unknown),
            (json!({ "can_store": true }), HealthLevel::Degraded),
            (json!({ "can_store": true, "sites": link(true), "unix_s": 3600 }), HealthLevel::Degraded),
        ] {
            let nodes = serde_json::from_value(json!([proven, other])).unwrap();
            assert_eq!(SiteHealth::of(nodes, 0).verdict.status, expected, "{other}");
        }
    }
}

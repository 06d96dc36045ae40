//! Checks at the end of a run with several sites that each account has converged, including state that clients cannot
//! see (I7).

use std::time::{Duration, Instant};

use serde_json::Value;
use testkit::wait;

use super::Site;
use crate::hosts::HostNumber;
use crate::server::user;

const CHECKED: &str = "roost_replication_checked_total";
const DIFFERING: &str = "roost_replication_differing_total";
const COMPARE_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// After a partition of length T, the sites must converge within T/10 plus this time. I10 allows 10 s at
/// rated load, which this test does not run at.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits until no node reports a lagging account, and returns the time taken. On timeout, the error is the
/// last status output.
pub(super) fn wait_converged(site: &Site) -> Result<Duration, String> {
    let started = Instant::now();
    let within = CONVERGE_TIMEOUT + Duration::from_secs(site.partition_seconds.unwrap_or(0) / 10);
    let mut last = String::new();
    let mut says_so = |node: HostNumber| {
        last = site.admin(node, &["replication", "status"]).unwrap_or_else(|error| format!("{error:#}"));
        last.trim_end().ends_with("no account is behind")
    };
    // One node per site is enough, because the command queries the whole site.
    let one_each = || {
        site.nodes().filter(|node| site.nodes().find(|first| site.same_site(*node, *first)) == Some(*node))
    };
    wait::until(within, || one_each().all(&mut says_so).then(|| started.elapsed())).ok_or(last)
}

/// Makes the sites compare every account, and returns the violations.
pub(super) fn compare(site: &Site, accounts: usize) -> Vec<String> {
    let first: Vec<HostNumber> = site.nodes().filter(|node| site.same_site(*node, 1)).collect();
    let mut wrong = Vec::new();
    for account in 0..accounts {
        let (before, mut asked) = (sum(site, &first, CHECKED), Ok(String::new()));
        // Only the owner remembers the request, and the balancer may move the account to a node that has just returned.
        let compared = wait::until(COMPARE_TIMEOUT, || {
            asked = site.admin_in_site(1, &["replication", "retry", &user(account)]);
            wait::until(RETRY_INTERVAL, || (sum(site, &first, CHECKED) > before).then_some(()))
        });
        if compared.is_none() {
            wrong.push(format!("account {account} was not compared within {COMPARE_TIMEOUT:?}: {asked:?}"));
            break;
        }
    }
    let differing = sum(site, &site.nodes().collect::<Vec<_>>(), DIFFERING);
    if differing > 0.0 {
        wrong.push(format!(
            "{differing} accounts differ between the sites although both applied the same \
             operations (I7)"
        ));
    }
    wrong
}

/// Sums a counter metric over these nodes and all its labels.
fn sum(site: &Site, nodes: &[HostNumber], name: &str) -> f64 {
    let stats = nodes.iter().filter_map(|node| site.admin(*node, &["stats", "--json"]).ok());
    let stats = stats.filter_map(|output| serde_json::from_str::<Value>(&output).ok());
    let series = stats.filter_map(|stats| stats["metrics"][name].as_object().cloned());
    series.flat_map(|series| series.into_values().filter_map(|value| value.as_f64())).sum()
}

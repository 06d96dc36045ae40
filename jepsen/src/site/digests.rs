//! The end of a run of two sites: each account comes to the same at both, also in what no client is shown (I7).

use std::time::{Duration, Instant};

use serde_json::Value;

use super::Site;
use crate::hosts::Number;
use crate::server::user;
use crate::wait;

const CHECKED: &str = "roost_replication_checked_total";
const DIFFERING: &str = "roost_replication_differing_total";
const WITHIN: Duration = Duration::from_secs(30);
const ASK_AGAIN: Duration = Duration::from_secs(5);

/// After a cut of T the sites are level within T/10 and this (`replication.md` §8, I10: 10 s at rated load, which this is not).
const LEVEL_WITHIN: Duration = Duration::from_secs(30);

/// Waits until no account is behind, as all nodes say. The error has what was said last, if some are to the end.
pub(super) fn wait_level(site: &Site) -> Result<Duration, String> {
    let begun = Instant::now();
    let within = LEVEL_WITHIN + Duration::from_secs(site.apart.unwrap_or(0) / 10);
    let mut last = String::new();
    let mut says_so = |node: Number| {
        last = site.ask(node, &["replication", "status"]).unwrap_or_else(|error| format!("{error:#}"));
        last.trim_end().ends_with("no account is behind")
    };
    // Each node asks all of its site.
    let one_each = || {
        site.nodes().filter(|node| site.nodes().find(|first| site.are_together(*node, *first)) == Some(*node))
    };
    wait::until(within, || one_each().all(&mut says_so).then(|| begun.elapsed())).ok_or(last)
}

/// Has all accounts compared. What is wrong is returned.
pub(super) fn compare(site: &Site, accounts: usize) -> Vec<String> {
    let first: Vec<Number> = site.nodes().filter(|node| site.are_together(*node, 1)).collect();
    let mut wrong = Vec::new();
    for account in 0..accounts {
        let (before, mut asked) = (sum(site, &first, CHECKED), Ok(String::new()));
        // Only the owner remembers the request, and the balancer may move the account to a node that has just returned.
        let compared = wait::until(WITHIN, || {
            asked = site.ask_site_of(1, &["replication", "retry", &user(account)]);
            wait::until(ASK_AGAIN, || (sum(site, &first, CHECKED) > before).then_some(()))
        });
        if compared.is_none() {
            wrong.push(format!("account {account} was not compared within {WITHIN:?}: {asked:?}"));
            break;
        }
    }
    let differing = sum(site, &site.nodes().collect::<Vec<_>>(), DIFFERING);
    if differing > 0.0 {
        wrong.push(format!(
            "{differing} accounts were another one at the other site though both had seen the same (I7)"
        ));
    }
    wrong
}

/// Of a counter, over nodes and sites.
fn sum(site: &Site, nodes: &[Number], name: &str) -> f64 {
    let stats = nodes.iter().filter_map(|node| site.ask(*node, &["stats", "--json"]).ok());
    let stats = stats.filter_map(|told| serde_json::from_str::<Value>(&told).ok());
    let series = stats.filter_map(|stats| stats["metrics"][name].as_object().cloned());
    series.flat_map(|series| series.into_values().filter_map(|value| value.as_f64())).sum()
}

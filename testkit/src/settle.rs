//! Waits until a new site has finished the work of its start.
//!
//! A site is ready before that. It may still move accounts between its nodes, scan them for its peers, or defer a
//! login until it knows what its peers have. Only a test of the start itself should meet these states.
//!
//! A refill ends when each peer reports that its link is up and its scan is complete. So the first scans are over
//! once all sites have settled.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use crate::{http, wait};

const TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const BUCKETS: usize = 65_536;
/// The balancer lets a node exceed its share by the share divided by this.
const EXCESS_DIVISOR: usize = 20;
const REFILLED: &str = "this site has received all accounts of its peers";

/// Where a site shows its state.
#[derive(Clone, Copy, Debug)]
pub enum SiteProbe<'a> {
    /// The log of a single node that has peer sites, and began with an empty mail tree.
    Log(&'a Path),
    /// The `listen.admin_http` of every node. The nodes have equal weights, and the site is not a standby.
    Http(&'a [SocketAddr]),
}

/// Waits until the site's refill has ended and its buckets are balanced. Its peer sites must be running.
pub fn wait_until_settled(site: SiteProbe<'_>) -> Result<()> {
    let mut state = Ok(());
    wait::until_every(POLL_INTERVAL, TIMEOUT, || {
        state = match site {
            SiteProbe::Log(log) => check_log(log),
            SiteProbe::Http(nodes) => check_nodes(nodes),
        };
        state.is_ok().then_some(())
    });
    state.with_context(|| format!("{site:?} did not settle within {TIMEOUT:?}"))
}

fn check_log(log: &Path) -> Result<()> {
    ensure!(fs::read_to_string(log)?.contains(REFILLED), "the site is still being refilled");
    Ok(())
}

fn check_nodes(nodes: &[SocketAddr]) -> Result<()> {
    // This page comes first, because it costs a node far less than its metrics.
    for node in nodes {
        let answer = http::get(*node, "/readyz?for=traffic", None, TIMEOUT)?;
        ensure!(answer.starts_with("HTTP/1.1 200"), "{node} wants no traffic: {answer}");
    }

    let share = BUCKETS.div_ceil(nodes.len());
    let mut total = 0;
    for node in nodes {
        let metrics = http::get(*node, "/metrics", None, TIMEOUT)?;
        let owned = gauge(&metrics, "roost_buckets_owned")?;
        ensure!((1..=share + share / EXCESS_DIVISOR).contains(&owned), "{node} owns {owned} buckets");
        ensure!(gauge(&metrics, "roost_balancer_pending")? == 0, "{node} is still moving buckets");
        total += owned;
    }

    ensure!(total == BUCKETS, "the nodes own {total} of {BUCKETS} buckets");
    Ok(())
}

fn gauge(metrics: &str, name: &str) -> Result<usize> {
    let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(value.with_context(|| format!("the metrics lack {name}"))?.parse()?)
}

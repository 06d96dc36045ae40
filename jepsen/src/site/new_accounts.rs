//! Creates accounts during a run with several sites, by using them for the first time at one site or at all at once.
//!
//! They are numbered after the workloads' accounts. [`crate::checker::uidvalidity`] checks what their clients
//! saw.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use serde_json::Value;
use testkit::wait;

use super::clients::NodeEndpoints;
use super::{Options, Site};
use crate::checker::uidvalidity::LINKED;
use crate::history::{Op, Outcome, Phase};
use crate::rng::SeedRng;

const ACCOUNTS: usize = 24;
/// This many accounts are created without a pause, before the first fault. The rest are spread over the run.
const AT_THE_START: usize = 6;
const CLIENT: u32 = 900;
const TIMEOUT: Duration = Duration::from_secs(5);
const LINK_TIMEOUT: Duration = Duration::from_secs(60);

/// The numbers of the accounts that no workload uses.
pub(super) fn numbers(options: &Options) -> Range<usize> {
    options.accounts..options.accounts + if options.sites > 1 { ACCOUNTS } else { 0 }
}

/// Waits until every node reaches the other sites, and records that.
pub(super) fn wait_linked(site: &Site) -> anyhow::Result<()> {
    let is_linked = |node| {
        let output = site.admin(node, &["replication", "status", "--json"]).unwrap_or_default();
        let status: Value = serde_json::from_str(&output).unwrap_or_default();
        let is_up = |peer: &Value| peer["up"] == true;
        let reaches_all =
            |node: &Value| node["sites"].as_array().is_some_and(|peers| peers.iter().all(is_up));
        status.as_array().is_some_and(|nodes| nodes.iter().all(reaches_all))
    };
    wait::until(LINK_TIMEOUT, || site.nodes().all(is_linked).then_some(()))
        .with_context(|| format!("not every node reaches the other site within {LINK_TIMEOUT:?}"))?;
    site.fault(LINKED, &[], Phase::Once);
    Ok(())
}

/// Logs in to one new account after another until `over` is set. Returns the accounts used.
pub(super) fn create(site: &Site, options: &Options, over: &AtomicBool) -> Range<usize> {
    let (all, mut rng) = (numbers(options), SeedRng::substream(options.seed, CLIENT.into()));
    let pause = Duration::from_secs(options.seconds).div_f64(ACCOUNTS as f64);
    for (turn, account) in all.clone().enumerate() {
        let pause = if turn < AT_THE_START { Duration::ZERO } else { pause };
        if wait::until(pause, || over.load(Ordering::Acquire).then_some(())).is_some() {
            return all.start..account;
        }
        let alone = (0..options.sites).rev().nth(turn % usize::from(options.sites + 1));
        let sites = alone.map_or(0..options.sites, |at| at..at + 1);
        std::thread::scope(|scope| {
            for endpoints in sites.filter_map(|at| pick_node(site, at, &mut rng)) {
                scope.spawn(move || select_inbox(site, endpoints, account));
            }
        });
    }
    all
}

/// Reads the accounts at all sites after the faults are healed. Returns the liveness violations.
pub(super) fn read(site: &Site, options: &Options, accounts: Range<usize>) -> Vec<String> {
    let mut rng = SeedRng::new(options.seed);
    let mut wrong = Vec::from_iter(wait_linked(site).err().map(|error| format!("liveness: {error:#}")));
    for (account, at) in accounts.flat_map(|account| (0..options.sites).map(move |at| (account, at))) {
        let inspect = || select_inbox(site, pick_node(site, at, &mut rng)?, account).then_some(());
        if wait::until(LINK_TIMEOUT, inspect).is_none() {
            wrong.push(format!("liveness: new account {account} cannot be read at site {at}"));
            break;
        }
    }
    wrong
}

fn pick_node(site: &Site, at: u8, rng: &mut SeedRng) -> Option<NodeEndpoints> {
    let nodes: Vec<NodeEndpoints> =
        site.arena.endpoints.iter().copied().filter(|endpoints| endpoints.site == at).collect();
    rng.pick(&nodes).copied()
}

/// Logs in and selects INBOX. A failed attempt is recorded too, because it may have created the mailbox.
fn select_inbox(site: &Site, endpoints: NodeEndpoints, account: usize) -> bool {
    let recorder = &site.arena.recorder;
    let started = recorder.now_us();
    let selected =
        endpoints.imap(account, TIMEOUT).and_then(|mut imap| Ok((imap.select("INBOX")?, imap.is_frozen())));
    let (outcome, uidvalidity, uidnext, frozen) = match selected {
        Ok((selected, frozen)) => (Outcome::Ok, selected.uidvalidity, selected.uidnext, frozen),
        Err(_) => (Outcome::Info, 0, 0, false),
    };
    let op = Op::Glance { frozen, mailbox: "INBOX".to_owned(), uidvalidity, uidnext, modseq: None };
    recorder.record(endpoints.as_client(CLIENT), account, started, outcome, op);
    outcome == Outcome::Ok
}

//! Tests a file server that loses synced data, through a snapshot restore or a power failure with an `async`
//! export. No mail server can recover that data, but the loss must never be silent.
//!
//! At every node, an account must either show all acknowledged mail, or be refused while a node logs an alarm
//! that names it. If the data returns to the volume, the account must recover.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum};
use testkit::client::Failure;
use testkit::wait;

use super::{Options, Site, lease_seconds};
use crate::history::MailboxView;
use crate::hosts::tool;
use crate::lab::{self, Export};
use crate::rng::SeedRng;
use crate::server::user;
use crate::workload::kill::reader::all_mailboxes;

/// A node tolerates a stale view for 65 seconds before it declares a loss. The rest allows for startup and
/// ownership changes.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(65 + 60);
const TIMEOUT: Duration = Duration::from_secs(30);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
const ALARM: &str = "ALARM: account offline (durability)";

/// How the file server loses acknowledged writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Loss {
    /// Restore the volume from a snapshot, and later undo the restore
    Snapshot,
    /// Export with `async` and cut the power
    Async,
}

#[derive(Args, Clone, Debug)]
pub struct RollbackTestArgs {
    #[arg(long, value_enum, default_value = "4.2")]
    pub vers: lab::Version,
    #[arg(long, value_enum, default_value = "snapshot")]
    pub loss: Loss,
    /// Seed the deliveries and the node restarts with this value
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Set `cluster.lease`, in seconds
    #[arg(long, value_parser = lease_seconds, default_value = "5s")]
    pub lease: u64,
    #[arg(long, default_value_t = 6)]
    pub accounts: usize,
}

/// The state of an account after the data loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum AccountVerdict {
    /// All acknowledged messages are present.
    Whole,
    /// The account is refused, and an alarm names it.
    Reported,
}

type Acknowledged = BTreeMap<usize, BTreeSet<String>>;

/// Runs the test and reports the state of each account. Must run inside the private namespaces.
pub fn run(options: &RollbackTestArgs) -> anyhow::Result<String> {
    let mut site = Site::start(&Options {
        nfs: Some(options.vers),
        ..Options::without_faults(options.seed, options.lease, options.accounts)
    })?;
    run_scenario(&site, options).map_err(|error| {
        let loss =
            options.loss.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default();
        let RollbackTestArgs { vers, seed, lease, accounts, .. } = options;
        let vers = vers.name();
        let command = format!(
            "rollback --vers {vers} --loss {loss} --seed {seed} --lease {lease}s --accounts {accounts}"
        );
        site.failure_report(&error, &command)
    })
}

fn run_scenario(site: &Site, options: &RollbackTestArgs) -> anyhow::Result<String> {
    let mut rng = SeedRng::substream(options.seed, 11);
    let lab = site.lab()?;
    if options.loss == Loss::Async {
        lab.export(Export::Async)?;
    }
    let mut acknowledged = Acknowledged::new();
    site.deliver_some(&mut acknowledged, &mut rng, "before", |_| true)?;
    lab.server().shell("sync", COMMAND_TIMEOUT)?;
    let (disk, aside) = (lab.server().image(), lab.server().image().with_extension("aside"));
    if options.loss == Loss::Snapshot {
        lab.server().pause()?;
        let copied = copy(&disk, &aside);
        lab.server().resume()?;
        copied?;
    }
    // The odd accounts lose nothing and must not raise an alarm.
    site.deliver_some(&mut acknowledged, &mut rng, "after", |account| account % 2 == 0)?;
    lab.server().power_off()?;
    let newest = disk.with_extension("newest");
    if options.loss == Loss::Snapshot {
        fs::rename(&disk, &newest)?;
        fs::rename(&aside, &disk)?;
    }
    lab.boot(lab.server())?;
    site.restart_all(rng.once_in(2))?;
    let fates = site.check_accounts(&acknowledged, VERDICT_TIMEOUT)?;
    let mut output = table(options, &acknowledged, &fates)?;
    let reported: Vec<usize> = fates
        .iter()
        .filter(|(_, outcome)| **outcome == AccountVerdict::Reported)
        .map(|(account, _)| *account)
        .collect();
    if options.loss == Loss::Snapshot {
        let expected: Vec<usize> = (0..options.accounts).filter(|account| account % 2 == 0).collect();
        ensure!(
            reported == expected,
            "accounts {expected:?} have lost messages, and {reported:?} are reported"
        );
        lab.server().power_off()?;
        fs::rename(&newest, &disk)?;
        lab.boot(lab.server())?;
        lab.wait_writable()?;
        acknowledged.retain(|account, _| reported.contains(account));
        let fates = site.wait_intact(&acknowledged)?;
        writeln!(output, "when the volume was as before: {} of {} whole again", fates.len(), reported.len())?;
    }
    Ok(output)
}

/// Copies a file and keeps it sparse.
fn copy(from: &std::path::Path, to: &std::path::Path) -> anyhow::Result<()> {
    tool("cp", ["--sparse=always".as_ref(), from.as_os_str(), to.as_os_str()]).map(drop)
}

fn table(
    options: &RollbackTestArgs,
    acknowledged: &Acknowledged,
    fates: &BTreeMap<usize, AccountVerdict>,
) -> anyhow::Result<String> {
    let mut output = format!("nfs={} seed={} loss={:?}\n", options.vers.name(), options.seed, options.loss);
    for (account, outcome) in fates {
        let count = acknowledged.get(account).map_or(0, BTreeSet::len);
        writeln!(output, "{}: {count} messages were acknowledged; {outcome:?}", user(*account))?;
    }
    Ok(output)
}

impl Site {
    /// Delivers to the selected accounts through random nodes, and records the acknowledged tokens.
    fn deliver_some(
        &self,
        acknowledged: &mut Acknowledged,
        rng: &mut SeedRng,
        stage: &str,
        is_for: impl Fn(usize) -> bool,
    ) -> anyhow::Result<()> {
        for account in (0..self.accounts()).filter(|account| is_for(*account)) {
            for number in 0..rng.between(2, 8) {
                let endpoints = rng.pick(&self.arena.endpoints).copied().context("no node")?;
                let token = format!("{stage}-{account}-{number}");
                let delivered = self.arena.deliver_one(&endpoints, account, &token, TIMEOUT);
                ensure!(delivered, "{token} was not acknowledged although no fault was active");
                acknowledged.entry(account).or_default().insert(token);
            }
        }
        Ok(())
    }

    /// Restarts all nodes to clear their memory. With `machines`, also reboots the guests to clear the NFS
    /// caches.
    fn restart_all(&self, machines: bool) -> anyhow::Result<()> {
        let lab = self.lab()?;
        for node in self.nodes() {
            if machines {
                lab.client(node)?.power_off()?;
                self.mark_powered_off(node, "power-off")?;
            } else {
                self.take_down(node, "kill-all")?;
            }
        }
        for node in self.nodes() {
            lab.boot_if_off(lab.client(node)?)?;
            self.bring_up(node, if machines { "power-off" } else { "kill-all" })?;
        }
        lab.wait_writable()?;
        self.wait_ready(COMMAND_TIMEOUT)
    }

    /// Determines the state of each account. Fails if one is served with missing mail, or is refused without
    /// an alarm.
    fn check_accounts(
        &self,
        acknowledged: &Acknowledged,
        timeout: Duration,
    ) -> anyhow::Result<BTreeMap<usize, AccountVerdict>> {
        let mut fates = BTreeMap::new();
        let mut wrong = None;
        let mut last = BTreeMap::new();
        let all = wait::until(timeout, || {
            for (account, tokens) in acknowledged {
                if fates.contains_key(account) {
                    continue;
                }
                match self.check_account(*account, tokens) {
                    Ok(Some(outcome)) => {
                        fates.insert(*account, outcome);
                    }
                    Ok(None) => {}
                    Err(Failure::Broken(what)) => wrong = Some(what),
                    Err(failure @ (Failure::Refused(_) | Failure::Lost(_))) => {
                        last.insert(*account, failure);
                    }
                }
            }
            (wrong.is_some() || fates.len() == acknowledged.len()).then_some(())
        });
        ensure!(wrong.is_none(), "{}", wrong.unwrap_or_default());
        last.retain(|account, _| !fates.contains_key(account));
        ensure!(
            all.is_some(),
            "accounts were neither served nor reported by an alarm within {timeout:?}: {last:?}"
        );
        Ok(fates)
    }

    /// Waits for the refused accounts to recover after the data has returned to the volume.
    fn wait_intact(&self, acknowledged: &Acknowledged) -> anyhow::Result<BTreeMap<usize, AccountVerdict>> {
        let mut fates = BTreeMap::new();
        // Until the nodes reconnect to the file server, an account may be neither served nor reported.
        let whole = wait::until(VERDICT_TIMEOUT * 2, || {
            match self.check_accounts(acknowledged, VERDICT_TIMEOUT) {
                Ok(found) => fates = found,
                Err(error) => return Some(Err(error)),
            }
            fates.values().all(|outcome| *outcome == AccountVerdict::Whole).then_some(Ok(()))
        });
        let late = fates
            .iter()
            .filter(|(_, outcome)| **outcome != AccountVerdict::Whole)
            .map(|(account, _)| *account);
        let refusals = || late.flat_map(|account| self.refusals(account)).collect::<Vec<_>>().join("; ");
        whole.with_context(|| {
            format!("the volume has its data back, but these accounts did not recover: {}", refusals())
        })??;
        Ok(fates)
    }

    /// Returns the error from each node that does not serve the account.
    fn refusals(&self, account: usize) -> Vec<String> {
        let asked = self.arena.endpoints.iter().zip(1..).filter_map(|(endpoints, node)| {
            let refused = endpoints.imap(account, TIMEOUT).and_then(all_mailboxes).err()?;
            Some(format!("{} at a{node}: {refused:?}", user(account)))
        });
        asked.collect()
    }

    /// Reads one account through every node. A refusal without an alarm is returned as an error.
    fn check_account(
        &self,
        account: usize,
        tokens: &BTreeSet<String>,
    ) -> testkit::client::Result<Option<AccountVerdict>> {
        let mut refused = None;
        for (endpoints, node) in self.arena.endpoints.iter().zip(1..) {
            match endpoints.imap(account, TIMEOUT).and_then(all_mailboxes) {
                Ok(mailboxes) => check_complete(account, node, tokens, &mailboxes)?,
                Err(failure @ Failure::Broken(_)) => return Err(failure),
                Err(failure @ (Failure::Refused(_) | Failure::Lost(_))) => refused = Some(failure),
            }
        }
        match refused {
            None => Ok(Some(AccountVerdict::Whole)),
            Some(_) if self.has_alarm(account) => Ok(Some(AccountVerdict::Reported)),
            Some(failure) => Err(failure),
        }
    }

    fn has_alarm(&self, account: usize) -> bool {
        let name = user(account);
        let logs = self.nodes().filter_map(|node| Some(self.node(node).ok()?.log()));
        logs.into_iter().any(|log| log.lines().any(|line| line.contains(ALARM) && line.contains(&name)))
    }
}

/// Checks that a served account has every acknowledged message, intact.
fn check_complete(
    account: usize,
    node: u8,
    tokens: &BTreeSet<String>,
    mailboxes: &[MailboxView],
) -> testkit::client::Result<()> {
    let messages = || mailboxes.iter().flat_map(|mailbox| &mailbox.messages);
    let shown: BTreeSet<String> = messages().map(|message| message.token.clone()).collect();
    let lost: Vec<&String> = tokens.difference(&shown).collect();
    let changed: Vec<&String> =
        messages().filter(|message| !message.intact).map(|message| &message.token).collect();
    if lost.is_empty() && changed.is_empty() {
        return Ok(());
    }
    Err(Failure::Broken(format!(
        "a{node} shows {} without an error, although {lost:?} are lost and {changed:?} are corrupt",
        user(account)
    )))
}

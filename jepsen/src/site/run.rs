//! Drives one site test from bootstrap to verdict.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use testkit::client::Failure;
use testkit::wait;

use super::volumes::Homes;
use super::{
    MAILDIR, Options, Site, SiteWorkload, automounts, digests, final_read, length, new_accounts, paged,
    uid_replies,
};
use crate::checker::idle::{SETTLE_TIME, notify_limit};
use crate::checker::{self, Violation, verdict};
use crate::filesystems::Filesystem;
use crate::history::{Entry, Op, Outcome, Phase, to_edn};
use crate::hosts::HostNumber;
use crate::lab::{FileServer, Version};
use crate::nemesis::{self, EpisodeCounts, Kind};
use crate::server::user;
use crate::timeline;

/// After the faults are healed, every node must acknowledge a delivery to every account within this time
/// (J7).
const RECOVERY_TARGET: Duration = Duration::from_secs(15);
/// Guests get longer, because their kernels share the CPUs and a delivery takes about a dozen NFS requests.
const NFS_RECOVERY_TARGET: Duration = Duration::from_secs(30);
/// A site that has not recovered by then has failed, however loaded the machine is.
const RECOVERY_DEADLINE: Duration = Duration::from_secs(90);
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const SHOWN_MAX: usize = 20;

/// The results of a run.
#[derive(Clone, Debug)]
pub struct Report {
    pub seed: u64,
    pub seconds: u64,
    pub lease_s: u64,
    pub nfs: Option<Version>,
    pub file_server: FileServer,
    pub filesystem: Option<Filesystem>,
    pub sites: HostNumber,
    /// `mail.format`
    pub format: String,
    pub done: EpisodeCounts,
    /// The successful changes and reads. The next three fields count only changes.
    pub operations: usize,
    pub acknowledged: usize,
    pub refused: usize,
    pub unknown: usize,
    /// The number of cached messages that clients had to fetch again.
    pub fetched_again: usize,
    /// Time from healing until deliveries to all accounts were acknowledged.
    pub recovered: Duration,
    /// Further time until the two sites converged. `None` with one site or after a timeout.
    pub level: Option<Duration>,
    pub violations: Vec<String>,
    /// The run's directory, if it was kept.
    pub kept: Option<PathBuf>,
}

impl Report {
    /// Formats the report as one line for a list of runs.
    pub fn line(&self) -> String {
        let done: Vec<String> =
            self.done.iter().map(|(kind, count)| format!("{}:{count}", kind.name())).collect();
        let verdict = match self.violations.as_slice() {
            [] => "ok".to_owned(),
            [first, rest @ ..] => format!("VIOLATED ({} more) {first}", rest.len()),
        };
        format!(
            "{}{}{}{}{}seed={} seconds={} lease={}s nemeses={} operations={} ok={} fail={} info={} again={} recovered={:.1}s {}verdict={verdict}",
            self.nfs.map(|version| format!("nfs={} ", version.name())).unwrap_or_default(),
            if self.file_server == FileServer::Ganesha { "file-server=ganesha " } else { "" },
            self.filesystem.map(|kind| format!("filesystem={} ", kind.name())).unwrap_or_default(),
            if self.sites > 1 { format!("sites={} ", self.sites) } else { String::new() },
            if self.format == MAILDIR { String::new() } else { format!("format={} ", self.format) },
            self.seed,
            self.seconds,
            self.lease_s,
            done.join(","),
            self.operations,
            self.acknowledged,
            self.refused,
            self.unknown,
            self.fetched_again,
            self.recovered.as_secs_f64(),
            self.level.map(|level| format!("level={:.1}s ", level.as_secs_f64())).unwrap_or_default(),
        )
    }
}

/// Runs the test. Violations are in the report, and an error means that the run was inconclusive.
pub fn run(options: &Options) -> anyhow::Result<Report> {
    let mut site = Site::start(options)?;
    let kinds = available_faults(options)?;
    if options.paged {
        paged::fill(&site)?;
    }
    if options.sites > 1 {
        new_accounts::wait_linked(&site)?;
    }
    let struck = AtomicBool::new(false);
    let over = AtomicBool::new(false);
    let mut violations = uid_replies::check(&site, options, "before");
    let mut seconds = options.seconds;
    let mut done = EpisodeCounts::new();
    let (mut recovered, mut level) = (Duration::ZERO, None);
    std::thread::scope(|scope| {
        let supervisor = scope.spawn(|| site.supervise(&over));
        let nemeses = scope.spawn(|| nemesis::run(&site, &struck, options, &kinds));
        let created = scope.spawn(|| new_accounts::create(&site, options, &struck));
        let healed = std::thread::scope(|working| {
            site.arena.spawn(working, options.seed, &options.workloads);
            match length::wait_out(&site, options) {
                Ok(lasted) => seconds = lasted.as_secs(),
                Err(error) => violations.push(format!("liveness: {error:#}")),
            }
            struck.store(true, Ordering::Release);
            if let Ok((what, wrong)) = nemeses.join() {
                done = what;
                violations.extend(wrong);
            } else {
                violations.push("fault injection panicked".to_owned());
            }
            site.fault("healed", &[], Phase::Once);
            let healed = Instant::now();
            match recover(&site, options) {
                Ok(after) => recovered = after,
                Err(error) => violations.push(format!("liveness: {error:#}")),
            }
            if options.workloads.contains(&SiteWorkload::Idle) {
                probe_idle_sessions(&site, healed);
            }
            site.arena.stop();
            healed
        });
        if options.sites > 1 {
            let lags = |output| {
                format!("liveness: accounts still lag long after the faults were healed (I10): {output}")
            };
            level = digests::wait_converged(&site).map_err(|output| violations.push(lags(output))).ok();
        }
        violations.extend(retry_and_read(&site));
        violations.extend(check_verdicts(&site, healed));
        if options.sites > 1 {
            violations.extend(digests::compare(&site, options.accounts));
            violations.extend(new_accounts::read(&site, options, created.join().unwrap_or_default()));
            violations.extend(uid_replies::check(&site, options, "after"));
        }
        violations.extend(check_clients_and_mounts(&site, options));
        over.store(true, Ordering::Release);
        violations.extend(supervisor.join().unwrap_or_else(|_| vec!["the supervisor panicked".to_owned()]));
    });
    violations.extend(site.arena.violations());
    violations.extend(panics(&site));
    let history = site.arena.recorder.history();
    violations.extend(starved_workloads(options, &history));
    let mut broken = checker::check_site(&history);
    broken.extend(checker::uidvalidity::check(&history, options.accounts));
    violations.extend(broken.iter().map(ToString::to_string));
    let kept = if violations.is_empty() && !options.keep {
        None
    } else {
        Some(save_artifacts(&mut site, &history, &broken, &violations)?)
    };
    let report = Report {
        seed: options.seed,
        seconds,
        lease_s: options.lease,
        nfs: options.nfs,
        file_server: options.file_server,
        filesystem: options.filesystem,
        sites: options.sites,
        format: options.format.clone(),
        done,
        operations: length::operations(&site),
        acknowledged: count(&history, Outcome::Ok),
        refused: count(&history, Outcome::Fail),
        unknown: count(&history, Outcome::Info),
        fetched_again: site.arena.fetched_again(),
        recovered,
        level,
        violations,
        kept,
    };
    if !report.violations.is_empty() {
        eprintln!("{}", failure_report(&site, options, &report));
    }
    Ok(report)
}

fn check_clients_and_mounts(site: &Site, options: &Options) -> Vec<String> {
    let mut violations = Vec::new();
    if options.workloads.contains(&SiteWorkload::Cache) {
        violations.extend(site.arena.check_caches());
    }
    if site.homes == Homes::Automounted {
        violations.extend(automounts::check(site).err().map(|error| format!("automounts: {error:#}")));
    }
    violations
}

/// Returns the requested faults that are available, and prints those that are skipped.
fn available_faults(options: &Options) -> anyhow::Result<Vec<Kind>> {
    let ground = options.testbed();
    let kinds = if options.nemeses.is_empty() { Kind::all(ground) } else { options.nemeses.clone() };
    let mut possible = Vec::new();
    for kind in kinds {
        match kind.missing(ground) {
            None => possible.push(kind),
            Some(why) => {
                eprintln!("SKIPPED: nemesis {}: {why}", kind.name());
                anyhow::ensure!(!testkit::is_required(), "nemesis {}: {why}", kind.name());
            }
        }
    }
    Ok(possible)
}

/// Waits until every node acknowledges a delivery to every account. Returns the time taken.
fn recover(site: &Site, options: &Options) -> anyhow::Result<Duration> {
    for number in site.nodes() {
        site.node(number)?.start()?;
    }
    if options.nfs.is_some() {
        // The recovery guarantee assumes a reachable volume, so the NFS clients' reconnection is not timed.
        site.lab()?.wait_writable()?;
    }
    let limit = if options.nfs.is_some() { NFS_RECOVERY_TARGET } else { RECOVERY_TARGET };
    let (started, within) = (Instant::now(), RECOVERY_DEADLINE);
    site.wait_ready(within)?;
    let left = within.saturating_sub(started.elapsed());
    let late: Vec<String> = std::thread::scope(|scope| {
        let each: Vec<_> = site
            .arena
            .endpoints
            .iter()
            .zip(1..)
            .map(|(endpoints, node)| {
                scope.spawn(move || {
                    let undelivered = (0..options.accounts).filter(|account| {
                        let mut attempt = 0;
                        let left = within.saturating_sub(started.elapsed());
                        let delivered = wait::until(left, || {
                            attempt += 1;
                            let token = format!("after-{node}-{account}-{attempt}");
                            site.arena.deliver_one(endpoints, *account, &token, limit).then_some(())
                        });
                        delivered.is_none()
                    });
                    undelivered
                        .map(|account| format!("{} through a{node}", user(account)))
                        .collect::<Vec<_>>()
                })
            })
            .collect();
        each.into_iter()
            .flat_map(|thread| thread.join().unwrap_or_else(|_| vec!["a client that panicked".to_owned()]))
            .collect()
    });
    let after = started.elapsed();
    anyhow::ensure!(
        late.is_empty(),
        "{after:.1?} after healing ({left:.1?} after all nodes were ready), no delivery was \
         acknowledged for {late:?}"
    );
    testkit::time_limit("deliveries through every node after the faults", after, limit);
    Ok(after)
}

/// Delivers to every account and waits for the IDLE notifications. The checker reports any that are missed.
fn probe_idle_sessions(site: &Site, calm_since: Instant) {
    let within = SETTLE_TIME + notify_limit() * 2;
    let mut since = BTreeMap::new();
    for (account, endpoints) in (0..site.accounts()).zip(site.arena.endpoints.iter().cycle()) {
        let started = site.arena.recorder.now_us();
        if site.arena.deliver_one(endpoints, account, &format!("calm-{account}"), within) {
            since.insert(account, started);
        }
    }
    site.arena.wait_notified(&since, within.saturating_sub(calm_since.elapsed()));
}

/// Retries the deliveries with an unknown outcome, then reads all mail from every node. Returns the
/// violations.
pub(super) fn retry_and_read(site: &Site) -> Vec<String> {
    let mut last = None;
    let mut turn = 0;
    let delivered = wait::until(RETRY_TIMEOUT, || {
        turn += 1;
        let endpoints = site.arena.endpoints.get(turn % site.arena.endpoints.len())?;
        last = site.arena.retry_deliveries(endpoints, RECOVERY_TARGET).err();
        (site.arena.pending_retries() == 0).then_some(())
    });
    let mut wrong = Vec::new();
    if delivered.is_none() {
        let waiting = site.arena.pending_retries();
        wrong
            .push(format!("liveness: {waiting} deliveries are still unacknowledged after retries: {last:?}"));
    }
    match final_read::read_all(&site.arena) {
        Ok(differ) => wrong.extend(differ.into_iter().map(|what| format!("views: {what}"))),
        Err(failure @ (Failure::Refused(_) | Failure::Lost(_) | Failure::Broken(_))) => {
            wrong.push(format!("views: a healed site can't be read: {failure}"));
        }
    }
    wrong
}

fn check_verdicts(site: &Site, healed: Instant) -> Vec<String> {
    let mut violations = site.arena.verdicts.violations();
    let mut consoles: Vec<_> = site.nodes().collect();
    consoles.dedup_by_key(|node| site.site_of(*node));

    let check = || consoles.iter().try_for_each(|node| site.admin(*node, &["check"]).map(drop));
    let well = verdict::wait_well(healed, check);
    violations
        .extend(well.err().map(|error| format!("verdict: not well long after the last fault: {error}")));
    violations
}

/// Reports each workload without a successful operation, because its checks would pass vacuously.
fn starved_workloads(options: &Options, history: &[Entry]) -> Vec<String> {
    let came_of = |work: SiteWorkload| {
        let ok = history.iter().filter(|entry| entry.outcome == Outcome::Ok && entry.client != 0);
        let ok = ok.filter(|entry| entry.account < options.accounts);
        ok.filter(|entry| match entry.op {
            Op::Add { .. } => work == SiteWorkload::Deliver,
            Op::Glance { .. } => work == SiteWorkload::Uid,
            Op::Raise { .. } => work == SiteWorkload::Flags,
            Op::MaildropOpened { .. } => work == SiteWorkload::Pop3,
            Op::Idle { .. } => work == SiteWorkload::Idle,
            Op::Met { .. } | Op::Counters { .. } | Op::Read { .. } | Op::Popped { .. } => false,
            Op::MaildropAnswered { .. } | Op::Marked { .. } | Op::Quit { .. } => false,
            Op::Move { .. } | Op::Flag { .. } | Op::Expunge { .. } | Op::Kill | Op::Nemesis(_) => false,
        })
        .count()
    };
    // `check_caches` makes this check for the cache workload.
    let all = options.workloads.iter().filter(|work| **work != SiteWorkload::Cache);
    let idle = all.filter(|work| came_of(**work) == 0);
    idle.map(|work| format!("no {work:?} operation succeeded, so the run is inconclusive")).collect()
}

fn panics(site: &Site) -> Vec<String> {
    let logs = site.nodes().filter_map(|number| Some((number, site.node(number).ok()?.log())));
    let each = logs.flat_map(|(number, log)| {
        let lines: Vec<String> = log
            .lines()
            .filter(|line| line.contains("panicked at"))
            .map(|line| format!("node {number}: {line}"))
            .collect();
        lines
    });
    each.collect()
}

fn count(history: &[Entry], outcome: Outcome) -> usize {
    let changes = history.iter().filter(|entry| match entry.op {
        Op::Add { .. } | Op::Move { .. } | Op::Expunge { .. } | Op::Flag { .. } => true,
        Op::Met { .. } | Op::Read { .. } | Op::Popped { .. } | Op::Glance { .. } => false,
        Op::Raise { .. } | Op::Counters { .. } | Op::Kill | Op::Nemesis(_) => false,
        Op::MaildropOpened { .. } | Op::MaildropAnswered { .. } => false,
        Op::Marked { .. } | Op::Quit { .. } | Op::Idle { .. } => false,
    });
    changes.filter(|entry| entry.outcome == outcome).count()
}

fn save_artifacts(
    site: &mut Site,
    history: &[Entry],
    broken: &[Violation],
    violations: &[String],
) -> anyhow::Result<PathBuf> {
    let dir = site.dir().to_owned();
    fs::write(dir.join("timeline.html"), timeline::page("jepsen site", history, broken))?;
    fs::write(dir.join("history.edn"), to_edn(history)?)?;
    fs::write(dir.join("violations.txt"), violations.join("\n"))?;
    site.dir.disable_cleanup(true);
    Ok(dir)
}

/// Formats the violations, the replay command, the run's directory and the log tails.
fn failure_report(site: &Site, options: &Options, report: &Report) -> String {
    let all = &report.violations;
    let shown = all.get(..SHOWN_MAX).unwrap_or(all).join("\n  ");
    let names: Vec<String> = options.nemeses.iter().map(|kind| kind.name()).collect();
    let mut only = if names.is_empty() { String::new() } else { format!(" --nemeses {}", names.join(",")) };
    if options.operations > 0 {
        only.push_str(&format!(" --operations {}", options.operations));
    }
    if options.episodes > 0 {
        only.push_str(&format!(" --episodes {}", options.episodes));
    }
    if let Some(filesystem) = options.filesystem {
        only.push_str(&format!(" --filesystem {}", filesystem.name()));
    }
    if let Some(most) = options.voters {
        only.push_str(&format!(" --nodes {} --voters {most}", options.nodes));
    }
    if site.homes == Homes::Automounted {
        only.push_str(" --automount");
    }
    if options.arbiter {
        only.push_str(" --arbiter");
    }
    if options.edges {
        only.push_str(" --edges");
    }
    if options.encrypt {
        only.push_str(" --encrypt");
    }
    if options.format != MAILDIR {
        only.push_str(&format!(" --format {}", options.format));
    }
    if options.paged {
        only.push_str(&format!(" --paged --accounts {}", options.accounts));
    }
    let what = match (options.nfs, options.sites) {
        (Some(version), _) => {
            format!("nfs --vers {} --file-server {}", version.name(), options.file_server.name())
        }
        (None, 1) => "site".to_owned(),
        (None, sites) => format!("site --sites {sites}"),
    };
    let dir = report.kept.as_ref().map(|dir| dir.display().to_string()).unwrap_or_default();
    format!(
        "{} violations:\n  {shown}\nseed {seed}; run it again: cargo run -p jepsen -- {what} --seed {seed} --seconds {} \
         --lease {}s{only}\nall violations, history, timeline, logs and mail are in {dir}\n{}",
        all.len(),
        options.seconds,
        options.lease,
        site.log_tails(),
        seed = options.seed,
    )
}

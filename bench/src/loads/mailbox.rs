//! Large-mailbox load: first open, restart, SELECT, FETCH, SEARCH, SORT, THREAD, STORE and delivery.
//!
//! A *cold* server has just restarted without its header cache. A *warm* server has run the same command
//! before. The kernel's page cache is warm in both cases.

use std::collections::BTreeSet;
use std::time::Duration;

use jepsen::server::user;

use super::{InitialMail, Load, Scale, Step};
use crate::mail::message;
use crate::servers::Format;
use crate::subject::{BenchServer, RoundResult, run_command};

/// Long enough for the first delivery, which has to open the account.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(600);

const FLAGS: &str = "FETCH 1:* (FLAGS)";
const ENVELOPE: &str = "FETCH 1:* (ENVELOPE)";
const BODIES: &str = "UID FETCH 1:1000 (BODY.PEEK[])";
const SEARCH: &str = "SEARCH SUBJECT \"harbour winter\"";
const SEARCH_BODY: &str = "SEARCH BODY \"harbour winter harbour winter\"";
const SORT: &str = "SORT (REVERSE DATE) UTF-8 ALL";
const THREAD: &str = "THREAD REFERENCES UTF-8 ALL";

pub(super) const MAILDIR: Load = Load {
    name: "mailbox-maildir",
    about: |scale| about(scale, "Maildir"),
    stage: |scale| stage(scale, Format::Maildir),
    side_by_side: 1,
    steps: STEPS,
};

pub(super) const MDBOX: Load = Load {
    name: "mailbox-mdbox",
    about: |scale| about(scale, "mdbox"),
    stage: |scale| stage(scale, Format::Mdbox),
    side_by_side: 1,
    // An mdbox always has an index, so skip the step that opens the mailbox without one.
    steps: STEPS.split_at(1).1,
};

const STEPS: &[Step] = &[
    slow("first open, no index", first_open),
    slow("restart to SELECT", restart),
    fast("SELECT, warm", |subject| warm(subject, "SELECT INBOX")),
    slow("FETCH FLAGS, cold", |subject| cold(subject, FLAGS)),
    fast("FETCH FLAGS, warm", |subject| warm(subject, FLAGS)),
    slow("FETCH ENVELOPE, cold", |subject| cold(subject, ENVELOPE)),
    fast("FETCH ENVELOPE, warm", |subject| warm(subject, ENVELOPE)),
    untraced(slow("SEARCH SUBJECT, cold", |subject| cold(subject, SEARCH))),
    fast("SEARCH SUBJECT, warm", |subject| warm(subject, SEARCH)),
    untraced(slow("SORT by date, cold", |subject| cold(subject, SORT))),
    fast("SORT by date, warm", |subject| warm(subject, SORT)),
    untraced(slow("THREAD, cold", |subject| cold(subject, THREAD))),
    fast("THREAD, warm", |subject| warm(subject, THREAD)),
    fast("FETCH of 1000 bodies, warm", |subject| warm(subject, BODIES)),
    fast("STORE of one flag", |subject| store(subject, 0)),
    fast("one delivery", |subject| deliver(subject, 0)),
    // This search starts Roost's background indexer, whose work would be charged to any later step.
    untraced(slow("SEARCH BODY", |subject| cold(subject, SEARCH_BODY))),
];

type StepFn = fn(&mut BenchServer) -> anyhow::Result<RoundResult>;

const fn fast(name: &'static str, act: StepFn) -> Step {
    Step { name, rounds_max: 9, is_observed: true, act }
}

/// A step that takes many seconds, and so runs fewer rounds.
const fn slow(name: &'static str, act: StepFn) -> Step {
    Step { name, rounds_max: 3, is_observed: true, act }
}

/// Skips the traced run, for a step that makes the same system calls as an earlier one.
const fn untraced(step: Step) -> Step {
    Step { is_observed: false, ..step }
}

fn about(scale: Scale, format: &str) -> String {
    format!("A mailbox of {} messages ({format}); figures are for one command", scale.mailbox)
}

fn stage(scale: Scale, format: Format) -> InitialMail {
    InitialMail { format, users: 1, mailboxes: vec![(0, scale.mailbox)] }
}

/// Measures login and SELECT on a Maildir that no server has opened before.
fn first_open(subject: &mut BenchServer) -> anyhow::Result<RoundResult> {
    subject.start_fresh(|_| Ok(()))?;
    subject.measure(1, |subject| subject.session(0).map(drop))
}

/// Measures from SIGTERM until the mailbox is selected again. CPU time covers only the new processes.
fn restart(subject: &mut BenchServer) -> anyhow::Result<RoundResult> {
    subject.once("restart", |subject| subject.session(0).map(drop))?;
    subject.measure(1, |subject| {
        subject.restart()?;
        subject.session(0).map(drop)
    })
}

fn cold(subject: &mut BenchServer, command: &str) -> anyhow::Result<RoundResult> {
    subject.restart_without_cache()?;
    let mut imap = subject.session(0)?;
    subject.measure(1, |_| run_command(&mut imap, command))
}

fn warm(subject: &mut BenchServer, command: &str) -> anyhow::Result<RoundResult> {
    // Warm up twice: Dovecot decides what to cache on the first run and caches it on the second.
    subject.once(command, |subject| {
        let mut imap = subject.session(0)?;
        (0..2).try_for_each(|_| run_command(&mut imap, command))
    })?;
    let mut imap = subject.session(0)?;
    subject.repeat(|_| run_command(&mut imap, command))
}

/// Toggles a flag on messages spread over the mailbox, choosing different messages in each round. No STORE is
/// a no-op.
pub(super) fn store(subject: &mut BenchServer, account: usize) -> anyhow::Result<RoundResult> {
    let mut imap = subject.session(account)?;
    let exists = u64::from(imap.select("INBOX")?.exists);
    // The first change after a start triggers a full scan, so it is not measured.
    run_command(&mut imap, "STORE 1 +FLAGS (\\Seen)")?;
    let (first, mut drafts) = (subject.reserve_numbers(100_003), BTreeSet::new());
    let round = subject.repeat(|time| {
        let number = (first + time) * 7919 % exists + 1;
        let sign = if drafts.remove(&number) { '-' } else { '+' };
        drafts.extend((sign == '+').then_some(number));
        run_command(&mut imap, &format!("STORE {number} {sign}FLAGS (\\Draft)"))
    })?;
    for some in drafts.iter().map(u64::to_string).collect::<Vec<_>>().chunks(500) {
        run_command(&mut imap, &format!("STORE {} -FLAGS.SILENT (\\Draft)", some.join(",")))?;
    }
    Ok(round)
}

/// Delivers messages sequentially over one connection.
pub(super) fn deliver(subject: &mut BenchServer, account: usize) -> anyhow::Result<RoundResult> {
    // Reserve more message numbers than one round can use.
    let first = subject.reserve_numbers(1_000_000);
    let mut lmtp = subject.ports().lmtp()?;
    lmtp.wire().set_read_timeout(DELIVERY_TIMEOUT)?;
    let mut one = |number: u64| -> anyhow::Result<()> {
        let verdicts = lmtp.deliver("list@example.net", &[&user(account)], &message(number))?;
        Ok(verdicts.into_iter().collect::<testkit::client::Result<()>>()?)
    };
    // Opens the account.
    one(first)?;
    subject.repeat(|time| one(first + 1 + time))
}

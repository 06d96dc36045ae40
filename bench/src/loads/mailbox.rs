//! One large mailbox: opened for the first time, after a restart, and when it is known; listed, searched, sorted, changed.
//!
//! *Cold* is a server that was started just now and has lost what it remembered of messages' headers; *warm* has answered the
//! same question before. The system's page cache is warm for both.

use std::collections::BTreeSet;
use std::time::Duration;

use jepsen::server::user;

use super::{Load, Scale, Stage, Step};
use crate::mail::message;
use crate::servers::Format;
use crate::subject::{Subject, Turn, ask};

/// For the first delivery to an account that is not open.
const PATIENCE: Duration = Duration::from_secs(600);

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
    // An mdbox has an index, or is none: there is no first look at one.
    steps: STEPS.split_at(1).1,
};

const STEPS: &[Step] = &[
    seldom("first open, no index", first_open),
    seldom("restart to SELECT", restart),
    often("SELECT, warm", |subject| warm(subject, "SELECT INBOX")),
    seldom("FETCH FLAGS, cold", |subject| cold(subject, FLAGS)),
    often("FETCH FLAGS, warm", |subject| warm(subject, FLAGS)),
    seldom("FETCH ENVELOPE, cold", |subject| cold(subject, ENVELOPE)),
    often("FETCH ENVELOPE, warm", |subject| warm(subject, ENVELOPE)),
    like_another(seldom("SEARCH SUBJECT, cold", |subject| cold(subject, SEARCH))),
    often("SEARCH SUBJECT, warm", |subject| warm(subject, SEARCH)),
    like_another(seldom("SORT by date, cold", |subject| cold(subject, SORT))),
    often("SORT by date, warm", |subject| warm(subject, SORT)),
    like_another(seldom("THREAD, cold", |subject| cold(subject, THREAD))),
    often("THREAD, warm", |subject| warm(subject, THREAD)),
    like_another(seldom("SEARCH BODY", |subject| cold(subject, SEARCH_BODY))),
    often("FETCH of 1000 bodies, warm", |subject| warm(subject, BODIES)),
    often("STORE of one flag", |subject| store(subject, 0)),
    often("one delivery", |subject| deliver(subject, 0)),
];

type Act = fn(&mut Subject) -> anyhow::Result<Turn>;

const fn often(name: &'static str, act: Act) -> Step {
    Step { name, rounds_max: 9, is_observed: true, act }
}

/// What takes many seconds.
const fn seldom(name: &'static str, act: Act) -> Step {
    Step { name, rounds_max: 3, is_observed: true, act }
}

/// What asks the system for the same as a step before it.
const fn like_another(step: Step) -> Step {
    Step { is_observed: false, ..step }
}

fn about(scale: Scale, format: &str) -> String {
    format!("A mailbox of {} messages ({format}); figures are for one command", scale.mailbox)
}

fn stage(scale: Scale, format: Format) -> Stage {
    Stage { format, users: 1, mailboxes: vec![(0, scale.mailbox)] }
}

/// Login and SELECT, of mail that no server has seen.
fn first_open(subject: &mut Subject) -> anyhow::Result<Turn> {
    subject.begin_anew(|_| Ok(()))?;
    subject.measure(1, |subject| subject.session(0).map(drop))
}

/// From SIGTERM to a selected mailbox; processor time is that of the new processes.
fn restart(subject: &mut Subject) -> anyhow::Result<Turn> {
    subject.once("restart", |subject| subject.session(0).map(drop))?;
    subject.measure(1, |subject| {
        subject.restart()?;
        subject.session(0).map(drop)
    })
}

fn cold(subject: &mut Subject, command: &str) -> anyhow::Result<Turn> {
    subject.restart_without_cache()?;
    let mut imap = subject.session(0)?;
    subject.measure(1, |_| ask(&mut imap, command))
}

fn warm(subject: &mut Subject, command: &str) -> anyhow::Result<Turn> {
    // Twice: Dovecot decides what to remember when it is asked, and remembers it when it is asked again.
    subject.once(command, |subject| {
        let mut imap = subject.session(0)?;
        (0..2).try_for_each(|_| ask(&mut imap, command))
    })?;
    let mut imap = subject.session(0)?;
    subject.repeat(|_| ask(&mut imap, command))
}

/// Sets and clears flags of messages all over the mailbox, of other ones in each turn. Every STORE changes something.
pub(super) fn store(subject: &mut Subject, account: usize) -> anyhow::Result<Turn> {
    let mut imap = subject.session(account)?;
    let exists = u64::from(imap.select("INBOX")?.exists);
    // The first change after a start looks at everything once.
    ask(&mut imap, "STORE 1 +FLAGS (\\Seen)")?;
    let (first, mut drafts) = (subject.unsent(100_003), BTreeSet::new());
    let turn = subject.repeat(|time| {
        let number = (first + time) * 7919 % exists + 1;
        let sign = if drafts.remove(&number) { '-' } else { '+' };
        drafts.extend((sign == '+').then_some(number));
        ask(&mut imap, &format!("STORE {number} {sign}FLAGS (\\Draft)"))
    })?;
    for some in drafts.iter().map(u64::to_string).collect::<Vec<_>>().chunks(500) {
        ask(&mut imap, &format!("STORE {} -FLAGS.SILENT (\\Draft)", some.join(",")))?;
    }
    Ok(turn)
}

/// One after the other, over one connection.
pub(super) fn deliver(subject: &mut Subject, account: usize) -> anyhow::Result<Turn> {
    // More than can be delivered in a turn.
    let first = subject.unsent(1_000_000);
    let mut lmtp = subject.ports().lmtp()?;
    lmtp.wire().set_patience(PATIENCE)?;
    let mut one = |number: u64| -> anyhow::Result<()> {
        let verdicts = lmtp.deliver("list@example.net", &[&user(account)], &message(number))?;
        Ok(verdicts.into_iter().collect::<jepsen::client::Result<()>>()?)
    };
    // Opens the account.
    one(first)?;
    subject.repeat(|time| one(first + 1 + time))
}

//! A thousand clients that wait: what each costs in memory once it is quiet.

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use jepsen::client::imap::Imap;
use jepsen::server::{processes, raise_file_limit};
use jepsen::wait;

use super::{Load, Stage, Step};
use crate::mail::message;
use crate::observed::resident_kib;
use crate::servers::Format;
use crate::subject::{Subject, Turn};

/// Sessions of one user.
const PER_USER: usize = 25;
/// So many come at once: each that Dovecot has not hibernated yet has a process, and more than one inotify instance.
const WAVE: usize = 200;
const HIBERNATED_AFTER: Duration = Duration::from_secs(7);
/// Dovecot hibernates a session 5 seconds after its last word; the process that it had waits a minute for another.
const QUIET_WITHIN: Duration = Duration::from_secs(150);
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// Processes of a quiet server.
const PROCESSES_MAX: usize = 30;

pub(super) const LOAD: Load = Load {
    name: "idle",
    about: |scale| {
        let idle = scale.idle;
        format!(
            "{idle} sessions, each with INBOX selected and in IDLE; times are for login, SELECT and IDLE of one"
        )
    },
    stage: |scale| Stage {
        format: Format::Maildir,
        users: scale.idle.div_ceil(PER_USER),
        mailboxes: Vec::new(),
    },
    side_by_side: 1,
    steps: &[Step { name: "an idle session", rounds_max: 3, is_observed: true, act: idle }],
};

fn idle(subject: &mut Subject) -> anyhow::Result<Turn> {
    raise_file_limit()?;
    let (sessions, ports) = (subject.scale.idle, subject.ports());
    may_hibernate(sessions)?;
    subject.once("accounts", |subject| {
        for user in 0..sessions.div_ceil(PER_USER) {
            ports.deliver(user, &message(user as u64))?;
            subject.session(user)?.logout()?;
        }
        Ok(())
    })?;
    let before = settled(subject.group()?)?;
    let mut waiting = Vec::new();
    let first = sessions.min(WAVE);
    let turn = subject.measure(first as u64, |subject| enter(subject, 0..first, &mut waiting))?;
    for from in (first..sessions).step_by(WAVE) {
        std::thread::sleep(HIBERNATED_AFTER);
        enter(subject, from..sessions.min(from + WAVE), &mut waiting)?;
    }
    let held = settled(subject.group()?)?.saturating_sub(before);
    for (mut imap, tag) in waiting {
        // Each must still be there.
        imap.idle_end(&tag)?;
        imap.logout()?;
    }
    Ok(Turn { held_kib: Some(held as f64 / sessions as f64), ..turn })
}

/// Dovecot keeps an inotify instance for each session, also while it is hibernated, and all are one system user's.
fn may_hibernate(sessions: usize) -> anyhow::Result<()> {
    const LIMIT: &str = "fs.inotify.max_user_instances";
    let limit = fs::read_to_string(Path::new("/proc/sys").join(LIMIT.replace('.', "/")))?;
    let wanted = 2 * sessions;
    ensure!(
        limit.trim().parse::<usize>()? >= wanted,
        "Dovecot can't hibernate {sessions} sessions here: set {LIMIT} to {wanted} (sysctl), or ask for fewer (--messages)"
    );
    Ok(())
}

/// Clients come in, select INBOX and wait.
fn enter(subject: &Subject, numbers: Range<usize>, waiting: &mut Vec<(Imap, String)>) -> anyhow::Result<()> {
    for number in numbers {
        let mut imap = subject.session(number / PER_USER)?;
        let tag = imap.idle()?;
        waiting.push((imap, tag));
    }
    Ok(())
}

/// Memory when it has stopped changing, and nobody but those who serve everybody is left.
fn settled(group: u32) -> anyhow::Result<u64> {
    let mut last = u64::MAX;
    let quiet = wait::until_every(LOOK_EVERY, QUIET_WITHIN, || {
        let now = resident_kib(group).ok()?;
        let is_quiet = now.abs_diff(last) <= now / 100 && processes(group).ok()?.len() <= PROCESSES_MAX;
        last = now;
        is_quiet.then_some(now)
    });
    quiet.with_context(|| format!("not quiet within {QUIET_WITHIN:?}"))
}

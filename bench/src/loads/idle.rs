//! Idle load: memory per session with a thousand clients in IDLE.

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use jepsen::server::{processes, raise_file_limit};
use testkit::client::imap::Imap;
use testkit::wait;

use super::{InitialMail, Load, Step};
use crate::mail::message;
use crate::servers::Format;
use crate::subject::{BenchServer, RoundResult};
use crate::trace::resident_kib;

const SESSIONS_PER_USER: usize = 25;
/// Sessions opened in one wave. Until Dovecot hibernates a session, it needs a process and several inotify
/// instances.
const WAVE: usize = 200;
const HIBERNATED_AFTER: Duration = Duration::from_secs(7);
/// Dovecot hibernates a session after 5 idle seconds. The freed process then waits a minute for another
/// client.
const QUIET_WITHIN: Duration = Duration::from_secs(150);
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A server with more processes than this has not settled yet.
const PROCESSES_MAX: usize = 30;

pub(super) const LOAD: Load = Load {
    name: "idle",
    about: |scale| {
        let idle = scale.idle;
        format!(
            "{idle} sessions, each with INBOX selected and in IDLE; times are for login, SELECT and IDLE of one"
        )
    },
    stage: |scale| InitialMail {
        format: Format::Maildir,
        users: scale.idle.div_ceil(SESSIONS_PER_USER),
        mailboxes: Vec::new(),
    },
    side_by_side: 1,
    steps: &[Step { name: "an idle session", rounds_max: 3, is_observed: true, act: idle }],
};

fn idle(subject: &mut BenchServer) -> anyhow::Result<RoundResult> {
    raise_file_limit()?;
    let sessions = subject.scale.idle;
    check_inotify_limit(sessions)?;
    // Without a restart, the sessions would reuse the memory of the previous round and appear to cost nothing.
    subject.restart()?;
    for user in 0..sessions.div_ceil(SESSIONS_PER_USER) {
        subject.ports().deliver(user, &message(subject.reserve_numbers(1)))?;
        subject.session(user)?.logout()?;
    }
    let before = settled_kib(subject.process_group()?)?;
    let mut waiting = Vec::new();
    let first = sessions.min(WAVE);
    let round = subject.measure(first as u64, |subject| start_idling(subject, 0..first, &mut waiting))?;
    for from in (first..sessions).step_by(WAVE) {
        std::thread::sleep(HIBERNATED_AFTER);
        start_idling(subject, from..sessions.min(from + WAVE), &mut waiting)?;
    }
    let held = settled_kib(subject.process_group()?)?.saturating_sub(before);
    for (mut imap, tag) in waiting {
        // Check that every session is still alive.
        imap.idle_end(&tag)?;
        imap.logout()?;
    }
    Ok(RoundResult { held_kib: Some(held as f64 / sessions as f64), ..round })
}

/// Dovecot keeps an inotify instance for each session, even a hibernated one. All of them count against one
/// system user's limit.
fn check_inotify_limit(sessions: usize) -> anyhow::Result<()> {
    const LIMIT: &str = "fs.inotify.max_user_instances";
    let limit = fs::read_to_string(Path::new("/proc/sys").join(LIMIT.replace('.', "/")))?;
    let wanted = 2 * sessions;
    ensure!(
        limit.trim().parse::<usize>()? >= wanted,
        "Dovecot can't hibernate {sessions} sessions here: set {LIMIT} to {wanted} (sysctl), or ask for fewer (--messages)"
    );
    Ok(())
}

/// Logs in, selects INBOX and starts IDLE for each session.
fn start_idling(
    subject: &BenchServer,
    numbers: Range<usize>,
    waiting: &mut Vec<(Imap, String)>,
) -> anyhow::Result<()> {
    for number in numbers {
        let mut imap = subject.session(number / SESSIONS_PER_USER)?;
        let tag = imap.idle()?;
        waiting.push((imap, tag));
    }
    Ok(())
}

/// Waits until memory use is stable and the per-session processes have exited, then returns the memory use.
fn settled_kib(group: u32) -> anyhow::Result<u64> {
    let mut last = u64::MAX;
    let quiet = wait::until_every(POLL_INTERVAL, QUIET_WITHIN, || {
        let now = resident_kib(group).ok()?;
        let is_quiet = now.abs_diff(last) <= now / 100 && processes(group).ok()?.len() <= PROCESSES_MAX;
        last = now;
        is_quiet.then_some(now)
    });
    quiet.with_context(|| format!("memory use did not settle within {QUIET_WITHIN:?}"))
}

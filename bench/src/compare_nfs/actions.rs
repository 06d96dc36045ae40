//! The client actions whose NFS operations are counted. Each is repeated while the server is otherwise idle.

use std::time::Duration;

use jepsen::corpus::typical_message;
use testkit::client::imap::Imap;
use testkit::client::{Result, in_parallel};

use super::servers::GuestEndpoint;

/// Number of accounts that receive deliveries. The accounts with sessions are numbered after them.
pub(super) const DELIVERY_ACCOUNTS: usize = 4;
/// Number of accounts with IMAP sessions.
pub(super) const SESSION_ACCOUNTS: usize = 4;
/// Initial number of messages in each INBOX.
pub(super) const MESSAGES: usize = 25;
const MINUTE: Duration = Duration::from_secs(60);

pub(super) struct Action {
    pub(super) name: &'static str,
    pub(super) times: usize,
    /// Number of sessions that select INBOX and fetch its flags before counting starts.
    pub(super) sessions: usize,
    pub(super) act: fn(&GuestEndpoint, &mut [Imap], usize) -> Result<()>,
}

pub(super) static ACTIONS: [Action; 10] = [
    Action {
        name: "delivery, 1 connection",
        times: 20,
        sessions: 0,
        act: |door, _, times| deliver(door, 1, times),
    },
    Action {
        name: "delivery, 10 connections",
        times: 40,
        sessions: 0,
        act: |door, _, times| deliver(door, 10, times),
    },
    Action {
        name: "SELECT",
        times: 20,
        sessions: 1,
        act: |_, sessions, times| each(sessions, times, |imap, _| imap.select("INBOX").map(drop)),
    },
    Action {
        name: "FETCH 1:* (FLAGS)",
        times: 20,
        sessions: 1,
        act: |_, sessions, times| {
            each(sessions, times, |imap, _| imap.command("FETCH 1:* (FLAGS)").map(drop))
        },
    },
    Action {
        name: "STORE of a flag",
        times: 20,
        sessions: 1,
        act: |_, sessions, times| {
            each(sessions, times, |imap, number| {
                imap.command(&format!("STORE {} +FLAGS (\\Flagged)", number + 1)).map(drop)
            })
        },
    },
    Action {
        name: "APPEND",
        times: 20,
        sessions: 1,
        act: |_, sessions, times| {
            each(sessions, times, |imap, number| {
                imap.append("INBOX", "\\Seen", &typical_message(number)).map(drop)
            })
        },
    },
    Action {
        name: "STORE \\Deleted and EXPUNGE",
        times: 20,
        sessions: 1,
        act: |_, sessions, times| {
            each(sessions, times, |imap, _| {
                imap.command("STORE 1 +FLAGS.SILENT (\\Deleted)")?;
                imap.command("EXPUNGE").map(drop)
            })
        },
    },
    Action { name: "a minute without sessions", times: 1, sessions: 0, act: |_, sessions, _| idle(sessions) },
    Action {
        name: "a minute of IDLE, 1 session",
        times: 1,
        sessions: 1,
        act: |_, sessions, _| idle(sessions),
    },
    Action {
        name: "a minute of IDLE, 20 sessions",
        times: 1,
        sessions: 20,
        act: |_, sessions, _| idle(sessions),
    },
];

fn each(
    sessions: &mut [Imap],
    times: usize,
    mut act: impl FnMut(&mut Imap, usize) -> Result<()>,
) -> Result<()> {
    sessions.iter_mut().try_for_each(|imap| (0..times).try_for_each(|number| act(imap, number)))
}

/// Splits the deliveries among the connections. Each connection delivers to one account.
fn deliver(endpoint: &GuestEndpoint, connections: usize, times: usize) -> Result<()> {
    let share = |connection: usize| -> Result<()> {
        let mut lmtp = endpoint.lmtp()?;
        for number in 0..times / connections {
            deliver_one(&mut lmtp, connection % DELIVERY_ACCOUNTS, number)?;
        }
        lmtp.quit()
    };
    in_parallel(connections, share).into_iter().collect()
}

pub(super) fn deliver_one(
    lmtp: &mut testkit::client::lmtp::Lmtp,
    account: usize,
    number: usize,
) -> Result<()> {
    let recipient = jepsen::server::user(account);
    lmtp.deliver("s@example.net", &[&recipient], &typical_message(number))?.into_iter().collect()
}

fn idle(sessions: &mut [Imap]) -> Result<()> {
    let tags: Result<Vec<String>> = sessions.iter_mut().map(Imap::idle).collect();
    std::thread::sleep(MINUTE);
    sessions.iter_mut().zip(tags?).try_for_each(|(imap, tag)| imap.idle_end(&tag).map(drop))
}

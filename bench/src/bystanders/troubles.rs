//! The troubles that both servers can have.

use std::ops::Range;
use std::time::Instant;

use anyhow::{Result, ensure};
use jepsen::server::Server;
use jepsen::workload::bystander::begin_login;
use jepsen::workload::bystander::crowds::{deliver_to_list, write_maildir};
use testkit::client::{Wire, in_parallel};

use super::{OTHERS, deliver_to_each};
use crate::mail::{message, message_of_size};
use crate::subject::run_command;

const VICTIM: usize = OTHERS.start;
const NEWCOMERS: usize = 20;
const NEWCOMER_MESSAGES: usize = 800;
const LIST: Range<usize> = VICTIM..VICTIM + 300;
const GREEDY_SESSIONS: usize = 16;

pub(super) struct Trouble {
    pub(super) name: &'static str,
    pub(super) about: &'static str,
    pub(super) hung_home: Option<usize>,
    /// Runs before the volume is slow.
    pub(super) prepare: fn(&Server) -> Result<()>,
    /// A trouble without an end of its own lasts until the given time. The connections that it returns stay open.
    pub(super) run: fn(&Server, Instant) -> Result<Vec<Wire>>,
}

const NONE: Trouble =
    Trouble { name: "none", about: "None", hung_home: None, prepare: |_| Ok(()), run: |_, _| Ok(Vec::new()) };

pub(super) const TROUBLES: [Trouble; 8] = [
    NONE,
    Trouble {
        name: "hung-home",
        about: "40 logins to a home that hangs",
        hung_home: Some(VICTIM),
        prepare: |server| Ok(server.deliver(VICTIM, &message(0))?),
        run: |server, _| (0..40).map(|_| begin_login(server.ports(), VICTIM)).collect(),
    },
    Trouble {
        name: "first-logins",
        about: "20 first logins with 800 messages each",
        prepare: |server| {
            (0..NEWCOMERS).try_for_each(|at| write_maildir(server, VICTIM + at, NEWCOMER_MESSAGES))
        },
        run: first_logins,
        ..NONE
    },
    Trouble {
        name: "list",
        about: "One message to 300 closed accounts",
        prepare: |server| deliver_to_each(server, LIST, 0),
        run: |server, _| deliver_to_list(server.ports(), LIST).map(|()| Vec::new()),
        ..NONE
    },
    Trouble {
        name: "expunge",
        about: "An expunge of 3,000 messages",
        prepare: |server| adopt(server, 3000),
        run: expunge,
        ..NONE
    },
    Trouble {
        name: "stalled-readers",
        about: "16 clients that ask for 100 MB each and read nothing",
        prepare: deliver_large_messages,
        run: stalled_readers,
        ..NONE
    },
    Trouble {
        name: "searches",
        about: "16 sessions that search 20 MB again and again",
        prepare: deliver_large_messages,
        run: searches,
        ..NONE
    },
    Trouble {
        name: "reconnects",
        about: "300 users who log in at once, again and again",
        prepare: |server| deliver_to_each(server, LIST, 0),
        run: reconnects,
        ..NONE
    },
];

fn adopt(server: &Server, messages: usize) -> Result<()> {
    write_maildir(server, VICTIM, messages)?;
    run_command(&mut server.imap(VICTIM)?, "SELECT INBOX")
}

fn deliver_large_messages(server: &Server) -> Result<()> {
    Ok((0..20).try_for_each(|number| server.deliver(VICTIM, &message_of_size(number, 1_000_000)))?)
}

fn first_logins(server: &Server, _: Instant) -> Result<Vec<Wire>> {
    for found in in_parallel(NEWCOMERS, |at| Ok(server.imap(VICTIM + at)?.select("INBOX")?.exists)) {
        ensure!(found? as usize == NEWCOMER_MESSAGES, "a first login lacks mail");
    }
    Ok(Vec::new())
}

fn expunge(server: &Server, _: Instant) -> Result<Vec<Wire>> {
    let mut imap = server.imap(VICTIM)?;
    for command in ["SELECT INBOX", "STORE 1:* +FLAGS.SILENT (\\Deleted)", "CLOSE"] {
        run_command(&mut imap, command)?;
    }
    Ok(Vec::new())
}

fn stalled_readers(server: &Server, _: Instant) -> Result<Vec<Wire>> {
    let stall = |_| {
        let mut wire = begin_login(server.ports(), VICTIM)?;
        wire.send(format!("b SELECT INBOX\r\n{}", "c FETCH 1:* BODY.PEEK[]\r\n".repeat(5)).as_bytes())?;
        Ok(wire)
    };
    (0..GREEDY_SESSIONS).map(stall).collect()
}

fn searches(server: &Server, end: Instant) -> Result<Vec<Wire>> {
    let search = |_| {
        let mut imap = server.imap(VICTIM)?;
        imap.select("INBOX")?;
        // A text index cannot narrow a search for two letters.
        while Instant::now() < end {
            imap.command("SEARCH BODY qx")?;
        }
        Ok(())
    };
    in_parallel(GREEDY_SESSIONS, search).into_iter().collect::<Result<(), _>>()?;
    Ok(Vec::new())
}

fn reconnects(server: &Server, end: Instant) -> Result<Vec<Wire>> {
    // A server may refuse some of these logins. Only the bystanders must be served.
    in_parallel(LIST.len(), |at| {
        while Instant::now() < end {
            let mut imap = server.imap(LIST.start + at)?;
            imap.select("INBOX")?;
            imap.logout()?;
        }
        Ok(())
    });
    Ok(Vec::new())
}

//! How long a client waits if each file call of the mail volume takes a millisecond, as on a file server.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use jepsen::server::{Kind, Server, Setup};
use jepsen::slow_volume::{self, SlowDirectory};

use crate::figure::Figure;
use crate::mail::message;
use crate::servers::{self, BOTH, Format};
use crate::subject::run_command;
use crate::tls::POLL;

pub(crate) const NAME: &str = "slow-calls";
pub(crate) const ABOUT: &str =
    "the time of a delivery, a poll and a large expunge, at 1 ms for each file call";
const CALL_TIME: Duration = Duration::from_millis(1);
const EXPUNGED: u64 = 3000;
/// Each gets one delivery and one poll while its account is closed, and then more.
const USERS: usize = 20;
const SEEDED: u64 = 10;
const LOADS: [&str; 5] = [
    "Delivery, closed account",
    "Poll, closed account",
    "Delivery, open account",
    "Poll, open account",
    "Expunge",
];

/// `messages` makes the expunge smaller.
pub(crate) fn measure(place: &Path, messages: Option<u64>) -> Result<()> {
    let expunged = messages.map_or(EXPUNGED, |most| most.min(EXPUNGED));
    println!("| Format | Load | Dovecot, ms | Roost, ms | Ratio |\n|---|---|--:|--:|--:|");

    for format in [Format::Maildir, Format::Mdbox] {
        let [dovecot, roost] = BOTH.map(|kind| times_ms(kind, format, place, expunged));
        for ((dovecot, roost), load) in dovecot?.into_iter().zip(roost?).zip(LOADS) {
            println!("| {} | {load} | {dovecot:.0} | {roost:.0} | {:.2} |", format.as_str(), roost / dovecot);
        }
    }
    Ok(())
}

/// In the order of [`LOADS`].
fn times_ms(kind: Kind, format: Format, place: &Path, expunged: u64) -> Result<[f64; 5]> {
    let setup = Setup { users: USERS + 1, place: Some(place.to_owned()), ..servers::tuned(kind, format) };
    let mut server = Server::start(setup)?;
    for user in 0..=USERS {
        let count = if user == USERS { expunged } else { SEEDED };
        (0..count).try_for_each(|number| server.deliver(user, &message(number)))?;
        poll(&server, user)?;
    }

    slow_down(&mut server)?;
    let closed_delivery = median_ms(|user| Ok(server.deliver(user, &message(SEEDED))?))?;
    slow_down(&mut server)?;
    let closed_poll = median_ms(|user| poll(&server, user))?;
    let open_delivery = median_ms(|user| Ok(server.deliver(user, &message(SEEDED + 1))?))?;
    let open_poll = median_ms(|user| poll(&server, user))?;

    let mut imap = server.imap(USERS)?;
    run_command(&mut imap, "SELECT INBOX")?;
    let commands = ["STORE 1:* +FLAGS.SILENT (\\Deleted)", "EXPUNGE"];
    let expunge = time_ms(|| commands.iter().try_for_each(|command| run_command(&mut imap, command)))?;
    Ok([closed_delivery, closed_poll, open_delivery, open_poll, expunge])
}

/// The restart also closes the accounts.
fn slow_down(server: &mut Server) -> Result<()> {
    let volume = SlowDirectory { path: server.mail_root(), call: CALL_TIME, sync: CALL_TIME };
    server.restart_with_wrapper(slow_volume::wrapper(server.dir(), &[volume])?)
}

fn poll(server: &Server, user: usize) -> Result<()> {
    let mut imap = server.imap(user)?;
    POLL.iter().try_for_each(|command| run_command(&mut imap, command))
}

fn median_ms(work: impl Fn(usize) -> Result<()>) -> Result<f64> {
    let times = (0..USERS).map(|user| time_ms(|| work(user))).collect::<Result<_>>()?;
    Ok(Figure::median(times).context("no user was measured")?.told)
}

fn time_ms(work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let start = Instant::now();
    work()?;
    Ok(start.elapsed().as_secs_f64() * 1000.0)
}

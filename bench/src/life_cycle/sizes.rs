//! A delivery and a poll of a closed Maildir, at three sizes of its INBOX.

use std::time::Duration;

use anyhow::Result;
use jepsen::server::{Kind, Server, Setup};

use super::uses::Use;
use super::{Meter, Subject};
use crate::servers::{self, BOTH, Format};
use crate::stores::{self, Stores};
use crate::tls::TlsClient;

pub(crate) const NAME: &str = "closed-sizes";
pub(crate) const ABOUT: &str =
    "a delivery and a poll of a closed account with 200, 1,900 and 20,000 messages";
const SIZES: [Size; 3] = [
    Size { messages: 200, accounts: 200 },
    Size { messages: 1900, accounts: 100 },
    Size { messages: 20_000, accounts: 20 },
];
const USES: [Use; 2] = [Use::ImapPoll, Use::Delivery];
const ROUNDS: usize = 3;

#[derive(Clone, Copy)]
struct Size {
    messages: u64,
    accounts: usize,
}

pub(crate) fn measure(stores: &Stores) -> Result<()> {
    println!("| Messages | Use | Dovecot: CPU, ms | Roost | Ratio |\n|--:|---|--:|--:|--:|");
    for size in SIZES {
        let [dovecot, roost] = BOTH.map(|kind| start(kind, stores, size));
        let mut subjects = [dovecot?, roost?];
        for used in USES {
            let [dovecot, roost] = subjects.each_mut().map(|subject| median_ms(subject, used));
            let [dovecot, roost] = [dovecot?, roost?];
            println!(
                "| {} | {} | {dovecot:.2} | {roost:.2} | {:.2} |",
                size.messages,
                used.name(),
                roost / dovecot
            );
        }
    }
    Ok(())
}

/// Returns a stopped server that has indexed its accounts.
fn start(kind: Kind, stores: &Stores, Size { messages, accounts }: Size) -> Result<Subject> {
    let place = Some(stores.path().to_owned());
    let mut server =
        Server::start(Setup { users: accounts + 1, place, ..servers::tuned(kind, Format::Maildir) })?;
    for number in 0..accounts {
        stores.link(&stores::home(&server.mail_root(), number)?.join("Maildir"), 0..messages)?;
    }

    let tls = TlsClient::of(&mut server)?;
    let mut subject = Subject { server, tls, accounts, sent: messages, clock_ahead: Duration::ZERO };
    subject.settle(Meter::Processor, Vec::new())?;
    subject.server.stop()?;
    Ok(subject)
}

fn median_ms(subject: &mut Subject, used: Use) -> Result<f64> {
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        let empty = subject.whole_run(|_| Ok(()))?;
        let reading = subject.whole_run(|subject| subject.use_all(Meter::Processor, used))?;
        rounds.push(reading.less(empty).processor_ms(subject.accounts));
    }

    rounds.sort_by(f64::total_cmp);
    Ok(rounds[ROUNDS / 2])
}

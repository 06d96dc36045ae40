//! Clients that deliver mail at site a and watch for it at site b.

use std::ops::Range;
use std::time::Duration;

use anyhow::Context as _;
use jepsen::rng::SeedRng;
use jepsen::server::Kind;
use jepsen::server::{Ports, user};
use testkit::client::imap::Imap;
use testkit::client::imap_value::Untagged;
use testkit::client::lmtp::Lmtp;
use testkit::client::{Failure, Result, in_parallel};
use testkit::wait;

use super::pair::{Pair, PairServer};

/// Number of concurrent LMTP connections for untimed deliveries.
const DELIVERERS: usize = 10;
/// Maximum delivery attempts per message. `PAUSE` is the delay after a temporary failure.
const TRIES: u32 = 50;
const PAUSE: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const TIMEOUT: Duration = Duration::from_secs(300);
const LINE: &str = "All work and no play makes Jack a dull boy, said nobody here, ever, at all.\r\n";

/// Delivers messages round-robin to these accounts at site a, over several connections.
pub(super) fn fill(pair: &Pair, accounts: &Range<usize>, messages: usize, token: &str) -> Result<()> {
    let share = |client: usize| -> Result<()> {
        let mut lmtp = pair.a.ports().lmtp()?;
        for number in (client..messages).step_by(DELIVERERS) {
            let (account, token) = (accounts.start + number % accounts.len(), format!("{token}-{number}"));
            match pair.system {
                Kind::Dovecot => deliver_with_retry(pair.a.ports(), &mut lmtp, account, &token)?,
                Kind::Roost => deliver(&mut lmtp, account, &token)?,
            }
        }
        lmtp.quit()
    };
    in_parallel(DELIVERERS, share).into_iter().collect()
}

/// Retries temporary failures, as an MTA does. When an account's first messages arrive concurrently, Dovecot
/// refuses some ("Mailbox already exists") and some of its processes crash.
fn deliver_with_retry(ports: Ports, lmtp: &mut Lmtp, account: usize, token: &str) -> Result<()> {
    let mut tries = 0;
    loop {
        tries += 1;
        match deliver(lmtp, account, token) {
            Err(Failure::Refused(why)) if why.starts_with('4') && tries < TRIES => std::thread::sleep(PAUSE),
            Err(Failure::Lost(_)) if tries < TRIES => *lmtp = ports.lmtp()?,
            ended => return ended,
        }
    }
}

pub(super) fn deliver(lmtp: &mut Lmtp, account: usize, token: &str) -> Result<()> {
    lmtp.deliver("s@example.net", &[&user(account)], &message(token))?.into_iter().collect()
}

/// Builds a message of between a few hundred bytes and a few KB.
fn message(token: &str) -> Vec<u8> {
    let seed = token.bytes().fold(0, |seed: u64, byte| seed.wrapping_mul(31).wrapping_add(byte.into()));
    let lines = SeedRng::new(seed).index(60);
    let head = format!(
        "From: Ada <ada@example.org>\r\nTo: Grace <grace@example.org>\r\nSubject: {token}\r\nDate: Tue, 24 Nov 2026 \
         08:00:00 +0000\r\nMessage-ID: <{token}@example.org>\r\n\r\n"
    );
    (head + &LINE.repeat(1 + lines)).into_bytes()
}

/// A session that has INBOX open.
pub(super) struct Reader {
    imap: Imap,
    /// The last EXISTS count that the server reported.
    pub(super) exists: u32,
}

impl Reader {
    pub(super) fn open(ports: Ports, account: usize) -> Result<Self> {
        let mut imap = ports.imap(account)?;
        let exists = imap.select("INBOX")?.exists;
        Ok(Self { imap, exists })
    }

    /// Waits until site b has stored a message for the account, then selects INBOX. An earlier login would
    /// create a mailbox that replication must merge with the one from site a.
    pub(super) fn open_when_replicated(b: &PairServer, account: usize) -> anyhow::Result<Self> {
        let there = wait::until_every(POLL_INTERVAL, TIMEOUT, || b.has_mail(account).then_some(()));
        there.with_context(|| format!("no message was replicated for {}", user(account)))?;
        Ok(Self::open(b.ports(), account)?)
    }

    /// Sends NOOP and returns the message count.
    pub(super) fn poll_count(&mut self) -> Result<u32> {
        let reply = self.imap.command("NOOP")?;
        self.update_count(&reply.untagged);
        Ok(self.exists)
    }

    /// Starts IDLE and returns its tag.
    pub(super) fn start_idle(&mut self) -> Result<String> {
        self.imap.idle()
    }

    /// Waits in IDLE until the mailbox has at least `wanted` messages.
    pub(super) fn wait_for_count(&mut self, wanted: u32) -> Result<()> {
        while self.exists < wanted {
            let told = self.imap.idle_next()?;
            self.update_count(&[told]);
        }
        Ok(())
    }

    pub(super) fn end_idle(&mut self, tag: &str) -> Result<()> {
        let rest = self.imap.idle_end(tag)?;
        self.update_count(&rest.untagged);
        Ok(())
    }

    fn update_count(&mut self, told: &[Untagged]) {
        for one in told {
            if let Untagged::Exists(exists) = one {
                self.exists = *exists;
            }
        }
    }
}

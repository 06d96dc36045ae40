//! Measures how site b catches up after an outage or a partition: the time to the first message and to the
//! last.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use testkit::wait;

use super::clients::{Reader, deliver, fill};
use super::pair::Pair;

const POLL_INTERVAL: Duration = Duration::from_millis(2);
const TIMEOUT: Duration = Duration::from_secs(300);
/// Limits the wait after a partition, because Dovecot's replicator may not retry for five minutes.
const CUT_TIMEOUT: Duration = Duration::from_secs(20);

/// Catch-up times, measured from the moment that site b serves again.
#[derive(Clone, Copy, Debug)]
pub(super) struct CatchUpTimes {
    pub(super) first: Duration,
    pub(super) all: Duration,
}

/// Stops site b, delivers messages round-robin to these accounts at site a, and times the catch-up.
pub(super) fn catch_up(
    pair: &mut Pair,
    accounts: &Range<usize>,
    messages: usize,
    token: &str,
) -> anyhow::Result<CatchUpTimes> {
    let mut before = 0;
    for account in accounts.clone().filter(|account| pair.b.has_mail(*account)) {
        before += Reader::open(pair.b.ports(), account)?.exists;
    }
    let wanted = before + u32::try_from(messages)?;
    pair.b.stop()?;
    fill(pair, accounts, messages, token)?;
    pair.b.start()?;
    let back = Instant::now();
    pair.trigger_replication()?;
    let mut readers = Vec::new();
    for account in accounts.clone() {
        readers.push(Reader::open_when_replicated(&pair.b, account)?);
    }
    let mut first = None;
    let all = wait::until_every(POLL_INTERVAL, TIMEOUT, || {
        let seen: Result<u32, _> = readers.iter_mut().map(Reader::poll_count).sum();
        let seen = match seen {
            Ok(seen) => seen,
            Err(failure) => return Some(Err(failure)),
        };
        if seen > before {
            first.get_or_insert_with(|| back.elapsed());
        }
        (seen >= wanted).then(|| Ok(back.elapsed()))
    });
    let all = all.context("not all messages reached site b in time")??;
    Ok(CatchUpTimes { first: first.unwrap_or(all), all })
}

/// Cuts the link for `lasting` and delivers one message at site a. Returns the time from healing to its
/// arrival at site b, or `None` if that exceeds [`CUT_TIMEOUT`].
pub(super) fn cut(
    pair: &Pair,
    account: usize,
    lasting: Duration,
    token: &str,
) -> anyhow::Result<Option<Duration>> {
    let mut reader = Reader::open(pair.b.ports(), account)?;
    let wanted = reader.exists + 1;
    pair.cut(true)?;
    let mut lmtp = pair.a.ports().lmtp()?;
    deliver(&mut lmtp, account, token)?;
    lmtp.quit()?;
    std::thread::sleep(lasting);
    pair.cut(false)?;
    let back = Instant::now();
    let arrived = wait::until_every(POLL_INTERVAL, CUT_TIMEOUT, || match reader.poll_count() {
        Ok(exists) => (exists >= wanted).then(|| Ok(back.elapsed())),
        Err(failure) => Some(Err(failure)),
    });
    Ok(arrived.transpose()?)
}

//! Measures replication lag: the time from a delivery's acknowledgement at site a to its appearance at site
//! b.

use std::time::{Duration, Instant};

use testkit::wait;

use super::clients::{Reader, deliver};
use super::pair::Pair;

/// Pause between one message's arrival and the next delivery, so that no queue builds up.
const PAUSE: Duration = Duration::from_millis(5);
/// The polling interval, which limits the resolution of the measurement.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
const TIMEOUT: Duration = Duration::from_secs(20);
const TRIES: u32 = 6;

/// How the client at site b learns of new messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Client {
    /// The client polls with NOOP.
    Polling,
    /// The client waits in IDLE.
    Listens,
}

/// Delivers messages one at a time and returns the lag of each.
pub(super) fn measure(
    pair: &Pair,
    account: usize,
    deliveries: usize,
    client: Client,
    token: &str,
) -> anyhow::Result<Vec<Duration>> {
    let mut lmtp = pair.a.ports().lmtp()?;
    let mut reader = Reader::open_when_replicated(&pair.b, account)?;
    let mut lags = Vec::new();
    for number in 0..deliveries {
        let wanted = reader.exists + 1;
        let listening = match client {
            Client::Polling => None,
            Client::Listens => Some(reader.start_idle()?),
        };
        deliver(&mut lmtp, account, &format!("{token}-{number}"))?;
        let acknowledged = Instant::now();
        if let Some(tag) = listening {
            reader.wait_for_count(wanted)?;
            lags.push(acknowledged.elapsed());
            reader.end_idle(&tag)?;
        } else {
            wait_for_arrival(pair, &mut reader, wanted)?;
            lags.push(acknowledged.elapsed());
        }
        std::thread::sleep(PAUSE);
    }
    lmtp.quit()?;
    Ok(lags)
}

/// Waits until the reader sees `wanted` messages. Each timeout triggers replication, because Dovecot's
/// replicator otherwise waits five minutes after a failed sync.
pub(super) fn wait_for_arrival(pair: &Pair, reader: &mut Reader, wanted: u32) -> anyhow::Result<()> {
    for _ in 0..TRIES {
        let seen = wait::until_every(POLL_INTERVAL, TIMEOUT, || match reader.poll_count() {
            Ok(exists) => (exists >= wanted).then_some(Ok(())),
            Err(failure) => Some(Err(failure)),
        });
        if let Some(seen) = seen {
            return Ok(seen?);
        }
        pair.trigger_replication()?;
    }
    anyhow::bail!("a message did not arrive within {:?}", TIMEOUT * TRIES)
}

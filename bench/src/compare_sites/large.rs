//! Measures the cost of comparing a large account that is identical, or nearly so, at both sites.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use jepsen::server::user;
use testkit::wait;

use super::clients::{Reader, deliver};
use super::pair::{Pair, PairServer};
use super::roost;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(600);
/// Number of distinct messages to copy. Dovecot allows 32,768 copies of a message, and ext4 65,000 links to a
/// file.
const ORIGINALS: u32 = 32;

/// Fills the account at site a by repeated COPY, and waits until site b has all messages.
pub(super) fn make(pair: &Pair, account: usize, messages: u32) -> anyhow::Result<()> {
    let mut lmtp = pair.a.ports().lmtp()?;
    for number in 0..ORIGINALS.min(messages) {
        deliver(&mut lmtp, account, &format!("large-{number}"))?;
    }
    lmtp.quit()?;
    let mut imap = pair.a.ports().imap(account)?;
    let mut exists = imap.select("INBOX")?.exists;
    while exists < messages {
        let copied = exists.min(messages - exists);
        imap.command(&format!("COPY 1:{copied} INBOX"))?;
        exists += copied;
    }
    imap.logout()?;
    let mut reader = Reader::open_when_replicated(&pair.b, account)?;
    let all = wait::until_every(POLL_INTERVAL, TIMEOUT, || match reader.poll_count() {
        Ok(exists) => (exists >= messages).then_some(Ok(())),
        Err(failure) => Some(Err(failure)),
    });
    Ok(all.context("not all messages reached site b in time")??)
}

/// Number of messages expunged at each site.
const REMOVED: u32 = 5;
const CONVERGENCE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The cost of reconciling two diverged sites.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReconcileCost {
    pub(super) took: Duration,
    /// Bytes exchanged between the sites, in both directions.
    pub(super) octets: usize,
}

/// Changes an account at both sites while replication is paused, deletes the journal records of those
/// changes, and measures the reconciliation.
pub(super) fn measure_reconcile(pair: &mut Pair, account: usize) -> anyhow::Result<ReconcileCost> {
    let user = user(account);
    roost::admin(&pair.a, &["replication", "pause", "b"])?;
    let wanted = Reader::open(pair.a.ports(), account)?.exists - 2 * REMOVED;
    for (end, from) in [(&pair.a, 1), (&pair.b, 1 + REMOVED)] {
        remove(end, account, from)?;
        roost::admin(end, &["index", "rebuild", &user])?;
    }
    for end in [&mut pair.a, &mut pair.b] {
        end.stop()?;
        end.start()?;
        // The first change after a restart opens a new journal segment.
        roost::admin(end, &["flags", "add", &user, "later", "mailbox", "INBOX", "uid", "*"])?;
        delete_old_segments(end, &user)?;
    }
    let before = [&pair.a, &pair.b].map(|end| end.log_since(0).len());
    let began = Instant::now();
    roost::admin(&pair.a, &["replication", "resume", "b"])?;
    let same = wait::until_every(CONVERGENCE_POLL_INTERVAL, TIMEOUT, || {
        let seen =
            [&pair.a, &pair.b].map(|end| Reader::open(end.ports(), account).map(|reader| reader.exists));
        matches!(seen, [Ok(a), Ok(b)] if (a, b) == (wanted, wanted)).then(|| began.elapsed())
    });
    let took = same.context("the sites did not converge")?;
    let output = pair.a.log_since(before[0]) + &pair.b.log_since(before[1]);
    let told = output.lines().filter(|line| line.contains("what differs of an account is sent"));
    let octets =
        told.filter_map(|line| line.split_once("octets=")?.1.split(' ').next()?.parse::<usize>().ok());
    let octets: Vec<_> = octets.collect();
    anyhow::ensure!(!octets.is_empty(), "the logs show no state comparison: {output}");
    Ok(ReconcileCost { took, octets: octets.iter().sum() })
}

/// Expunges `REMOVED` messages, starting at sequence number `from`.
fn remove(end: &PairServer, account: usize, from: u32) -> anyhow::Result<()> {
    let mut imap = end.ports().imap(account)?;
    imap.select("INBOX")?;
    imap.command(&format!("STORE {from}:{} +FLAGS (\\Deleted)", from + REMOVED - 1))?;
    imap.command("EXPUNGE")?;
    Ok(imap.logout()?)
}

/// Deletes all segments of an account's journal except the last.
fn delete_old_segments(end: &PairServer, user: &str) -> anyhow::Result<()> {
    let name = user.split('@').next().unwrap_or(user);
    let journal = end.mail().join("example.org").join(name).join(".roost/j");
    let segments: std::io::Result<Vec<_>> = fs::read_dir(&journal)?.map(|entry| Ok(entry?.path())).collect();
    let mut segments = segments?;
    segments.sort();
    segments.pop();
    anyhow::ensure!(!segments.is_empty(), "there is no older segment");
    segments.iter().try_for_each(fs::remove_file)?;
    Ok(())
}

//! The bystanders, and what else a trouble needs that knows a server only by its ports.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use parking_lot::Mutex;
use testkit::wait;

use super::{BYSTANDERS, TIMEOUT};
use crate::rng::SeedRng;
use crate::server::{Ports, user};

/// The pause between a bystander's rounds.
const THINK_TIME: Duration = Duration::from_millis(250);
const ROUND_TIME_MAX: Duration = Duration::from_secs(3);

pub(crate) struct Clients {
    pub(crate) ports: Ports,
    rng: Mutex<SeedRng>,
    bystanders: [Bystander; BYSTANDERS],
}

#[derive(Default)]
struct Bystander {
    rounds: AtomicU64,
    has_ended: AtomicBool,
}

impl Clients {
    /// Runs `trouble` while the bystanders use the server. Fails if one of them is not served.
    pub(crate) fn beside(
        ports: Ports,
        seed: u64,
        trouble: impl FnOnce(&Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let clients = Self { ports, rng: Mutex::new(SeedRng::new(seed)), bystanders: Default::default() };
        let is_over = &AtomicBool::new(false);
        std::thread::scope(|scope| {
            let bystanders = clients.bystanders.iter().enumerate();
            let threads: Vec<_> = bystanders
                .map(|(number, one)| scope.spawn(move || one.live(ports, number, is_over)))
                .collect();
            let outcome = clients.wait_for_bystanders().and_then(|()| trouble(&clients));
            is_over.store(true, Ordering::Release);

            for thread in threads {
                let Ok(served) = thread.join() else { bail!("a bystander's thread panicked") };
                let slowest = served.context("a bystander was not served")?;
                testkit::time_limit("a bystander's slowest round", slowest, ROUND_TIME_MAX);
            }
            outcome
        })
    }

    /// Waits until each bystander has had a round that began after this call.
    pub(crate) fn wait_for_bystanders(&self) -> anyhow::Result<()> {
        let wanted = self.bystanders.each_ref().map(|one| one.rounds.load(Ordering::Acquire) + 2);
        for (one, wanted) in self.bystanders.iter().zip(wanted) {
            let is_served = || one.rounds.load(Ordering::Acquire) >= wanted;
            wait::until(TIMEOUT, || (is_served() || one.has_ended.load(Ordering::Acquire)).then_some(()));
            ensure!(is_served(), "a bystander is not served");
        }
        Ok(())
    }

    pub(crate) fn between(&self, low: usize, high: usize) -> usize {
        low + self.rng.lock().index(high - low + 1)
    }
}

impl Bystander {
    /// Returns the time of the slowest round.
    fn live(&self, ports: Ports, number: usize, is_over: &AtomicBool) -> anyhow::Result<Duration> {
        let mut slowest = Duration::ZERO;
        while !is_over.load(Ordering::Acquire) {
            let began = Instant::now();
            let round = self.rounds.load(Ordering::Acquire);
            deliver_and_read(ports, number, &format!("round {round}"))
                .inspect_err(|_| self.has_ended.store(true, Ordering::Release))?;

            slowest = slowest.max(began.elapsed());
            self.rounds.fetch_add(1, Ordering::AcqRel);
            std::thread::sleep(THINK_TIME);
        }
        Ok(slowest)
    }
}

/// Delivers a message, and reads it in a new session.
pub fn deliver_and_read(ports: Ports, number: usize, subject: &str) -> anyhow::Result<()> {
    let message = format!("Subject: {subject}\r\n\r\ntext\r\n");
    ports.deliver(number, message.as_bytes())?;

    let mut imap = ports.imap(number)?;
    imap.select("INBOX")?;
    let uids = imap.uid_search(&format!("SUBJECT \"{subject}\""))?;
    let uid = uids.last().with_context(|| format!("{} lacks the message {subject:?}", user(number)))?;
    let fetched = imap.uid_fetch(&uid.to_string(), "(BODY.PEEK[])")?;
    let body = fetched.first().and_then(|one| one.body()).unwrap_or_default();
    ensure!(body.ends_with(message.as_bytes()), "the message {subject:?} has changed");
    Ok(imap.logout()?)
}

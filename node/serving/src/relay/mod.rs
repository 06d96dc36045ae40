//! The client for the MTAs that take the outgoing mail of Sieve, JMAP and the submission service. A submission session keeps its
//! connection, and every other message has its own.
//!
//! Invariants:
//! - A message counts as sent only once an MTA has replied 2xx to the final dot. After that dot, no other MTA is tried.
//! - A hung MTA costs one timeout per minute instead of one per message.
//! - Only the steps before XCLIENT say whether an MTA is well. What follows may be due to the client.
//! - An MTA that lacks a configured TLS, login or XCLIENT gets no mail.

mod connection;
pub(crate) mod outgoing;
mod send;
mod session;
mod submitter;

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use codec::smtp::MtaReply;
use jobs::{Job, Next, Trigger};
use parking_lot::Mutex;
use tokio_rustls::TlsConnector;

use crate::time;
use connection::MtaConnection;
pub use connection::Offers;
pub(crate) use send::{Letter, SendError};
pub(crate) use session::MtaSession;
pub(crate) use submitter::Submitter;

/// For the steps before MAIL.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// The same, if another MTA is left to try.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// For the content, and for the reply to it. An MTA may scan a message for a long time, and giving up early causes
/// duplicates, so RFC 5321 §4.5.3.2.6 recommends ten minutes. However, a node that forwarded a delivery waits only five.
const DATA_TIMEOUT: Duration = Duration::from_secs(200);
/// A timeout marks the MTA as unresponsive if the wait was at least this long.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(5);
/// How long an unresponsive MTA is not contacted.
const BACKOFF: Duration = Duration::from_secs(60);
const PROBE_INTERVAL: Duration = Duration::from_secs(60);
const PROBE_INTERVAL_WHILE_DOWN: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct RelayOptions {
    pub encryption: Encryption,
    pub login: Option<RelayLogin>,
    /// Whether XCLIENT is sent.
    pub names_clients: bool,
    /// Whether the submission service adds a `Received` field.
    pub adds_received: bool,
}

#[derive(Default)]
pub enum Encryption {
    #[default]
    None,
    Starttls(TlsConnector),
    Implicit(TlsConnector),
}

pub struct RelayLogin {
    pub user: String,
    pub password: String,
}

/// Why there is no connection for a message.
enum ConnectError {
    /// Another MTA may be tried.
    Unavailable(String),
    /// The MTA works, and has refused this client with the reply.
    ClientRefused(MtaReply),
}

/// When a relay is checked without a message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Probing {
    Always,
    AfterFailure,
}

pub struct Relay {
    mtas: Vec<Mta>,
    options: RelayOptions,
    /// As of the latest connection.
    offers: Mutex<Offers>,
}

struct Mta {
    /// Host and port.
    to: String,
    silent_at: Mutex<Option<Instant>>,
    /// Why the latest attempt to connect has failed.
    failure: Mutex<Option<String>>,
}

impl Mta {
    fn new(to: &str) -> Self {
        Self { to: to.to_owned(), silent_at: Mutex::default(), failure: Mutex::default() }
    }

    fn silence(&self) -> String {
        format!("{} did not answer in time", self.to)
    }

    fn is_backing_off(&self, now: Instant) -> bool {
        let silent_at = *self.silent_at.lock();
        silent_at.is_some_and(|at| now.saturating_duration_since(at) < BACKOFF)
    }

    /// Runs `step` for at most `limit`, and not past `until`. Returns `None` on timeout.
    async fn within<T>(&self, limit: Duration, until: Instant, step: impl Future<Output = T>) -> Option<T> {
        let left = limit.min(until.saturating_duration_since(time::now()));
        let done = tokio::time::timeout(left, step).await.ok();
        // Do not blame the MTA if earlier steps left it too little time.
        if done.is_none() && left >= limit.min(UNRESPONSIVE_AFTER) {
            *self.silent_at.lock() = Some(time::now());
        }
        done
    }

    /// Like [`Self::within`], for a step from XCLIENT on. A client's address, recipients and content can delay it, which must
    /// not keep other clients from the MTA.
    async fn within_message<T>(
        &self,
        client: Option<&Submitter>,
        limit: Duration,
        until: Instant,
        step: impl Future<Output = T>,
    ) -> Option<T> {
        if client.is_none() {
            return self.within(limit, until, step).await;
        }
        tokio::time::timeout_at(until.min(time::now() + limit).into(), step).await.ok()
    }
}

impl Relay {
    /// Returns `None` without any MTA.
    pub fn new(to: &[String], options: RelayOptions) -> Option<Self> {
        let mtas = to.iter().map(|to| Mta::new(to)).collect();
        (!to.is_empty()).then(|| Self { mtas, options, offers: Mutex::default() })
    }

    pub fn offers(&self) -> Offers {
        self.offers.lock().clone()
    }

    pub(crate) fn adds_received(&self) -> bool {
        self.options.adds_received
    }

    /// Why an MTA could not be used, for each one that has not worked since.
    pub fn failures(&self) -> Vec<String> {
        self.mtas.iter().filter_map(|mta| mta.failure.lock().clone()).collect()
    }

    /// The positions of the MTAs, in the order to try them.
    fn choices(&self) -> std::ops::Range<usize> {
        0..self.mtas.len()
    }

    /// Connects to one of [`Self::choices`].
    async fn connect(
        &self,
        choice: usize,
        client: Option<&Submitter>,
        until: Instant,
    ) -> Result<MtaConnection, ConnectError> {
        let mta = &self.mtas[choice];
        if mta.is_backing_off(time::now()) {
            return Err(ConnectError::Unavailable(mta.silence()));
        }

        let limit = if choice + 1 < self.mtas.len() { FAILOVER_TIMEOUT } else { OPEN_TIMEOUT };
        let opened =
            match mta.within(limit, until, Box::pin(MtaConnection::open(&mta.to, &self.options))).await {
                Some(opened) => opened.map_err(|error| format!("{}: {error}", mta.to)),
                None => Err(mta.silence()),
            };
        *mta.failure.lock() = opened.as_ref().err().cloned();
        let mut connection = opened.map_err(ConnectError::Unavailable)?;
        *self.offers.lock() = connection.offers();

        let Some(client) = client.filter(|_| self.options.names_clients) else { return Ok(connection) };
        match mta.within_message(Some(client), limit, until, connection.name_client(client)).await {
            Some(Ok(None)) => Ok(connection),
            Some(Ok(Some(refusal))) => Err(ConnectError::ClientRefused(refusal)),
            Some(Err(error)) => Err(ConnectError::Unavailable(format!("{}: {error}", mta.to))),
            None => Err(ConnectError::Unavailable(mta.silence())),
        }
    }
}

/// Keeps [`Relay::offers`] and [`Relay::failures`] up to date.
pub struct ProbeRelay {
    relay: Arc<Relay>,
    probing: Probing,
    due: Instant,
}

impl ProbeRelay {
    pub fn new(relay: Arc<Relay>, probing: Probing) -> Self {
        Self { relay, probing, due: time::now() }
    }
}

#[async_trait]
impl Job for ProbeRelay {
    fn name(&self) -> String {
        "probe the relay".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(PROBE_INTERVAL_WHILE_DOWN)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let is_due = self.probing == Probing::Always && self.due <= time::now();
        if is_due {
            self.due = time::now() + PROBE_INTERVAL;
        }

        let relay = &self.relay;
        for choice in relay.choices().filter(|choice| is_due || relay.mtas[*choice].failure.lock().is_some())
        {
            if let Ok(connection) = relay.connect(choice, None, time::now() + OPEN_TIMEOUT).await {
                connection.quit();
            }
        }
        Ok(Next::OnTrigger)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_clients_slow_message_does_not_keep_others_from_the_mta() {
        let mta = Mta::new("mx:25");
        let client = Submitter {
            protocol: "jmap",
            user: "ada".to_owned(),
            remote: [127, 0, 0, 1].into(),
            host_name: None,
        };

        for (client, backs_off) in [(Some(&client), false), (None, true)] {
            let hangs = std::future::pending::<()>();
            assert_eq!(
                mta.within_message(client, Duration::from_millis(1), time::now() + BACKOFF, hangs).await,
                None
            );
            assert_eq!(mta.is_backing_off(time::now()), backs_off);
        }
    }

    #[tokio::test]
    async fn an_mta_that_hangs_is_left_alone_for_a_minute() {
        let (mta, now) = (Mta::new("mx:25"), time::now());
        let (short, hangs) = (Duration::from_millis(1), std::future::pending::<()>);
        assert_eq!(mta.within(DATA_TIMEOUT, now, hangs()).await, None);
        assert!(!mta.is_backing_off(time::now()), "there was no time left to wait for it");
        assert_eq!(mta.within(short, now + BACKOFF, hangs()).await, None);
        assert!(mta.is_backing_off(time::now()));
        assert!(!mta.is_backing_off(time::now() + BACKOFF));
    }
}

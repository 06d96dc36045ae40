//! Looks up the names of other nodes in the background, so that a slow or dead name server delays no connection.
//!
//! Invariants:
//! - A name has at most one lookup at a time, and at most one a second.
//! - A lookup goes on after its caller has given up, and a failed one leaves the last addresses in use.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

const LOOKUP_PAUSE: Duration = Duration::from_secs(1);
/// How long a caller waits for newer addresses than the last ones.
const NEWS_WAIT: Duration = Duration::from_millis(100);
const SLOW_LOOKUP: Duration = Duration::from_secs(1);
const FORGET_AFTER: Duration = Duration::from_secs(24 * 3600);

type Lookup = fn(&str) -> io::Result<Vec<SocketAddr>>;
/// The socket addresses of each `HOST:PORT`.
pub type KnownAddresses = BTreeMap<String, Vec<SocketAddr>>;

static SYSTEM: LazyLock<Arc<Resolver>> =
    LazyLock::new(|| Resolver::new(|address| Ok(address.to_socket_addrs()?.collect())));

/// Begins with the addresses that an earlier process has found, and gives all to `save` whenever one changes. `save` may
/// block. Call this once, before the first connection.
pub fn resume(known: KnownAddresses, save: impl Fn(&KnownAddresses) + Send + 'static) {
    SYSTEM.resume(known, Box::new(save));
}

/// The socket addresses of `HOST:PORT`.
pub(crate) async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    match address.parse() {
        Ok(numeric) => Ok(vec![numeric]),
        Err(_) => SYSTEM.resolve(address).await,
    }
}

struct Resolver {
    lookup: Lookup,
    names: Mutex<BTreeMap<String, Name>>,
    save: OnceLock<Mutex<Save>>,
}

type Save = Box<dyn Fn(&KnownAddresses) + Send>;

struct Name {
    /// When the last lookup began. `None` before the first.
    began: Option<Instant>,
    found: watch::Sender<Found>,
}

#[derive(Default)]
struct Found {
    is_pending: bool,
    /// From the last lookup that succeeded.
    addresses: Vec<SocketAddr>,
    /// Why the last lookup failed.
    failure: Option<String>,
    was_slow: bool,
}

impl Resolver {
    fn new(lookup: Lookup) -> Arc<Self> {
        Arc::new(Self { lookup, names: Mutex::default(), save: OnceLock::new() })
    }

    fn resume(&self, known: KnownAddresses, save: Save) {
        let name = |addresses| Name {
            began: None,
            found: watch::Sender::new(Found { addresses, ..Found::default() }),
        };
        self.names.lock().extend(known.into_iter().map(|(address, addresses)| (address, name(addresses))));
        self.save.get_or_init(|| Mutex::new(save));
    }

    /// Blocking.
    fn save(&self) {
        let Some(save) = self.save.get().map(Mutex::lock) else { return };
        let known =
            |(address, name): (&String, &Name)| (address.clone(), name.found.borrow().addresses.clone());
        let known = self.names.lock().iter().map(known).collect();
        save(&known);
    }

    async fn resolve(self: &Arc<Self>, address: &str) -> io::Result<Vec<SocketAddr>> {
        let mut found = self.refresh(address)?;
        let wait = if found.borrow().addresses.is_empty() { Duration::MAX } else { NEWS_WAIT };
        let _ = tokio::time::timeout(wait, found.wait_for(|found| !found.is_pending)).await;

        let found = found.borrow();
        if found.addresses.is_empty() {
            let why = found.failure.as_deref().unwrap_or("it has no address");
            return Err(io::Error::other(format!("cannot look up {address}: {why}")));
        }
        Ok(found.addresses.clone())
    }

    /// Starts a lookup if one is due.
    fn refresh(self: &Arc<Self>, address: &str) -> io::Result<watch::Receiver<Found>> {
        let mut names = self.names.lock();
        let found = match names.get(address) {
            Some(name) if name.found.borrow().is_pending || name.is_younger_than(LOOKUP_PAUSE) => {
                return Ok(name.found.subscribe());
            }
            Some(name) => name.found.clone(),
            None => {
                names.retain(|_, name| name.began.is_none() || name.is_younger_than(FORGET_AFTER));
                watch::Sender::default()
            }
        };

        // A runtime would wait for a blocking task of its own before it stops.
        let resolver = Arc::clone(self);
        let name = address.to_owned();
        let result = found.clone();
        found.send_modify(|found| found.is_pending = true);
        let thread = std::thread::Builder::new().name("resolver".into());
        if let Err(error) = thread.spawn(move || resolver.look_up(&name, &result)) {
            found.send_modify(|found| found.is_pending = false);
            return Err(error);
        }

        let receiver = found.subscribe();
        names.insert(address.to_owned(), Name { began: Some(Instant::now()), found });
        Ok(receiver)
    }

    /// Logs only the first of a series of slow or failed lookups. Blocking.
    fn look_up(&self, address: &str, found: &watch::Sender<Found>) {
        let began = Instant::now();
        let outcome = (self.lookup)(address);
        let is_slow = began.elapsed() >= SLOW_LOOKUP;

        // A name server may rotate its answers.
        let is_known = |new: &SocketAddr| found.borrow().addresses.contains(new);
        let has_changed = outcome.as_ref().is_ok_and(|addresses| !addresses.iter().all(is_known));

        found.send_modify(|found| {
            match outcome {
                Ok(addresses) => {
                    if is_slow && !found.was_slow {
                        let seconds = began.elapsed().as_secs();
                        tracing::warn!(address, seconds, "the lookup of a node's name is slow; check the name servers");
                    }
                    found.addresses = addresses;
                    found.failure = None;
                }
                Err(error) => {
                    if found.failure.replace(error.to_string()).is_none() {
                        tracing::warn!(address, %error, "cannot look up a node's name; its last addresses stay in use");
                    }
                }
            }
            found.was_slow = is_slow;
            found.is_pending = false;
        });

        if has_changed {
            self.save();
        }
    }
}

impl Name {
    fn is_younger_than(&self, age: Duration) -> bool {
        self.began.is_some_and(|began| began.elapsed() < age)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    type Answer = io::Result<Vec<SocketAddr>>;

    /// A name server that answers each lookup when the test tells it to.
    static SERVER: LazyLock<(mpsc::Sender<Answer>, Mutex<mpsc::Receiver<Answer>>)> = LazyLock::new(|| {
        let (answers, lookups) = mpsc::channel();
        (answers, Mutex::new(lookups))
    });

    #[tokio::test]
    async fn a_late_answer_counts_and_outlasts_a_silent_or_failing_server() {
        let resolver = Resolver::new(|_| SERVER.1.lock().recv().unwrap());
        let [first, second] = ["10.0.0.1:7001", "10.0.0.2:7001"].map(|text| vec![text.parse().unwrap()]);
        let make_due = || resolver.names.lock().get_mut("a1:7001").unwrap().began = None;
        let answer = async |answer| {
            let mut found = resolver.names.lock()["a1:7001"].found.subscribe();
            SERVER.0.send(answer).unwrap();
            found.wait_for(|found| !found.is_pending).await.unwrap();
        };

        assert!(tokio::time::timeout(Duration::ZERO, resolver.resolve("a1:7001")).await.is_err());
        answer(Ok(first.clone())).await;
        assert_eq!(resolver.resolve("a1:7001").await.unwrap(), first);

        for (reply, expected) in [(Err(io::Error::other("no server")), &first), (Ok(second.clone()), &second)]
        {
            make_due();
            assert_eq!(resolver.resolve("a1:7001").await.unwrap(), first, "while the server is silent");
            answer(reply).await;
            assert_eq!(resolver.resolve("a1:7001").await.unwrap(), *expected);
        }
    }

    #[tokio::test]
    async fn the_next_process_begins_with_the_last_addresses() {
        let (saves, saved) = mpsc::channel();
        let earlier = Resolver::new(|_| Ok(vec!["10.0.0.1:7001".parse().unwrap()]));
        earlier.resume(KnownAddresses::new(), Box::new(move |known| saves.send(known.clone()).unwrap()));
        let found = earlier.resolve("a1:7001").await.unwrap();

        let later = Resolver::new(|_| Err(io::Error::other("no server")));
        later.resume(saved.recv().unwrap(), Box::new(|_| ()));
        assert_eq!(later.resolve("a1:7001").await.unwrap(), found);
    }

    #[tokio::test]
    async fn a_failed_lookup_is_named() {
        let resolver = Resolver::new(|_| Err(io::Error::other("no such host")));
        let error = resolver.resolve("a1:7001").await.unwrap_err();
        assert_eq!(error.to_string(), "cannot look up a1:7001: no such host");
    }
}

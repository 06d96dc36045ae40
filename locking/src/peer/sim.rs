//! An in-process network with fault injection, for this crate's tests and the simulator.
//!
//! All randomness comes from the seed. A message on a cut link is lost, and its sender times out. A reply on
//! a cut link is lost in the same way, after the message has been handled.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rpc::coordination::CallError;
use tokio::sync::watch;

use super::message::{Kind, WATCH_FOR};
use super::{PeerHandler, Peers};

struct SimPeerState {
    rng: StdRng,
    handlers: BTreeMap<u8, Arc<PeerHandler>>,
    /// The cut links, as `(from, to)`.
    cut: BTreeSet<(u8, u8)>,
    /// The nodes that get no calls, but do get the replies to their own.
    dropping_calls: BTreeSet<u8>,
    /// The links whose connections are reset and refused.
    rejected: watch::Sender<BTreeSet<(u8, u8)>>,
    /// The links that have carried a call which waits for a crash.
    watched: BTreeSet<(u8, u8)>,
    /// The number of appends and heartbeats that were sent to each node.
    appends: BTreeMap<u8, u64>,
    lost_replies_percent: u32,
    delay_max: Duration,
}

/// The simulated network. Cheap to clone.
#[derive(Clone)]
pub struct SimPeerNetwork(Arc<Mutex<SimPeerState>>);

/// One node's connection to the network.
struct SimPeerEndpoint {
    network: SimPeerNetwork,
    from: u8,
    /// Identifies the process. Once another process replaces it, it can neither send nor receive. `None` for
    /// a process at an address that no peer calls.
    process: Option<Arc<PeerHandler>>,
}

/// The faults chosen for one message.
struct MessageFaults {
    handler: Option<Arc<PeerHandler>>,
    delays: [Duration; 2],
    arrives: bool,
    reply_lost: bool,
}

impl SimPeerNetwork {
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(SimPeerState {
            rng: StdRng::seed_from_u64(seed),
            handlers: BTreeMap::new(),
            cut: BTreeSet::new(),
            dropping_calls: BTreeSet::new(),
            rejected: watch::Sender::default(),
            watched: BTreeSet::new(),
            appends: BTreeMap::new(),
            lost_replies_percent: 0,
            delay_max: Duration::ZERO,
        })))
    }

    /// Connects a node and returns its transport. Replaces any earlier process of that node.
    pub fn connect(&self, node: u8, handler: Arc<PeerHandler>) -> Arc<dyn Peers> {
        self.0.lock().handlers.insert(node, Arc::clone(&handler));
        Arc::new(SimPeerEndpoint { network: self.clone(), from: node, process: Some(handler) })
    }

    /// Connects a second process of a node at a different address. It can make calls but receives none.
    pub fn connect_duplicate(&self, node: u8) -> Arc<dyn Peers> {
        Arc::new(SimPeerEndpoint { network: self.clone(), from: node, process: None })
    }

    /// Simulates the exit of a node's process. It no longer sends or receives.
    pub fn disconnect(&self, node: u8) {
        self.0.lock().handlers.remove(&node);
    }

    /// Cuts one direction.
    pub fn cut(&self, from: u8, to: u8) {
        self.0.lock().cut.insert((from, to));
    }

    /// Cuts a node off from all others, both ways.
    pub fn isolate(&self, node: u8) {
        let mut inside = self.0.lock();
        for other in (0..=u8::MAX).filter(|other| *other != node) {
            inside.cut.insert((node, other));
            inside.cut.insert((other, node));
        }
    }

    /// Resets and refuses the connections between two nodes, as a firewall does, or the host of a crashed process.
    pub fn reject(&self, one: u8, other: u8) {
        self.0.lock().rejected.send_modify(|links| links.extend([(one, other), (other, one)]));
    }

    /// Drops what arrives at a node's peer port.
    pub fn drop_calls_to(&self, node: u8) {
        self.0.lock().dropping_calls.insert(node);
    }

    /// Resets and refuses the connections to a node's peer port.
    pub fn reject_calls_to(&self, node: u8) {
        self.0.lock().rejected.send_modify(|links| links.extend((0..=u8::MAX).map(|from| (from, node))));
    }

    /// Whether `from` has begun to watch for a crash of `to`.
    pub fn is_watching(&self, from: u8, to: u8) -> bool {
        self.0.lock().watched.contains(&(from, to))
    }

    /// The appends and heartbeats to each node since the last call.
    pub fn take_append_counts(&self) -> BTreeMap<u8, u64> {
        std::mem::take(&mut self.0.lock().appends)
    }

    pub fn heal(&self) {
        let mut inside = self.0.lock();
        inside.rejected.send_replace(BTreeSet::new());
        inside.cut.clear();
        inside.dropping_calls.clear();
        inside.lost_replies_percent = 0;
        inside.delay_max = Duration::ZERO;
    }

    pub fn lose_replies(&self, percent: u32) {
        self.0.lock().lost_replies_percent = percent.min(100);
    }

    pub fn delay(&self, at_most: Duration) {
        self.0.lock().delay_max = at_most;
    }

    fn is_cut(&self, from: u8, to: u8) -> bool {
        self.0.lock().cut.contains(&(from, to))
    }

    fn is_running(&self, node: u8, process: Option<&Arc<PeerHandler>>) -> bool {
        let Some(process) = process else { return true };
        self.0.lock().handlers.get(&node).is_some_and(|handler| Arc::ptr_eq(handler, process))
    }

    fn choose_faults(&self, from: u8, to: u8) -> MessageFaults {
        let mut inside = self.0.lock();
        let longest = u64::try_from(inside.delay_max.as_micros()).unwrap_or(u64::MAX);
        let delays = [0, 1].map(|_| Duration::from_micros(inside.rng.random_range(0..=longest)));
        let percent = inside.lost_replies_percent;
        MessageFaults {
            handler: inside.handlers.get(&to).cloned(),
            delays,
            arrives: !inside.cut.contains(&(from, to)) && !inside.dropping_calls.contains(&to),
            reply_lost: inside.rng.random_ratio(percent, 100),
        }
    }
}

impl Peers for SimPeerEndpoint {
    fn call(
        &self,
        to: u8,
        group: u16,
        kind: Kind,
        payload: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CallError>> {
        let network = self.network.clone();
        let from = self.from;
        let process = self.process.clone();
        let outcome = network.choose_faults(from, to);
        if kind == Kind::Watch && deadline > WATCH_FOR {
            network.0.lock().watched.insert((from, to));
        }
        if kind == Kind::Append {
            *network.0.lock().appends.entry(to).or_default() += 1;
        }
        let mut rejected = network.0.lock().rejected.subscribe();

        let way = async move {
            if !outcome.arrives || !network.is_running(from, process.as_ref()) {
                return std::future::pending().await;
            }
            let Some(handler) = outcome.handler else {
                return Err(CallError::NoAnswer(format!("node {to} is not listening")));
            };

            tokio::time::sleep(outcome.delays[0]).await;
            // A delivered message is handled even if its sender stops waiting.
            let carried =
                tokio::spawn(async move { handler.handle(from, group, kind.number(), payload).await });
            let answer = carried.await.map_err(|error| CallError::NoAnswer(error.to_string()))?;

            tokio::time::sleep(outcome.delays[1]).await;
            if outcome.reply_lost || network.is_cut(to, from) || !network.is_running(from, process.as_ref()) {
                return std::future::pending().await;
            }
            answer.map_err(|refused| CallError::Refused(refused.0))
        };

        Box::pin(async move {
            let late = || CallError::NoAnswer(format!("no reply within {deadline:?}"));
            tokio::select! {
                biased;
                Ok(_) = rejected.wait_for(|links| links.contains(&(from, to))) => Err(CallError::NotListening),
                answer = tokio::time::timeout(deadline, way) => answer.unwrap_or_else(|_| Err(late())),
            }
        })
    }

    fn set_address(&self, _: u8, _: super::AddressSource, _: &str) {}
}

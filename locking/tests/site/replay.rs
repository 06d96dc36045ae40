//! Tests the replay of a recorded peer message.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use locking::peer::message::Kind;
use locking::{Locking, MemberChange, PeerHandler, Peers};
use parking_lot::Mutex;
use rpc::coordination::CallError;

use crate::harness::{Cluster, SUBKEY, granted, value};

/// Records the messages that one node sends.
struct Recorder {
    peers: Arc<dyn Peers>,
    messages: Arc<Mutex<Vec<(u8, Kind, Bytes)>>>,
}

impl Peers for Recorder {
    fn call(
        &self,
        to: u8,
        group: u16,
        kind: Kind,
        payload: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CallError>> {
        self.messages.lock().push((to, kind, payload.clone()));
        self.peers.call(to, group, kind, payload, deadline)
    }

    fn set_address(&self, node: u8, source: locking::peer::AddressSource, address: &str) {
        self.peers.set_address(node, source, address);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replayed_witness_is_refused_from_another_node_and_idempotent_from_its_sender() {
    let mut cluster = Cluster::new(110, [1, 2, 3]);
    let said = Arc::new(Mutex::new(Vec::new()));
    let (mut endpoints, mut starting) = (Vec::new(), Vec::new());
    for node in [1, 2, 3] {
        let handler = PeerHandler::new();
        endpoints.push(Arc::clone(&handler));
        let mut peers = cluster.network.connect(node, Arc::clone(&handler));
        if node == 1 {
            peers = Arc::new(Recorder { peers, messages: Arc::clone(&said) });
        }
        starting.push((node, tokio::spawn(Locking::start(cluster.options_at(node, handler, peers)))));
    }
    for (node, starting) in starting {
        cluster.started(node, starting).await;
    }
    // Make node 2 the leader, so that the witness of node 1 crosses the network.
    cluster.node(1).change(MemberChange::TransferLeader { node: 2 }).await.expect("node 2 leads");
    let old = granted(cluster.node(1), 5).await;
    said.lock().clear();
    cluster.node(1).witness(5, old, SUBKEY, value("old"), 7).await.expect("witnessed");
    let recorded: Vec<(u8, Kind, Bytes)> = said.lock().clone();
    let asked: Vec<Bytes> = recorded
        .into_iter()
        .filter(|(to, kind, payload)| (*to, *kind) == (2, Kind::Request) && contains(payload, b"old"))
        .map(|(.., payload)| payload)
        .collect();
    assert!(!asked.is_empty(), "the witness was on the wire");

    cluster.node(1).release(5).await.expect("released");
    let new = granted(cluster.node(3), 5).await;
    cluster.node(3).witness(5, new, SUBKEY, value("new"), 8).await.expect("witnessed");
    for payload in asked {
        let refused =
            endpoints[1].handle(3, 0, Kind::Request.number(), payload.clone()).await.expect_err("refused");
        assert!(refused.0.contains("node 3 claims to be node 1"), "{refused}");
        // From the original sender, the replay is a retry of an applied request.
        endpoints[1].handle(1, 0, Kind::Request.number(), payload).await.expect("answered as before");
    }
    for node in [1, 2, 3] {
        let found = cluster.node(node).read_witness(5, &SUBKEY).await.expect("answers").expect("is there");
        assert_eq!((found.epoch, found.counter, found.value), (new, 8, value("new")), "node {node}");
    }
    cluster.shutdown().await;
}

fn contains(payload: &[u8], wanted: &[u8]) -> bool {
    payload.windows(wanted.len()).any(|window| window == wanted)
}

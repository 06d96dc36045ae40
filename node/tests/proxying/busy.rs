//! A node whose async threads are all taken keeps its lease for a while, and other sites do not take it for down.

use std::sync::{Arc, Barrier};
use std::time::{Duration, Instant};

use config::Endpoint;
use roost::server::Ownership;
use roost::server::sockets::{Sockets, prepare_directories};
use rpc::pki;
use tokio::runtime::Handle;

use crate::site::site;
use crate::world::{ADA, InProcessNode, ScriptedOwners, configuration_in, eventually};

/// Takes all of a node's async threads until it is dropped.
struct Occupied(Arc<Barrier>);

impl Occupied {
    fn new(node: &InProcessNode) -> Self {
        let runtime = node.block_on(async { Handle::current() });
        let threads = runtime.metrics().num_workers();
        let barrier = Arc::new(Barrier::new(threads + 1));
        for _ in 0..threads {
            let barrier = Arc::clone(&barrier);
            runtime.spawn(async move {
                barrier.wait();
                barrier.wait();
            });
        }

        barrier.wait();
        Self(barrier)
    }
}

impl Drop for Occupied {
    fn drop(&mut self) {
        self.0.wait();
    }
}

/// The length is part of the fault.
fn holds_for(length: Duration, what: &str, holds: impl Fn() -> bool) {
    let began = Instant::now();
    while began.elapsed() < length {
        assert!(holds(), "{what} ended after {:?}", began.elapsed());
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn busy_nodes_keep_their_leases() {
    let site = site();
    for id in 1..=3 {
        assert!(site.deliver(id, ADA, "Subject: before\r\n\r\n").starts_with("250 "));
    }
    let nodes = [1, 2, 3].map(|id| site.node(id));

    let occupied = nodes.map(Occupied::new);
    holds_for(2 * nodes[0].running().config.cluster.lease, "a lease", || {
        nodes.iter().all(|node| node.running().locking.lease_state() == locking::LeaseState::Held)
    });

    drop(occupied);
    assert!(site.deliver(1, ADA, "Subject: after\r\n\r\n").starts_with("250 "));
}

#[test]
fn a_node_that_stays_blocked_loses_its_accounts_and_serves_again_later() {
    let site = site();
    site.assign(ADA, 1);
    assert!(site.deliver(1, ADA, "Subject: before\r\n\r\n").starts_with("250 "));

    let blocked = site.node(1);
    let occupied = Occupied::new(blocked);
    eventually("the end of the lease", || {
        blocked.running().locking.lease_state() != locking::LeaseState::Held
    });
    eventually("a takeover", || site.deliver(2, ADA, "Subject: meanwhile\r\n\r\n").starts_with("250 "));

    drop(occupied);
    eventually("the return", || site.deliver(1, ADA, "Subject: after\r\n\r\n").starts_with("250 "));
}

#[test]
fn a_busy_site_stays_up_and_a_dead_one_does_not() {
    let ca = pki::make_ca().unwrap();
    let names = ["a", "b"];
    let addresses = names.map(|_| testkit::reserve_port());
    let [a, b] = [0, 1].map(|slot| {
        let other = 1 - slot;
        let sections = format!(
            "[replication]\nslot = {slot}\n[[replication.site]]\nname = '{}'\nslot = {other}\npeers = ['{}']\n",
            names[other], addresses[other]
        );
        let directory = tempfile::tempdir().unwrap();
        let mut config = configuration_in(names[slot], &sections, &ca, 1, directory.path());
        config.listen.peer = Some(Endpoint::Tcp(addresses[slot]));

        prepare_directories(&config, None).unwrap();
        let sockets = Sockets::bind(&config, None).unwrap();
        InProcessNode::run(config, sockets, Ownership::OfMembers, ScriptedOwners::new(), directory)
    });
    let is_up = |node: &InProcessNode| node.running().replicator.links().all(|(_, is_up, _)| is_up);
    eventually("the links", || is_up(&a) && is_up(&b));
    a.imap(ADA).command("a CREATE Work", "a OK ");
    eventually("the first copy", || b.imap(ADA).command("a LIST \"\" *", "a OK ").contains("Work"));

    let occupied = Occupied::new(&b);
    holds_for(Duration::from_secs(8), "the link", || is_up(&a));
    drop(occupied);

    drop(b);
    eventually("the end of the link", || !is_up(&a));
}

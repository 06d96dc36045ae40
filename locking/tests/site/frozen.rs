//! Tests of frozen reads: after its lease expires, a node probes its peers to learn whether the site has a
//! majority.

use std::time::Duration;

use locking::{LeaseState, Locking};
use tokio::time::{Instant, sleep};

use crate::harness::{Cluster, LONG};

/// Waits for one of the `wanted` states and returns it.
async fn wait_for_state(locking: &Locking, wanted: &[LeaseState]) -> LeaseState {
    let until = Instant::now() + LONG;
    loop {
        let lease_state = locking.lease_state();
        if wanted.contains(&lease_state) {
            return lease_state;
        }
        assert!(Instant::now() < until, "timed out waiting for {wanted:?}; the state is {lease_state:?}");
        sleep(Duration::from_millis(5)).await;
    }
}

async fn site(seed: u64, nodes: u8, frozen_read_max: Duration) -> Cluster {
    let mut cluster = Cluster::new(seed, 1..=nodes);
    cluster.lease = Duration::from_secs(2);
    cluster.frozen_read_max = frozen_read_max;
    cluster.start_all().await;
    cluster
}

const MINUTE: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_without_a_majority_stays_frozen_until_the_time_limit() {
    let mut cluster = site(70, 3, Duration::from_secs(4)).await;
    cluster.kill(2).await;
    cluster.kill(3).await;
    let locking = cluster.node(1);
    let since = Instant::now();
    wait_for_state(locking, &[LeaseState::Probing]).await;
    assert!(!locking.may_read());
    assert_eq!(wait_for_state(locking, &[LeaseState::Frozen, LeaseState::Over]).await, LeaseState::Frozen);
    wait_for_state(locking, &[LeaseState::Over]).await;
    assert!(since.elapsed() >= Duration::from_secs(4), "{:?}", since.elapsed());
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_returning_majority_ends_frozen_reads_with_a_new_session() {
    let mut cluster = site(71, 3, MINUTE).await;
    let session = cluster.node(1).session();
    cluster.kill(2).await;
    cluster.kill(3).await;
    wait_for_state(cluster.node(1), &[LeaseState::Frozen]).await;
    cluster.start(2).await;
    assert_eq!(
        wait_for_state(cluster.node(1), &[LeaseState::Held, LeaseState::Over]).await,
        LeaseState::Held
    );
    assert_ne!(cluster.node(1).session(), session);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_learns_of_a_leader_serves_no_frozen_reads() {
    // The node is cut off from the leader in both directions, but the third node reports the leader.
    let cluster = site(72, 3, MINUTE).await;
    let leader = cluster.leader(&[]).await;
    let (cut, third) = match leader {
        1 => (2, 3),
        2 => (3, 1),
        _ => (1, 2),
    };
    cluster.network.cut(cut, leader);
    cluster.network.cut(leader, cut);
    let locking = cluster.node(cut);
    assert_eq!(wait_for_state(locking, &[LeaseState::Frozen, LeaseState::Over]).await, LeaseState::Over);
    assert!(cluster.node(third).may_read());
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_node_freezes_and_recovers_when_the_partition_heals() {
    let cluster = site(73, 3, MINUTE).await;
    let cut = cluster.leader(&[]).await;
    cluster.network.isolate(cut);
    let locking = cluster.node(cut);
    assert_eq!(wait_for_state(locking, &[LeaseState::Frozen, LeaseState::Over]).await, LeaseState::Frozen);
    cluster.network.heal();
    let healed = Instant::now();
    wait_for_state(locking, &[LeaseState::Returning, LeaseState::Held]).await;
    testkit::time_limit("noticing a healed partition", healed.elapsed(), Duration::from_secs(3));
    assert_eq!(wait_for_state(locking, &[LeaseState::Held, LeaseState::Over]).await, LeaseState::Held);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_of_five_that_see_each_other_are_frozen_though_one_of_them_led() {
    let mut cluster = site(74, 5, MINUTE).await;
    let leader = cluster.leader(&[]).await;
    let other = leader % 5 + 1;
    for node in (1..=5).filter(|node| *node != leader && *node != other) {
        cluster.kill(node).await;
    }
    for node in [leader, other] {
        let lease_state = wait_for_state(cluster.node(node), &[LeaseState::Frozen, LeaseState::Over]).await;
        assert_eq!(lease_state, LeaseState::Frozen, "node {node}");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_zero_limit_disables_frozen_reads() {
    let mut cluster = site(75, 3, Duration::ZERO).await;
    cluster.kill(2).await;
    cluster.kill(3).await;
    let wanted = [LeaseState::Probing, LeaseState::Frozen, LeaseState::Over];
    assert_eq!(wait_for_state(cluster.node(1), &wanted).await, LeaseState::Over);
    cluster.shutdown().await;
}

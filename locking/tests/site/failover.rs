//! Tests of losing a leader, an owner or the majority.

use std::time::Duration;

use locking::{BucketOwner, Locking, MemberChange, NodeId, Record, WitnessError};
use tokio::time::{Instant, sleep, timeout};

use crate::harness::{Cluster, GROUPS, LONG, SUBKEY, eventually, granted, value};

fn record(bucket: u16, epoch: model::Epoch, counter: u64) -> Record {
    Record { bucket, epoch, subkey: SUBKEY, value: value("v"), counter }
}

async fn read(locking: &Locking, bucket: u16) -> u64 {
    let until = Instant::now() + LONG;
    loop {
        match locking.read_witness(bucket, &SUBKEY).await {
            Ok(found) => return found.map_or(0, |found| found.counter),
            Err(error) => assert!(Instant::now() < until, "{error}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killing_the_leader_neither_loses_nor_reorders_witnesses() {
    // (J2, L-CM3)
    for groups in GROUPS {
        kill_leader_under_load(groups).await;
    }
}

async fn kill_leader_under_load(groups: u16) {
    let mut cluster = Cluster::new(10, [1, 2, 3]).with_groups(groups);
    cluster.lease = Duration::from_secs(20);
    cluster.start_all().await;
    let leader = cluster.leader_for(5).await;
    let owner = if leader == 1 { 2 } else { 1 };
    let locking = cluster.node(owner).clone();
    let epoch = granted(&locking, 5).await;
    let writing = tokio::spawn({
        let locking = locking.clone();
        async move {
            for counter in 1..=600 {
                // Submit three at a time, so that later ones are in flight before the first is answered.
                let tickets = [0, 1, 2].map(|place| locking.submit(record(5, epoch, counter * 3 + place)));
                for ticket in tickets {
                    assert_eq!(ticket.answer().await, Ok(()), "round {counter}");
                }
                sleep(Duration::from_millis(2)).await;
            }
        }
    });
    sleep(Duration::from_millis(300)).await;
    cluster.kill(leader).await;
    timeout(LONG, writing).await.expect("in time").expect("all acknowledged, in order");
    assert_eq!(read(&locking, 5).await, 1802);
    assert_eq!(locking.held(5), Some(epoch), "the lease outlived the change of leader");
    cluster.start(leader).await;
    assert_eq!(read(cluster.node(leader), 5).await, 1802, "the old leader has it all");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_restarts_at_once_confirms_no_read_in_its_old_term() {
    let mut cluster = Cluster::of_three(12).await;
    for bucket in 1..=3 {
        let leader = cluster.leader(&[]).await;
        let follower = cluster.node(leader % 3 + 1).clone();
        let epoch = granted(cluster.node(leader), bucket).await;
        assert_eq!(cluster.node(leader).submit(record(bucket, epoch, 7)).answer().await, Ok(()));
        let term = cluster.node(leader).status().group.term;
        cluster.kill(leader).await;
        let (counter, ()) = tokio::join!(read(&follower, bucket), cluster.start(leader));
        assert_eq!(counter, 7);
        // Only an entry of a new term tells the restarted node how much of its log is committed.
        assert!(cluster.node(leader).status().group.term > term);
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partitioned_owner_is_fenced_and_its_late_witness_is_refused() {
    // (J1, L-LE1, L-LE2, L-LE3)
    for groups in GROUPS {
        cut_off(groups).await;
    }
}

async fn cut_off(groups: u16) {
    let mut cluster = Cluster::new(11, [1, 2, 3]).with_groups(groups);
    cluster.start_all().await;
    let leader = cluster.leader(&[]).await;
    let owner = if leader == 1 { 2 } else { 1 };
    let other = 6 - leader - owner;
    let locking = cluster.node(owner).clone();
    let epoch = granted(&locking, 5).await;
    locking.witness(5, epoch, SUBKEY, value("v"), 1).await.expect("witnessed");
    assert_eq!(locking.owner(5), BucketOwner::Local(epoch));
    eventually("others know", || {
        (cluster.node(other).owner(5) == BucketOwner::Node(NodeId(owner))).then_some(())
    })
    .await;
    let mut sessions = locking.sessions();
    let old = locking.session();

    cluster.network.isolate(owner);
    let cut_at = Instant::now();
    assert!(cluster.node(other).grant(5).await.is_err(), "its session is live still");
    // No witness of the isolated owner can be acknowledged, even right after the cut.
    let late = tokio::spawn({
        let locking = locking.clone();
        async move { locking.witness(5, epoch, SUBKEY, value("late"), 9).await }
    });
    let higher = granted(cluster.node(other), 5).await;
    assert!(
        !locking.may_read() && !locking.may_change(),
        "the node had already considered its lease expired"
    );
    // The session expires 1.1 leases after its last renewal, which can precede the cut by 0.25 leases.
    let least = cluster.lease * 85 / 100;
    assert!(cut_at.elapsed() >= least, "not before the lease has expired on every node");
    assert!(higher > epoch);
    cluster.node(other).witness(5, higher, SUBKEY, value("new"), 2).await.expect("witnessed");

    cluster.network.heal();
    let late = timeout(LONG, late).await.expect("in time").expect("ends");
    assert!(matches!(late, Err(WitnessError::StaleEpoch | WitnessError::Unknown)), "{late:?}");
    timeout(LONG, sessions.changed()).await.expect("in time").expect("told");
    assert!(locking.session() > old, "a new session, never the old one");
    assert_eq!(locking.held(5), None);
    let refused = locking.witness(5, epoch, SUBKEY, value("later"), 10).await;
    assert_eq!(refused, Err(WitnessError::StaleEpoch));
    assert_eq!(read(&locking, 5).await, 2);
    assert_eq!(locking.owner(5), BucketOwner::Node(NodeId(other)));
    cluster.nodes.insert(owner, locking);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_of_leader_shortens_no_lease() {
    let mut cluster = Cluster::new(12, [1, 2, 3]);
    cluster.lease = Duration::from_secs(8);
    cluster.start_all().await;
    let sessions: Vec<_> = cluster.nodes.values().map(Locking::session).collect();
    for _ in 0..4 {
        let leader = cluster.leader(&[]).await;
        let next = leader % 3 + 1;
        let hand_over = MemberChange::TransferLeader { node: next };
        let done = cluster.node(leader % 3 + 1).change(hand_over).await;
        assert!(done.is_ok(), "{done:?}");
        assert_eq!(cluster.leader(&[]).await, next);
        sleep(Duration::from_secs(1)).await;
    }
    let leader = cluster.leader(&[]).await;
    cluster.kill(leader).await;
    cluster.leader(&[]).await;
    sleep(Duration::from_secs(4)).await;
    for (node, locking) in &cluster.nodes {
        assert!(locking.may_change(), "node {node}");
        assert!(sessions.contains(&locking.session()), "node {node} has kept its session");
    }
    // Only the dead node's session expires.
    let survivor = *cluster.nodes.keys().next().expect("two are left");
    eventually("the dead node's session expires", || {
        let nodes = cluster.node(survivor).nodes();
        let dead = nodes.iter().find(|node| node.id.0 == leader)?;
        dead.session.is_none().then_some(())
    })
    .await;
    for locking in cluster.nodes.values() {
        assert!(sessions.contains(&locking.session()));
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leadership_transfer_succeeds_if_its_first_message_is_lost() {
    let cluster = Cluster::of_three(24).await;
    let leader = cluster.leader(&[]).await;
    let (heir, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let epoch = granted(cluster.node(other), 5).await;
    cluster.network.cut(leader, heir);
    let told = tokio::spawn({
        let leads = cluster.node(leader).clone();
        async move { leads.change(MemberChange::TransferLeader { node: heir }).await }
    });
    // Shorter than the successor's election timeout.
    sleep(Duration::from_millis(300)).await;
    cluster.network.heal();
    timeout(LONG, told).await.expect("in time").expect("no panic").expect("it leads");
    assert_eq!(cluster.leader(&[]).await, heir);
    cluster.node(other).witness(5, epoch, SUBKEY, value("v"), 1).await.expect("and takes what comes");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_and_late_replies_cause_no_duplicates() {
    let cluster = Cluster::of_three(13).await;
    let leader = cluster.leader(&[]).await;
    let locking = cluster.node(if leader == 1 { 2 } else { 1 });
    let epoch = granted(locking, 5).await;
    cluster.network.lose_replies(10);
    cluster.network.delay(Duration::from_millis(20));
    let before = locking.session();
    let mut acknowledged = 0;
    for counter in 1..=30 {
        let tickets = [0, 1].map(|place| locking.submit(record(5, epoch, counter * 2 + place)));
        for ticket in tickets {
            match timeout(LONG, ticket.answer()).await.expect("in time") {
                Ok(()) => acknowledged = counter,
                Err(WitnessError::Unknown | WitnessError::StaleEpoch) => {
                    assert_ne!(
                        locking.session(),
                        before,
                        "retries end only when the session is lost (L-CM3)"
                    );
                }
                Err(WitnessError::Backwards) => panic!("{counter} overtook another"),
            }
        }
    }
    cluster.network.heal();
    assert!(read(locking, 5).await > acknowledged * 2);
    assert_eq!(locking.status().counters.backwards, 0);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_reordered_by_the_network_are_applied_in_order() {
    // (L-CM3)
    let cluster = Cluster::of_three(20).await;
    let leader = cluster.leader(&[]).await;
    let locking = cluster.node(leader % 3 + 1);
    let epoch = granted(locking, 5).await;
    cluster.network.delay(Duration::from_millis(30));
    let mut tickets = Vec::new();
    for counter in 1..=300 {
        tickets.push(locking.submit(record(5, epoch, counter)));
        sleep(Duration::from_millis(1)).await;
    }
    for (counter, ticket) in (1..).zip(tickets) {
        let answer = timeout(LONG, ticket.answer()).await.expect("in time");
        assert_eq!(answer, Ok(()), "{counter}: one that overtook it would send it backwards");
    }
    let batches = locking.status().counters.batches;
    assert!(batches > 20, "{batches} batches leave nothing to overtake");
    cluster.network.heal();
    assert_eq!(read(locking, 5).await, 300);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_way_cuts_end_in_one_leader_that_serves() {
    let cluster = Cluster::of_three(14).await;
    let leader = cluster.leader(&[]).await;
    let others: Vec<u8> = [1, 2, 3].into_iter().filter(|node| *node != leader).collect();
    // The leader can receive but not send.
    for other in &others {
        cluster.network.cut(leader, *other);
    }
    let next = cluster.leader(&[leader]).await;
    let owner = cluster.node(others[0]);
    let epoch = granted(owner, 5).await;
    timeout(LONG, owner.witness(5, epoch, SUBKEY, value("v"), 1)).await.expect("in time").expect("witnessed");
    assert!(others.contains(&next));
    cluster.network.heal();
    assert_eq!(read(cluster.node(leader), 5).await, 1);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_that_can_send_but_not_receive_is_fenced() {
    let cluster = Cluster::of_three(19).await;
    let leader = cluster.leader(&[]).await;
    let owner = leader % 3 + 1;
    let other = 6 - leader - owner;
    let epoch = granted(cluster.node(owner), 5).await;
    // The owner's renewals arrive, but the replies are lost.
    cluster.network.cut(leader, owner);
    cluster.network.cut(other, owner);
    let higher = granted(cluster.node(other), 5).await;
    assert!(higher > epoch);
    assert!(!cluster.node(owner).may_read(), "the node had already considered its lease expired");
    cluster.network.heal();
    let refused = timeout(LONG, cluster.node(owner).witness(5, epoch, SUBKEY, value("late"), 9)).await;
    assert_eq!(refused.expect("in time"), Err(WitnessError::StaleEpoch));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_acknowledged_until_a_majority_returns() {
    for groups in GROUPS {
        without_a_majority(groups).await;
    }
}

async fn without_a_majority(groups: u16) {
    let mut cluster = Cluster::new(15, [1, 2, 3]).with_groups(groups);
    cluster.start_all().await;
    let leader = cluster.leader(&[]).await;
    let epoch = granted(cluster.node(leader), 5).await;
    cluster.node(leader).witness(5, epoch, SUBKEY, value("v"), 1).await.expect("witnessed");
    let dead: Vec<u8> = [1, 2, 3].into_iter().filter(|node| *node != leader).collect();
    for node in &dead {
        cluster.kill(*node).await;
    }
    let alone = cluster.node(leader).clone();
    let refused = tokio::spawn({
        let alone = alone.clone();
        async move { alone.witness(5, epoch, SUBKEY, value("alone"), 2).await }
    });
    assert!(alone.grant(6).await.is_err(), "no quorum, no grant");
    eventually("the lease ends", || (!alone.may_change()).then_some(())).await;
    eventually("the lease ends", || (!alone.may_read()).then_some(())).await;
    let refused = timeout(LONG, refused).await.expect("in time").expect("ends");
    assert!(refused.is_err(), "no quorum, no acknowledgement");
    // Expiring the session would require a quorum.
    let live = alone.status().session_live;
    assert!(live, "a leader without a quorum expires nothing");

    let starting: Vec<_> = dead.iter().map(|node| (*node, cluster.begin(*node))).collect();
    for (node, starting) in starting {
        cluster.started(node, starting).await;
    }
    eventually("a session again", || alone.may_change().then_some(())).await;
    let higher = granted(&alone, 5).await;
    assert!(higher > epoch);
    alone.witness(5, higher, SUBKEY, value("again"), 3).await.expect("witnessed");
    assert_eq!(read(cluster.node(dead[0]), 5).await, 3);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_declared_dead_is_expired_at_once() {
    // (L-LE4)
    for groups in GROUPS {
        declare_follower_dead(groups).await;
    }
}

async fn declare_follower_dead(groups: u16) {
    let mut cluster = Cluster::new(16, [1, 2, 3]).with_groups(groups);
    cluster.lease = Duration::from_secs(60);
    cluster.start_all().await;
    let leader = cluster.leader(&[]).await;
    let (dead, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let epoch = granted(cluster.node(dead), 5).await;
    cluster.kill(dead).await;
    assert!(cluster.node(other).grant(5).await.is_err());
    cluster.node(other).change(MemberChange::Dead { node: dead }).await.expect("expired");
    assert!(granted(cluster.node(other), 5).await > epoch);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_declared_dead_is_replaced_before_the_election_timeout() {
    // (L-LE4)
    for groups in GROUPS {
        declare_leader_dead(groups).await;
    }
}

/// The shortest time from a leader's death to a normal election. Voters wait 600 ms plus at least 350 ms from
/// the last heartbeat, which can be 100 ms old.
const ELECTION_DELAY_MIN: Duration = Duration::from_millis(850);

async fn declare_leader_dead(groups: u16) {
    let mut cluster = Cluster::new(22, [1, 2, 3]).with_groups(groups);
    cluster.lease = Duration::from_secs(60);
    cluster.start_all().await;
    // Use the fastest of up to eight rounds, because a stalled machine can slow any one of them.
    let mut fastest = Duration::MAX;
    for _ in 0..8 {
        let leader = cluster.leader_for(5).await;
        let leads_first = cluster.leader(&[]).await;
        let other = leader % 3 + 1;
        if cluster.node(leader).grant(5).await.is_err() {
            // Make the current owner release the bucket.
            for locking in cluster.nodes.values().filter(|locking| locking.held(5).is_some()) {
                locking.release(5).await.expect("released");
            }
        }
        let epoch = granted(cluster.node(leader), 5).await;
        let started = Instant::now();
        cluster.kill(leader).await;
        cluster.node(other).change(MemberChange::Dead { node: leader }).await.expect("expired");
        let higher = granted(cluster.node(other), 5).await;
        let took = started.elapsed();
        println!("{groups} groups, the leader of the first one is {leads_first}, {leader} is dead: {took:?}");
        assert!(higher > epoch);
        assert!(took < cluster.lease, "the dead leader's lease was waited for");
        fastest = fastest.min(took);
        if took < ELECTION_DELAY_MIN {
            break;
        }
        cluster.start(leader).await;
    }
    testkit::time_limit("takeover from a leader that is declared dead", fastest, ELECTION_DELAY_MIN);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_live_node_declared_dead_loses_no_committed_change() {
    let cluster = Cluster::of_three(23).await;
    let leader = cluster.leader(&[]).await;
    let (lives, other) = (cluster.node(leader), cluster.node(leader % 3 + 1));
    let epoch = granted(lives, 5).await;
    lives.witness(5, epoch, SUBKEY, value("v"), 7).await.expect("witnessed");
    other.change(MemberChange::Dead { node: leader }).await.expect("believed");
    assert_ne!(cluster.leader(&[]).await, leader, "it follows whom the others follow");
    let higher = granted(other, 5).await;
    assert!(higher > epoch);
    let late = lives.witness(5, epoch, SUBKEY, value("late"), 8).await;
    assert_eq!(late, Err(WitnessError::StaleEpoch));
    assert_eq!(read(other, 5).await, 7);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_is_drained_released_and_granted_to_another() {
    let cluster = Cluster::of_three(17).await;
    let (from, to) = (cluster.node(1), cluster.node(2));
    let epoch = granted(from, 5).await;
    let mut changes = from.map_changes();
    changes.borrow_and_update();
    cluster.node(3).read_witness(5, &SUBKEY).await.expect("has applied the grant");
    cluster.node(3).drain(5, Some(NodeId(2))).await.expect("asked");
    timeout(LONG, changes.changed()).await.expect("in time").expect("told");
    eventually("the owner sees it", || (from.pending_handovers() == [(5, NodeId(2))]).then_some(())).await;
    from.witness(5, epoch, SUBKEY, value("last"), 1).await.expect("a draining owner finishes (L-SM1)");
    from.release(5).await.expect("released");
    let higher = granted(to, 5).await;
    assert!(higher > epoch);
    assert_eq!(read(to, 5).await, 1);
    eventually("all know", || (cluster.node(3).owner(5) == BucketOwner::Node(NodeId(2))).then_some(())).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clean_shutdown_transfers_leadership_and_frees_buckets_at_once() {
    for groups in GROUPS {
        shut_down_leader(groups).await;
    }
}

async fn shut_down_leader(groups: u16) {
    let mut cluster = Cluster::new(18, [1, 2, 3]).with_groups(groups);
    cluster.lease = Duration::from_secs(60);
    cluster.start_all().await;
    let leader = cluster.leader(&[]).await;
    let stopped = cluster.nodes.remove(&leader).expect("runs");
    let epoch = granted(&stopped, 5).await;
    let started = Instant::now();
    stopped.shutdown().await;
    let heir = cluster.leader(&[leader]).await;
    let higher = granted(cluster.node(heir), 5).await;
    assert!(higher > epoch);
    assert!(started.elapsed() < cluster.lease, "nobody waited for the lease");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_reads_its_witness_without_the_leader() {
    let mut cluster = Cluster::new(77, 1..=3);
    cluster.lease = Duration::from_secs(60);
    cluster.start_all().await;
    let owner = cluster.leader(&[]).await % 3 + 1;
    let epoch = granted(cluster.node(owner), 7).await;

    // A follower applies an entry later than it learns the result.
    for counter in 1..=20 {
        cluster.node(owner).submit(record(7, epoch, counter)).answer().await.unwrap();
        assert_eq!(read(cluster.node(owner), 7).await, counter);
    }

    for other in (1..=3).filter(|node| *node != owner) {
        cluster.kill(other).await;
    }
    let witness = cluster.node(owner).read_witness(7, &SUBKEY).await.unwrap();
    assert_eq!(witness.unwrap().counter, 20);
    assert!(cluster.node(owner).read_witness(8, &SUBKEY).await.is_err(), "it does not hold that bucket");
    cluster.shutdown().await;
}

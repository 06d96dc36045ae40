//! Tests of multi-group sites. A session must end in every group, regardless of which nodes lead them.

use std::ops::RangeInclusive;
use std::time::Duration;

use locking::{BucketOwner, GrantError, Locking, MemberChange, NodeId, Record, StartError, WitnessError};
use tokio::time::{Instant, sleep, timeout};

use crate::harness::{Cluster, LONG, SUBKEY, eventually, granted, stop, value};

const GROUPS: u16 = 4;

async fn of_three(seed: u64, lease: Duration) -> Cluster {
    let mut cluster = Cluster::new(seed, [1, 2, 3]).with_groups(GROUPS);
    cluster.lease = lease;
    cluster.start_all().await;
    cluster
}

/// Makes a node the leader of all bucket groups.
async fn make_lead(cluster: &Cluster, node: u8) {
    for bucket in 0..GROUPS {
        ask_to_lead(cluster, node, bucket).await;
        assert_eq!(cluster.leader_for(bucket).await, node);
    }
}

async fn ask_to_lead(cluster: &Cluster, node: u8, bucket: u16) {
    let group = cluster.node(node).voters()[usize::from(bucket) + 1];
    group.change(MemberChange::TransferLeader { node }).await.expect("leads");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_group_keeps_its_share_of_the_buckets_and_each_has_its_leader() {
    let cluster = of_three(60, Duration::from_secs(60)).await;
    make_lead(&cluster, 2).await;
    for node in [2, 1] {
        cluster.node(1).change(MemberChange::TransferLeader { node }).await.expect("leads the first group");
        assert_eq!((cluster.leader(&[]).await, cluster.leader_for(3).await), (node, 2));
    }
    let locking = cluster.node(3);
    assert_eq!(locking.grant_all().await.expect("granted"), locking::BUCKETS);
    assert_eq!(locking.status().buckets, locking::BUCKETS);
    for bucket in 0..2 * GROUPS {
        let epoch = locking.held(bucket).expect("held");
        locking.witness(bucket, epoch, SUBKEY, value("v"), 1).await.expect("witnessed");
    }
    // A follower applies a little after the leader has answered.
    let counts = || -> Vec<usize> {
        locking
            .voters()
            .iter()
            .map(|voter| voter.reader().read(locking::state::State::witness_count))
            .collect()
    };
    eventually("each group has its share", || (counts() == [0, 2, 2, 2, 2]).then_some(())).await;
    let status = locking.status();
    assert_eq!((locking.witness_count(), status.shards.len()), (8, usize::from(GROUPS)));
    eventually("all know", || (cluster.node(1).nodes()[2].buckets == 65_536).then_some(())).await;
    assert_eq!(cluster.node(2).owner(7), BucketOwner::Node(NodeId(3)));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_ends_in_each_group_before_its_buckets_are_granted_again() {
    // (J1, L-SM2, L-LE2)
    let cluster = of_three(61, Duration::from_secs(8)).await;
    let owner = cluster.node(1).clone();
    let mut old = Vec::new();
    for bucket in 0..GROUPS {
        old.push(granted(&owner, bucket).await);
    }
    cluster.network.isolate(1);
    let mut new = Vec::new();
    for bucket in 0..GROUPS {
        new.push(granted(cluster.node(2), bucket).await);
        assert!(!owner.may_read(), "the node had already considered its lease expired");
    }
    cluster.network.heal();
    for (bucket, (old, new)) in (0..).zip(old.into_iter().zip(new)) {
        assert!(new > old);
        let late = Record { bucket, epoch: old, subkey: SUBKEY, value: value("late"), counter: 9 };
        let refused = timeout(LONG, owner.submit(late).answer()).await.expect("in time");
        assert!(matches!(refused, Err(WitnessError::StaleEpoch | WitnessError::Unknown)), "{refused:?}");
        cluster.node(2).witness(bucket, new, SUBKEY, value("new"), 1).await.expect("witnessed");
        // L-LE3: the node drops the bucket when it sees the new map or opens a new session.
        eventually("nothing of the old session is held", || owner.held(bucket).is_none().then_some(())).await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn buckets_are_reassigned_when_their_group_leader_is_cut_off_from_group_0() {
    // Late mirroring delays grants, but does not block them.
    let mut cluster = of_three(62, Duration::from_secs(3)).await;
    cluster
        .node(2)
        .voter()
        .change(MemberChange::TransferLeader { node: 1 })
        .await
        .expect("leads the first group");
    assert_eq!(cluster.leader(&[]).await, 1);
    make_lead(&cluster, 2).await;
    let mut old = Vec::new();
    for bucket in 0..GROUPS {
        old.push(granted(cluster.node(2), bucket).await);
    }
    // Node 2 keeps leading the bucket groups through node 3, but does not learn that its session expired.
    cluster.network.cut(1, 2);
    cluster.network.cut(2, 1);
    for (bucket, old) in (0..).zip(&old) {
        assert!(granted(cluster.node(3), bucket).await > *old);
    }
    cluster.network.heal();
    cluster.kill(2).await;
    for bucket in 0..GROUPS {
        cluster.node(3).read_witness(bucket, &SUBKEY).await.expect("answers");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_number_of_groups_cannot_change_after_founding() {
    let mut cluster = Cluster::new(63, [1]).with_groups(GROUPS);
    cluster.start_all().await;
    let epoch = granted(cluster.node(1), 3).await;
    cluster.node(1).witness(3, epoch, SUBKEY, value("v"), 7).await.expect("witnessed");
    for wrong in [1, 8] {
        cluster.kill(1).await;
        cluster.groups = wrong;
        let refused = timeout(LONG, cluster.begin(1)).await.expect("in time").expect("no panic");
        let Err(error @ StartError::OtherGroups { found: GROUPS, .. }) = refused else {
            panic!("{:?}", refused.err())
        };
        assert!(error.to_string().contains("set cluster.groups = 4"), "{error}");
        cluster.groups = GROUPS;
        cluster.start(1).await;
        assert!(granted(cluster.node(1), 3).await > epoch);
        let found = cluster.node(1).read_witness(3, &SUBKEY).await.expect("answers").expect("is there");
        assert_eq!(found.counter, 7);
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_the_log_of_one_group_does_not_start() {
    // (L-RS2)
    let mut cluster = of_three(64, Duration::from_secs(60)).await;
    cluster.kill(3).await;
    let disk = cluster.disks[&3].clone();
    let log = std::path::Path::new("/state/raft/group-2/log");
    for entry in nfs_compat::Fs::read_dir(&disk, log).expect("lists") {
        nfs_compat::Fs::unlink_auxiliary(&disk, &log.join(entry.name)).expect("removed");
    }
    let refused = timeout(LONG, cluster.begin(3)).await.expect("in time").expect("no panic");
    let Err(StartError::LogLost { path }) = refused else { panic!("{:?}", refused.err()) };
    assert!(path.ends_with("group-2"), "{}", path.display());
    let refused: Result<_, GrantError> = cluster.node(1).assign(vec![5], NodeId(3)).await;
    assert_eq!(refused.expect("its session lives until its lease is over"), 1);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_with_several_groups_keeps_its_state_across_a_restart() {
    let mut cluster = Cluster::new(65, [1]).with_groups(GROUPS);
    cluster.start_all().await;
    let locking: Locking = cluster.nodes.remove(&1).expect("runs");
    assert_eq!(locking.grant_all().await.expect("granted"), locking::BUCKETS);
    let epoch = locking.held(9).expect("held");
    locking.witness(9, epoch, SUBKEY, value("v"), 5).await.expect("witnessed");
    for voter in locking.voters() {
        voter.snapshot().await.expect("begins");
    }
    stop(&locking).await;
    cluster.start(1).await;
    assert_eq!(cluster.node(1).held(9), None);
    assert!(granted(cluster.node(1), 9).await > epoch);
    let found = cluster.node(1).read_witness(9, &SUBKEY).await.expect("answers").expect("is there");
    assert_eq!(found.counter, 5);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_end_up_on_different_nodes_also_after_one_has_failed_and_come_back() {
    let mut cluster = Cluster::new(66, [1, 2, 3]).with_groups(GROUPS);
    cluster.leaders_rest = Duration::from_secs(1);
    cluster.start_all().await;
    // Each of three nodes leads one or two of the five groups. Each of two nodes leads two or three.
    all_lead(&cluster, 1..=2).await;
    cluster.kill(2).await;
    all_lead(&cluster, 2..=3).await;
    cluster.start(2).await;
    all_lead(&cluster, 1..=2).await;
    // A node that is about to stop receives no leadership, while balancing continues among the others.
    cluster.node(3).decline_leadership();
    for bucket in 0..GROUPS {
        ask_to_lead(&cluster, 1, bucket).await;
    }
    eventually("node 2 takes its part, and node 3 has none", || {
        let leaders = leaders(&cluster);
        let leads = |node: u64| leaders.iter().filter(|leader| **leader == node).count();
        let left = leaders.iter().skip(1).any(|leader| *leader == 3);
        (!left && leads(2) > 0 && leads(1) <= leads(2) + 1).then_some(())
    })
    .await;
    cluster.shutdown().await;
}

/// The leader of each group, starting with group 0. Empty if the nodes disagree.
fn leaders(cluster: &Cluster) -> Vec<u64> {
    let seen_by = |locking: &Locking| -> Option<Vec<u64>> {
        let status = locking.status();
        std::iter::once(&status.group).chain(&status.shards).map(|group| group.leader).collect()
    };
    let mut seen = cluster.nodes.values().map(seen_by);
    let first = seen.next().flatten().unwrap_or_default();
    if seen.all(|other| other.as_ref() == Some(&first)) { first } else { Vec::new() }
}

/// Waits until the number of groups led by each running node is within `wanted`.
async fn all_lead(cluster: &Cluster, wanted: RangeInclusive<usize>) {
    let until = Instant::now() + 3 * LONG;
    loop {
        let leaders = leaders(cluster);
        let leads = |node: u8| leaders.iter().filter(|leader| **leader == u64::from(node)).count();
        if cluster.nodes.keys().all(|node| wanted.contains(&leads(*node))) {
            return;
        }
        assert!(Instant::now() < until, "each is to lead {wanted:?} groups, not {leaders:?}");
        sleep(Duration::from_millis(50)).await;
    }
}

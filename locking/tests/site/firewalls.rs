//! A node that can call the others, but that they cannot call (L-LE6).

use std::time::Duration;

use locking::peer::sim::SimPeerNetwork;
use locking::{NodeId, Role};
use tokio::time::timeout;

use crate::harness::{Cluster, SUBKEY, eventually, granted, value};

/// Four nodes, of which three vote.
async fn the_others_take_over(role: Role, firewall: fn(&SimPeerNetwork, u8), groups: u16) {
    let mut cluster = Cluster::new(40, [1, 2, 3, 4]).with_groups(groups);
    cluster.set_voters_max(Some(3));
    cluster.start_all().await;
    cluster.voters(3).await;

    let nodes = cluster.node(cluster.leader(&[]).await).nodes();
    let hidden = nodes.iter().find(|node| node.role == role).expect("a node in each role").id.0;
    let heir = cluster.node(hidden % 4 + 1);
    granted(cluster.node(hidden), 5).await;

    firewall(&cluster.network, hidden);
    eventually("the node withdraws", || cluster.node(hidden).is_unreachable().then_some(())).await;
    cluster.leader(&[hidden]).await;
    let has_session = || heir.session_of(NodeId(hidden)).is_some();
    // It may have opened a session just before it withdrew, which the heir has not seen yet.
    let has_ended = || !cluster.node(hidden).may_read() && !has_session();
    eventually("its session ends", || has_ended().then_some(())).await;

    let epoch = granted(heir, 5).await;
    heir.witness(5, epoch, SUBKEY, value("v"), 1).await.expect("the site commits");
    let returned = || eventually("a session", || has_session().then_some(()));
    assert!(timeout(cluster.lease, returned()).await.is_err(), "it has come back behind its firewall");

    cluster.network.heal();
    returned().await;
    granted(cluster.node(hidden), 6).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_port_drops_calls_gives_up_its_buckets_and_the_leadership() {
    let run = |role, groups| the_others_take_over(role, SimPeerNetwork::drop_calls_to, groups);
    tokio::join!(run(Role::Leader, 1), run(Role::Leader, 4), run(Role::Voter, 1), run(Role::Learner, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_port_rejects_calls_does_not_regain_its_buckets() {
    let run = |role| the_others_take_over(role, SimPeerNetwork::reject_calls_to, 1);
    tokio::join!(run(Role::Leader), run(Role::Voter), run(Role::Learner));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_goes_on_if_the_site_has_no_majority_without_it() {
    let mut cluster = Cluster::of_three(41).await;
    let leader = cluster.leader(&[]).await;
    cluster.kill(leader % 3 + 1).await;
    cluster.network.drop_calls_to(leader);

    let withdrawn = eventually("a withdrawal", || cluster.node(leader).is_unreachable().then_some(()));
    assert!(timeout(Duration::from_secs(5), withdrawn).await.is_err());
    granted(cluster.node(leader), 5).await;

    cluster.network.heal();
    cluster.shutdown().await;
}

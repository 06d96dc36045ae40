//! Runs random schedules of partitions, kills, and lost or delayed replies, then checks the Raft log.
//!
//! Replaying the log shows which witnesses were accepted, in which order and under which epochs. The
//! acknowledgements that the nodes received must agree with it.
//!
//! A failure prints its seed and the command that replays the schedule. Threads and timers are real, so a
//! seed reproduces the faults but not the interleaving. `ROOST_ROUNDS` sets the number of runs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use locking::command::{Answer, Command};
use locking::raft::Entry;
use locking::raft::log::LogOptions;
use locking::raft::store::LogStore;
use locking::state::{DirtyState, State};
use locking::{Locking, MemberChange, Record};
use model::Epoch;
use openraft::entry::RaftEntry;
use openraft::storage::RaftLogStorage;
use openraft::{EntryPayload, RaftLogReader};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

use crate::harness::{Cluster, GROUPS, LONG, SUBKEY, eventually, value};

const BUCKETS: u16 = 4;
const FAULTS: usize = 14;

/// A witness that was acknowledged to its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Acknowledged {
    bucket: u16,
    epoch: Epoch,
    counter: u64,
}

#[derive(Clone, Default)]
struct Shared {
    nodes: Arc<Mutex<BTreeMap<u8, Locking>>>,
    acknowledged: Arc<Mutex<Vec<Acknowledged>>>,
    over: Arc<AtomicBool>,
}

/// Workload of one node: acquires random buckets and submits several witnesses at a time.
async fn run_owner(node: u8, seed: u64, shared: Shared) {
    let mut rng = StdRng::seed_from_u64(seed);
    while !shared.over.load(Ordering::Relaxed) {
        sleep(Duration::from_millis(rng.random_range(1..10))).await;
        let locking = shared.nodes.lock().get(&node).cloned();
        let Some(locking) = locking else { continue };
        let bucket = rng.random_range(0..BUCKETS);
        let Ok(epoch) = locking.grant(bucket).await else { continue };
        let Ok(found) = locking.read_witness(bucket, &SUBKEY).await else { continue };
        let first = found.map_or(0, |found| found.counter) + 1;
        // Like a real owner, start no change when the lease is about to expire (L-LE1).
        if !locking.may_change() {
            continue;
        }
        let tickets: Vec<_> = (first..first + rng.random_range(1..12))
            .map(|counter| {
                let value = value(&format!("{node}-{epoch}-{counter}"));
                (counter, locking.submit(Record { bucket, epoch, subkey: SUBKEY, value, counter }))
            })
            .collect();
        for (counter, ticket) in tickets {
            if ticket.answer().await.is_ok() {
                shared.acknowledged.lock().push(Acknowledged { bucket, epoch, counter });
            }
        }
        if rng.random_ratio(1, 4) {
            let _ = locking.release(bucket).await;
        }
    }
}

/// Injects a random fault. Returns the node that was killed, if any.
async fn inject_fault(cluster: &mut Cluster, shared: &Shared, rng: &mut StdRng) -> Option<u8> {
    let count = cluster.disks.len() as u8;
    let node =
        if count > 3 { begin_change_of_voters(cluster, rng).await } else { rng.random_range(1..=count) };
    match rng.random_range(0..8) {
        0 => cluster.network.isolate(node),
        1 => cluster.network.cut(node, node % count + 1),
        2 => cluster.network.cut(node % count + 1, node),
        3 => cluster.network.lose_replies(rng.random_range(1..30)),
        4 => cluster.network.delay(Duration::from_millis(rng.random_range(1..80))),
        5 => {
            let locking = shared.nodes.lock().values().next().cloned()?;
            let change = MemberChange::TransferLeader { node };
            let _ = timeout(Duration::from_secs(2), locking.change(change)).await;
        }
        _ => {
            shared.nodes.lock().remove(&node);
            cluster.kill(node).await;
            return Some(node);
        }
    }
    None
}

/// Changes the limit on the voters, and waits until a leader has the first entry of the change in its log. Returns a
/// node that is part of it.
async fn begin_change_of_voters(cluster: &mut Cluster, rng: &mut StdRng) -> u8 {
    let voters = cluster.node(1).status().group.voters;
    cluster.set_voters_max(Some(if voters.len() > 3 { 3 } else { 5 }));

    // A change takes longer with delays, so that the fault can fall into it.
    cluster.network.delay(Duration::from_millis(40));
    let is_changing = |node: &Locking| node.voter().is_changing_voters();
    let until = Instant::now() + Duration::from_secs(3);
    while !cluster.nodes.values().any(is_changing) && Instant::now() < until {
        sleep(Duration::from_millis(2)).await;
    }
    voters[rng.random_range(0..voters.len())]
}

async fn run(seed: u64, nodes: u8, groups: u16) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut cluster = Cluster::new(seed, 1..=nodes).with_groups(groups);
    cluster.lease = Duration::from_millis(1600);
    cluster.set_voters_max(Some(3));
    cluster.start_all().await;
    let shared = Shared::default();
    *shared.nodes.lock() = cluster.nodes.clone();
    let owners: Vec<_> = (1..=nodes)
        .map(|node| tokio::spawn(run_owner(node, seed + u64::from(node), shared.clone())))
        .collect();
    for _ in 0..FAULTS {
        sleep(Duration::from_millis(rng.random_range(100..900))).await;
        let killed = inject_fault(&mut cluster, &shared, &mut rng).await;
        sleep(Duration::from_millis(rng.random_range(50..1500))).await;
        cluster.network.heal();
        if let Some(node) = killed {
            cluster.start(node).await;
            *shared.nodes.lock() = cluster.nodes.clone();
        }
    }
    cluster.network.heal();
    cluster.set_voters_max(Some(3));
    cluster.voters(3).await;
    for locking in cluster.nodes.values() {
        eventually("every node has a session again", || locking.may_change().then_some(())).await;
    }
    shared.over.store(true, Ordering::Relaxed);
    for owner in owners {
        timeout(LONG, owner).await.expect("in time").expect("no panic");
    }
    let until = Instant::now() + LONG;
    for voter in cluster.nodes.values().flat_map(Locking::voters) {
        while let Err(error) = voter.read_barrier().await {
            assert!(Instant::now() < until, "{error}");
        }
    }
    let disks = cluster.disks.clone();
    let states: Vec<Vec<State>> = cluster.nodes.values().map(states_of).collect();
    cluster.shutdown().await;
    // Check the log of each group that stores buckets.
    let directories: Vec<String> = match groups {
        1 => vec!["/state/raft/log".to_owned()],
        _ => (1..=groups).map(|group| format!("/state/raft/group-{group}/log")).collect(),
    };
    let told = shared.acknowledged.lock().clone();
    assert!(told.len() > 50, "the schedule left room for {} witnesses only", told.len());
    for (group, directory) in directories.iter().enumerate() {
        let logs: Vec<Vec<Entry>> = disks.values().map(|disk| log_of(disk, directory)).collect();
        let states: Vec<&State> = states.iter().map(|states| &states[group]).collect();
        let is_kept = |told: &&Acknowledged| usize::from(told.bucket % groups) == group;
        check(&logs, &states, &told.iter().filter(is_kept).copied().collect::<Vec<_>>());
    }
}

/// The states of the groups that keep buckets.
fn states_of(locking: &Locking) -> Vec<State> {
    let mut states: Vec<State> =
        locking.voters().into_iter().map(|voter| voter.reader().read(State::clone)).collect();
    if states.len() > 1 {
        states.remove(0);
    }
    states
}

fn log_of(disk: &nfs_compat::SimFs, directory: &str) -> Vec<Entry> {
    let opened = LogStore::open(Arc::new(disk.clone()), Path::new(directory), LogOptions::default(), 0);
    let (mut store, _thread) = opened.expect("opens");
    futures::executor::block_on(async move {
        let mut reader = store.get_log_reader().await;
        let entries = reader.try_get_log_entries(..).await.expect("reads");
        assert_eq!(entries.first().map(RaftEntry::index), Some(0), "nothing was purged");
        entries
    })
}

fn check(logs: &[Vec<Entry>], states: &[&State], acknowledged: &[Acknowledged]) {
    let log = logs.iter().max_by_key(|log| log.len()).expect("a log");
    for other in logs {
        let agreed = other.len().min(log.len()).saturating_sub(8);
        assert_eq!(other[..agreed], log[..agreed], "all logs are one");
    }
    let mut state = State::default();
    let mut accepted: BTreeSet<Acknowledged> = BTreeSet::new();
    let mut last: BTreeMap<u16, (Epoch, u64)> = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for entry in log {
        let EntryPayload::Normal(proposal) = &entry.payload else { continue };
        let request = &proposal.0;
        let answer = state.apply(entry.index(), request, &mut DirtyState::default());
        let Command::Witness { records } = &request.command else { continue };
        // A retry under the same id is not applied again.
        if !seen.insert((request.id.client, request.id.seq)) {
            continue;
        }
        let Answer::Witnessed { refused } = answer else { panic!("a witness was answered {answer:?}") };
        for (place, record) in (0u32..).zip(records) {
            if refused.iter().any(|(refused, _)| *refused == place) {
                continue;
            }
            let (bucket, epoch, counter) = (record.bucket, record.epoch, record.counter);
            if let Some((last_epoch, last_counter)) = last.insert(bucket, (epoch, counter)) {
                // J1: the intervals of two epochs do not overlap in the order of the log.
                assert!(epoch >= last_epoch, "bucket {bucket}: {epoch} after {last_epoch}");
                assert!(counter > last_counter, "bucket {bucket}: {counter} after {last_counter}");
            }
            let first = accepted.insert(Acknowledged { bucket, epoch, counter });
            assert!(first, "bucket {bucket}: {counter} counted twice under {epoch}");
        }
    }
    for told in acknowledged {
        assert!(accepted.contains(told), "J2: {told:?} was acknowledged, and the log does not have it");
    }
    for state in states {
        for (bucket, (epoch, counter)) in &last {
            let found = state.witness(*bucket, &SUBKEY).expect("is there");
            assert_eq!((found.epoch, found.counter), (*epoch, *counter), "every node has the last one");
        }
    }
    println!("{} witnesses acknowledged, {} accepted", acknowledged.len(), accepted.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak: random faults for a minute; the gate has a short Jepsen run of the voters"]
async fn random_faults_preserve_single_ownership_and_all_acknowledged_witnesses() {
    // (J1, J2)
    for seed in testkit::seeds(testkit::size("ROOST_ROUNDS", 1, 2)) {
        for groups in GROUPS {
            println!("{groups} groups");
            run(seed, 3, groups).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak: random faults for a minute"]
async fn so_do_faults_during_changes_of_the_voters_among_seven_nodes() {
    for seed in testkit::seeds(testkit::size("ROOST_ROUNDS", 1, 2)) {
        run(seed, 7, if seed % 4 == 0 { 2 } else { 1 }).await;
    }
}

//! Tests of a single-node service: founding, grants, witnesses, restarts and failures.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use locking::{GrantError, LeaseLength, Locking, Options, Record, StartError, Value, WitnessError};
use model::Epoch;
use nfs_compat::sim::Operation;
use nfs_compat::{DiskFs, ErrorKind, Fs, SimFs};

fn options_on(fs: &SimFs) -> Options {
    let mut options = Options::new(PathBuf::from("/state"), Arc::new(fs.clone()), 1, 1, 0);
    options.local_copy = false;
    options
}

async fn start(options: &Options) -> Locking {
    Locking::start(options.clone()).await.unwrap_or_else(|error| panic!("{error}"))
}

/// Simulates a kill: stops the voter without closing the session.
async fn kill(locking: &Locking) {
    locking.voter().shutdown().await;
}

fn value(text: &str) -> Value {
    Value::new(text.as_bytes()).expect("short")
}

const SUBKEY: [u8; 16] = [3; 16];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_service_is_founded_above_every_incarnation_of_its_volume() {
    let fs = SimFs::new(1);
    let mut options = options_on(&fs);
    options.incarnation_floor = 6;
    let locking = start(&options).await;
    assert_eq!(locking.incarnation(), 7);
    assert_eq!(locking.grant(12).await.expect("free"), Epoch::new(7, 1));
    locking.shutdown().await;

    options.incarnation_floor = 7;
    let locking = start(&options).await;
    assert_eq!(locking.incarnation(), 7, "founded once");
    locking.shutdown().await;

    options.incarnation_floor = 8;
    let Err(error) = Locking::start(options.clone()).await else { panic!("an old copy was started") };
    assert!(matches!(error, StartError::OldIncarnation { found: 7, floor: 8 }), "{error}");
    options.incarnation_floor = 7;
    options.site = 2;
    let Err(error) = Locking::start(options).await else { panic!("another site's was started") };
    assert!(matches!(error, StartError::OtherSite { found: 1, wanted: 2 }), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_keeps_witnesses_and_ends_the_old_epoch() {
    let fs = SimFs::new(2);
    let options = options_on(&fs);
    for killed in [false, true] {
        let locking = start(&options).await;
        let epoch = locking.grant(12).await.expect("free");
        assert_eq!(locking.grant(12).await.expect("held"), epoch, "idempotent within a session");
        let counter = epoch.get();
        locking.witness(12, epoch, SUBKEY, value("here"), counter).await.expect("witnessed");
        if killed {
            kill(&locking).await;
            fs.crash(5);
        } else {
            locking.shutdown().await;
        }

        let again = start(&options).await;
        assert!(again.session() > locking.session(), "never an old session (L-LE2)");
        let found = again.read_witness(12, &SUBKEY).await.expect("answers").expect("is there");
        assert_eq!((found.epoch, found.value, found.counter), (epoch, value("here"), counter));
        assert_eq!(again.held(12), None, "nothing before it is granted anew (L-LE3)");
        let refused = again.witness(12, epoch, SUBKEY, value("late"), counter + 1).await;
        assert_eq!(refused, Err(WitnessError::StaleEpoch), "the old process's epoch is over (L-LE4)");
        let higher = again.grant(12).await.expect("its owner is dead");
        assert!(higher > epoch);
        let refused = again.witness(12, higher, SUBKEY, value("back"), counter - 1).await;
        assert_eq!(refused, Err(WitnessError::Backwards));
        assert_eq!(again.status().counters.stale_epoch, 1);
        again.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_free_buckets_are_granted_in_one_entry_and_released_one_by_one() {
    let fs = SimFs::new(3);
    let locking = start(&options_on(&fs)).await;
    let before = locking.status().group.last_log.expect("a log");
    assert_eq!(locking.grant_all().await.expect("granted"), locking::BUCKETS);
    assert_eq!(locking.status().group.last_log, Some(before + 1));
    let epoch = locking.held(65_535).expect("held");
    assert_eq!(locking.status().buckets, locking::BUCKETS);
    locking.release(65_535).await.expect("released");
    assert_eq!(locking.held(65_535), None);
    let refused = locking.witness(65_535, epoch, SUBKEY, value("late"), 1).await;
    assert_eq!(refused, Err(WitnessError::StaleEpoch));
    assert!(locking.grant(65_535).await.expect("free") > epoch);
    locking.shutdown().await;
    assert_eq!(locking.held(1), None, "the session is closed, and so is what it held");
    let error = locking.grant(1).await.expect_err("stopped");
    assert!(matches!(error, GrantError::NoAnswer(_)), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn witnesses_of_many_accounts_share_few_entries() {
    let temporary = tempfile::tempdir().expect("a directory");
    let options = Options::new(temporary.path().join("state"), Arc::new(DiskFs::new()), 1, 1, 0);
    let locking = start(&options).await;
    locking.grant_all().await.expect("granted");
    let before = locking.status().group.last_log.expect("a log");
    let tasks = (0..200u16).map(|account| {
        let locking = locking.clone();
        let epoch = locking.held(account).expect("held");
        // Some callers block on their own threads, as account owners do.
        if account % 10 == 0 {
            tokio::task::spawn_blocking(move || {
                (1..=20).all(|n| locking.witness_blocking(account, epoch, SUBKEY, value("b"), n).is_ok())
            })
        } else {
            tokio::spawn(async move {
                for counter in 1..=20 {
                    if locking.witness(account, epoch, SUBKEY, value("a"), counter).await.is_err() {
                        return false;
                    }
                }
                true
            })
        }
    });
    for task in tasks.collect::<Vec<_>>() {
        assert!(task.await.expect("ends"));
    }
    let status = locking.status();
    let entries = status.group.last_log.expect("a log") - before;
    assert_eq!(status.counters.records, 4000);
    assert_eq!(status.counters.batches, entries);
    assert!(entries < 1000, "{entries} entries for 4000 witnesses");
    assert_eq!(status.counters.latency.iter().sum::<u64>(), entries);
    assert_eq!(locking.witness_count(), 200);
    for account in 0..200 {
        let found = locking.read_witness(account, &SUBKEY).await.expect("answers").expect("is there");
        assert_eq!(found.counter, 20);
    }
    locking.shutdown().await;

    // The restart restores all witnesses from the sled cache.
    let locking = start(&options).await;
    assert_eq!(locking.witness_count(), 200);
    locking.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn submitted_witnesses_of_one_account_are_applied_in_order() {
    let fs = SimFs::new(4);
    let locking = start(&options_on(&fs)).await;
    let epoch = locking.grant(7).await.expect("free");
    let tickets: Vec<_> = (1..=3000)
        .map(|counter| {
            locking.submit(Record { bucket: 7, epoch, subkey: SUBKEY, value: value("v"), counter })
        })
        .collect();
    for ticket in tickets {
        assert_eq!(ticket.answer().await, Ok(()), "one that overtook another would send it backwards");
    }
    locking.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_disk_stops_the_service_and_nothing_more_is_acknowledged() {
    // (L-RS1)
    let fs = SimFs::new(5);
    let locking = start(&options_on(&fs)).await;
    let epoch = locking.grant(7).await.expect("free");
    locking.witness(7, epoch, SUBKEY, value("good"), 1).await.expect("witnessed");
    fs.fail(Operation::Sync, 1, ErrorKind::Failed);
    assert_eq!(locking.witness(7, epoch, SUBKEY, value("lost"), 2).await, Err(WitnessError::Unknown));
    let why = tokio::time::timeout(Duration::from_secs(10), locking.stopped()).await.expect("it stops");
    assert!(why.contains("sync"), "{why}");
    assert_eq!(locking.witness(7, epoch, SUBKEY, value("after"), 3).await, Err(WitnessError::Unknown));
    assert!(locking.grant(8).await.is_err());
    assert!(locking.status().group.failure.is_some());
    locking.shutdown().await;
}

#[tokio::test]
async fn a_cancelled_shutdown_does_not_break_later_calls() {
    // OpenRaft joins its core task in the first call that finds it stopping. If that call is cancelled, all
    // later calls panic (0.10.0-alpha.37). The runtime has one thread, so the core cannot exit before the
    // call is dropped.
    let fs = SimFs::new(8);
    let locking = start(&options_on(&fs)).await;
    let voter = locking.voter();
    assert!(voter.shutdown().now_or_never().is_none(), "there is something to wait for");
    tokio::time::timeout(Duration::from_secs(10), voter.stopped()).await.expect("it ends all the same");
    let asked = async { while voter.snapshot().await.is_ok() {} };
    tokio::time::timeout(Duration::from_secs(10), asked).await.expect("later callers get the same error");
    assert!(locking.grant(7).await.is_err());
    locking.shutdown().await;
    // All writes have ended, so another process can use the directory.
    start(&options_on(&fs)).await.shutdown().await;
}

#[tokio::test]
async fn a_process_that_was_stopped_for_longer_than_its_lease_loses_its_session() {
    // L-LE1, L-LE2. The runtime has one thread, so a blocking sleep pauses the whole node.
    let fs = SimFs::new(6);
    let mut options = options_on(&fs);
    options.lease = LeaseLength::new(Duration::from_secs(3)).expect("long enough");
    let locking = start(&options).await;
    let mut sessions = locking.sessions();
    let (session, epoch) = (locking.session(), locking.grant(7).await.expect("free"));
    tokio::time::sleep(Duration::from_millis(4500)).await;
    assert_eq!(locking.session(), session, "renewals keep it");
    assert!(locking.may_read() && locking.may_change());

    std::thread::sleep(Duration::from_millis(3300));
    assert!(!locking.may_read() && !locking.may_change());
    tokio::time::timeout(Duration::from_secs(10), sessions.changed()).await.expect("in time").expect("told");
    assert!(locking.session() > session);
    assert_eq!(locking.held(7), None);
    assert_eq!(locking.witness(7, epoch, SUBKEY, value("late"), 1).await, Err(WitnessError::StaleEpoch));
    assert!(locking.grant(7).await.expect("free") > epoch);
    locking.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_shortens_the_log_and_brings_the_state_back() {
    let fs = SimFs::new(7);
    let options = options_on(&fs);
    let locking = start(&options).await;
    let epoch = locking.grant(7).await.expect("free");
    for counter in 1..=400 {
        locking.witness(7, epoch, SUBKEY, value("v"), counter).await.expect("witnessed");
    }
    let before = locking.status().group;
    locking.voter().snapshot().await.expect("begins");
    let purged = async {
        while locking.status().group.purged.is_none() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), purged).await.expect("purges");
    let after = locking.status().group;
    assert!(after.log_bytes < before.log_bytes, "{} then {}", before.log_bytes, after.log_bytes);
    locking.witness(7, epoch, SUBKEY, value("last"), 401).await.expect("witnessed");
    kill(&locking).await;
    fs.crash(1);
    let locking = start(&options).await;
    let found = locking.read_witness(7, &SUBKEY).await.expect("answers").expect("is there");
    assert_eq!((found.counter, found.value), (401, value("last")));
    locking.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_sled_cache_loses_no_data() {
    let temporary = tempfile::tempdir().expect("a directory");
    let options = Options::new(temporary.path().join("state"), Arc::new(DiskFs::new()), 1, 1, 0);
    let locking = start(&options).await;
    let epoch = locking.grant(7).await.expect("free");
    locking.witness(7, epoch, SUBKEY, value("v"), 1).await.expect("witnessed");
    locking.shutdown().await;
    let db: &Path = &temporary.path().join("state/applied/db");
    let length = DiskFs::new().metadata(db).expect("is there").length;
    DiskFs::new()
        .open_write(db)
        .expect("opens")
        .write_at(&[0xee; 64], length.saturating_sub(64))
        .expect("writes");
    DiskFs::new().open_write(db).expect("opens").write_at(&[0xee; 64], 0).expect("writes");
    let locking = start(&options).await;
    let found = locking.read_witness(7, &SUBKEY).await.expect("answers").expect("is there");
    assert_eq!(found.counter, 1);
    assert!(locking.grant(7).await.expect("free") > epoch);
    locking.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acknowledged_witness_is_lost_and_no_epoch_given_twice_wherever_the_process_is_killed() {
    // (J1, J2)
    for round in 0..40u64 {
        let fs = SimFs::new(round);
        let options = options_on(&fs);
        let mut acknowledged: BTreeMap<u16, u64> = BTreeMap::new();
        let mut highest: BTreeMap<u16, Epoch> = BTreeMap::new();
        for life in 0..3u64 {
            fs.stop_after(20 + (round * 7 + life * 13) % 60);
            if let Ok(locking) = Locking::start(options.clone()).await {
                witness_until_failure(&locking, &mut acknowledged, &mut highest).await;
                kill(&locking).await;
            }
            fs.crash(round * 3 + life);
        }
        let locking = start(&options).await;
        for (bucket, counter) in &acknowledged {
            let found = locking.read_witness(*bucket, &SUBKEY).await.expect("answers").expect("is there");
            assert!(
                found.counter >= *counter,
                "round {round}, bucket {bucket}: {} < {counter}",
                found.counter
            );
        }
        for (bucket, epoch) in &highest {
            assert!(locking.grant(*bucket).await.expect("free") > *epoch, "round {round}, bucket {bucket}");
        }
        kill(&locking).await;
    }
}

/// Submits witnesses to a few buckets until a request fails.
async fn witness_until_failure(
    locking: &Locking,
    acknowledged: &mut BTreeMap<u16, u64>,
    highest: &mut BTreeMap<u16, Epoch>,
) {
    for turn in 0..1000u64 {
        let bucket = (turn % 3) as u16;
        let Ok(epoch) = locking.grant(bucket).await else { return };
        let before = highest.insert(bucket, epoch);
        assert!(turn >= 3 || before < Some(epoch), "a new session has a higher epoch (J1)");
        let counter =
            acknowledged.get(&bucket).map_or(1, |counter| counter + 1).max(epoch.get() * 10_000 + turn);
        if locking.witness(bucket, epoch, SUBKEY, value("v"), counter).await.is_err() {
            return;
        }
        acknowledged.insert(bucket, counter);
    }
}

fn account_record(number: u16, epoch: Epoch, counter: u64) -> Record {
    let subkey = u128::from(number).to_le_bytes();
    Record { bucket: number % 7, epoch, subkey, value: value(&format!("{number} at {counter}")), counter }
}

async fn counter(locking: &Locking, number: u16) -> Option<u64> {
    let Record { bucket, subkey, .. } = account_record(number, Epoch::new(1, 1), 0);
    locking.read_witness(bucket, &subkey).await.expect("an answer").map(|witness| witness.counter)
}

async fn witness_locally(locking: &Locking, number: u16, counter: u64) {
    locking.witness_locally(account_record(number, locking.grant(number % 7).await.expect("free"), counter));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_local_witness_bypasses_the_log_survives_a_kill_and_is_flushed_at_shutdown() {
    let fs = SimFs::new(30);
    let options = options_on(&fs);
    let locking = start(&options).await;
    locking.enable_local_witnesses().expect("room");
    locking.grant_all().await.expect("free");
    let applied = *locking.voter().reader().applied().borrow();
    for counter in 1..=50 {
        witness_locally(&locking, 1, counter).await;
        witness_locally(&locking, 2, 2 * counter).await;
    }
    assert_eq!((counter(&locking, 1).await, locking.witness_count()), (Some(50), 2));
    assert_eq!(*locking.voter().reader().applied().borrow(), applied);
    kill(&locking).await;

    let locking = start(&options).await;
    assert_eq!((counter(&locking, 1).await, counter(&locking, 2).await), (Some(50), Some(100)));
    witness_locally(&locking, 3, 7).await;
    locking.shutdown().await;

    fs.unlink_auxiliary(Path::new("/state/raft/noted")).expect("there");
    let locking = start(&options).await;
    for (number, last) in [(1, 50), (2, 100), (3, 7)] {
        assert_eq!(counter(&locking, number).await, Some(last));
    }
    locking.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_batch_of_local_witnesses_is_flushed_and_its_slots_are_reused() {
    const MANY: u16 = 4096;
    let fs = SimFs::new(31);
    let locking = start(&options_on(&fs)).await;
    locking.enable_local_witnesses().expect("room");
    let file = || fs.read(Path::new("/state/raft/noted"), 1 << 30).expect("there");
    for round in 0..2 {
        for number in round * MANY..(round + 1) * MANY {
            witness_locally(&locking, number, 5).await;
        }
        let emptied = async {
            while file().chunks(256).any(|slot| slot[4] > 0) {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), emptied).await.expect("handed in");
    }
    assert!(file().len() <= usize::from(MANY) * 256);
    assert_eq!((locking.witness_count(), counter(&locking, 9).await), (2 * usize::from(MANY), Some(5)));
    locking.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrupt_or_stale_local_witness_affects_no_other_witness() {
    let fs = SimFs::new(32);
    let (options, path) = (options_on(&fs), Path::new("/state/raft/noted"));
    let locking = start(&options).await;
    locking.enable_local_witnesses().expect("room");
    for number in 0..3 {
        witness_locally(&locking, number, 5).await;
    }
    let epoch = locking.grant(2).await.expect("held");
    locking.submit(account_record(2, epoch, 9)).answer().await.expect("witnessed");
    kill(&locking).await;
    fs.open_write(path).and_then(|file| file.write_at(b"garbage", 20)).expect("written");

    let locking = start(&options).await;
    locking.flush_local_witnesses().await.expect("handed in");
    locking.disable_local_witnesses().expect("removed");
    assert!(!fs.exists(path).expect("an answer") && !locking.has_local_witnesses());
    for (number, known) in [(0, None), (1, Some(5)), (2, Some(9))] {
        assert_eq!(counter(&locking, number).await, known);
    }
    locking.shutdown().await;
}

/// Regression test: without a majority, shutdown took five seconds for each requested account.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_for_a_session_fails_at_once_if_the_voter_has_stopped() {
    let locking = start(&options_on(&SimFs::new(1))).await;
    // This closes the session, so a grant waits for one that the group will never have.
    locking.shutdown().await;

    let why = locking.grant(0).await.expect_err("no session").to_string();
    assert!(why.contains("this voter has stopped: "), "{why}");
}

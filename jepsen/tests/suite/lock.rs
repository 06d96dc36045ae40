//! Three voters that are killed, paused and partitioned for `ROOST_LOCK_SECONDS` seconds.

use jepsen::workload::lock::{Options, missing, run};

#[test]
fn grants_and_witnesses_are_linearizable_under_faults() -> anyhow::Result<()> {
    if let Some(why) = missing() {
        testkit::skip(&why);
        return Ok(());
    }
    let (seed, seconds) = (testkit::seed(1), testkit::size("ROOST_LOCK_SECONDS", 10, 40));
    let report = run(&Options { seed, seconds, buckets: 4, on_hosts: false, bug: None, keep: None })?;
    println!("{report:?}");
    Ok(())
}

#[test]
#[ignore = "qualify: whether the planted bug shows depends on timing"]
fn voters_that_accept_a_stale_epoch_are_caught() -> anyhow::Result<()> {
    if let Some(why) = missing() {
        testkit::skip(&why);
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let (bug, keep) = (Some("stale".to_owned()), Some(dir.path().to_owned()));
    let outcome = run(&Options { seed: 1, seconds: 10, buckets: 4, on_hosts: false, bug, keep });
    let output = outcome.map(|report| format!("{report:?}")).unwrap_or_else(|error| error.to_string());
    assert!(output.contains("lock: bucket"), "{output}");
    Ok(())
}

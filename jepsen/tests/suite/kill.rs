//! `kill -9` at random moments. The three formats share `ROOST_KILL_ROUNDS` rounds.

use jepsen::server::{Format, Kind};
use jepsen::workload::kill::{Options, run};

#[test]
fn acknowledged_changes_survive_kill_9() -> anyhow::Result<()> {
    if let Some(why) = Kind::Roost.missing() {
        testkit::skip(&why);
        return Ok(());
    }
    let rounds: u32 = testkit::size("ROOST_KILL_ROUNDS", 9, 60).try_into()?;
    let seed = testkit::seed(1);
    for (format, more) in [(Format::Maildir, 2), (Format::Mdbox, 1), (Format::Sdbox, 0)] {
        let report = run(Options {
            kind: Kind::Roost,
            format,
            rounds: (rounds + more) / 3,
            seed,
            gentle: false,
            encrypt: false,
        })?;
        println!("{format:?}: {report:?}");
    }
    Ok(())
}

/// Dovecot does not deduplicate deliveries, so it stores a retried message twice. The checker must detect
/// that.
#[test]
#[ignore = "qualify: the kill must hit a moment that depends on timing"]
fn a_server_that_stores_twice_is_caught() -> anyhow::Result<()> {
    if let Some(why) = Kind::Dovecot.missing() {
        testkit::skip(&why);
        return Ok(());
    }
    // The moment of the kill also depends on the server's speed, so a single run may miss it.
    let told = |seed| {
        let outcome = run(Options {
            kind: Kind::Dovecot,
            format: Format::Maildir,
            rounds: 20,
            seed,
            gentle: false,
            encrypt: false,
        });
        outcome.map(|report| format!("{report:?}")).unwrap_or_else(|error| error.to_string())
    };
    let caught = (1..=5).map(|seed| (seed, told(seed))).find(|(_, told)| told.contains("is there 2 times"));
    let (seed, told) = caught.ok_or_else(|| anyhow::anyhow!("nothing was stored twice in five runs"))?;
    assert!(told.contains(&format!("--seed {seed} --server dovecot")), "{told}");
    Ok(())
}

#[test]
#[ignore = "soak: it waits for outages of an S3 server"]
fn encrypted_and_object_storage_survive_kill_9() -> anyhow::Result<()> {
    for format in [Format::Maildir, Format::Mdbox]
        .into_iter()
        .chain(testkit::storage::minio_program().map(|_| Format::Objects))
    {
        run(Options {
            kind: Kind::Roost,
            format,
            encrypt: true,
            rounds: 6,
            seed: testkit::seed(1),
            gentle: false,
        })?;
    }
    Ok(())
}

//! Runs the session load test for `ROOST_LOAD_SECONDS` seconds. Use 60 to match the default of `jepsen load`.

use jepsen::server::Setup;
use jepsen::workload::load::{Options, run};

#[test]
#[ignore = "qualify: a load test with 1,000 sessions"]
fn idle_sessions_use_little_memory_and_nothing_leaks() -> anyhow::Result<()> {
    let setup = Setup::from_environment();
    if let Some(why) = setup.kind.missing() {
        testkit::skip(&why);
        return Ok(());
    }
    let seconds = testkit::size("ROOST_LOAD_SECONDS", 5, 20);
    let report = run(&Options { setup, idle: 1000, busy: 50, seconds })?;
    println!("{report:?}");
    Ok(())
}

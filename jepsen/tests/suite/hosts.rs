//! Runs a `jepsen` command that needs network namespaces or NFS guests.

use std::process::Command;

use jepsen::hosts::MissingPrerequisite;
use jepsen::server::Kind;
use parking_lot::Mutex;

/// Runs `jepsen` with these arguments, or skips the test if the machine lacks something.
pub(crate) fn run(missing: Option<MissingPrerequisite>, arguments: &[&str]) -> anyhow::Result<()> {
    // Concurrent runs would starve each other's leases. This lock is for `cargo test`; the xtask runner
    // schedules by cost.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    match (missing, Kind::Roost.missing()) {
        (Some(missing), _) => missing.skip_test(),
        (None, Some(why)) => testkit::skip(&why),
        (None, None) => {
            let _alone = ONE_AT_A_TIME.lock();
            let output = Command::new(env!("CARGO_BIN_EXE_jepsen")).args(arguments).output()?;
            // Print the verdict (standard output) after the nodes' logs, because the xtask summary shows only
            // the last lines.
            println!(
                "{}{}",
                String::from_utf8_lossy(&output.stderr),
                String::from_utf8_lossy(&output.stdout)
            );
            anyhow::ensure!(output.status.success(), "jepsen {} failed", arguments.join(" "));
        }
    }
    Ok(())
}

//! Detects whether a peer ran continuously while it was unreachable. If it did not, it may have been restored
//! from a backup.
//!
//! Invariants:
//! - A site's nodes are stopped before its mail is restored. A node whose uptime covers the whole gap between
//!   two heartbeats therefore still has its mail.
//! - A virtual machine that was restored with its running processes reports less uptime than that.

use std::collections::HashMap;

/// Allowance for the difference in latency between two heartbeats. `DRIFT_PER_SECOND_MS` adds an allowance for
/// clock drift.
const JITTER_MS: u64 = 200;
const DRIFT_PER_SECOND_MS: u64 = 1;

/// Longer gaps are never trusted, because the drift allowance could hide a restore to a recent snapshot.
const GAP_MAX_MS: u64 = 60_000;

/// Maximum number of tracked processes. A site has fewer nodes, but each restart adds an entry.
const KNOWN_MAX: usize = 64;

/// A node's last heartbeat.
#[derive(Clone, Copy, Debug)]
struct UptimeSample {
    up_ms: u64,
    at_ms: u64,
}

#[derive(Debug, Default)]
pub(crate) struct RestartCheck(HashMap<u64, UptimeSample>);

impl RestartCheck {
    /// Records a heartbeat from the process with ID `run`. Returns whether it has run continuously since an
    /// earlier heartbeat.
    pub(crate) fn observe(&mut self, run: u64, up_ms: u64, at_ms: u64) -> bool {
        if run == 0 {
            return false;
        }
        if self.0.len() >= KNOWN_MAX && !self.0.contains_key(&run) {
            self.0.clear();
        }
        let before = self.0.insert(run, UptimeSample { up_ms, at_ms });
        before.is_some_and(|before| {
            let between_ms = at_ms.saturating_sub(before.at_ms);
            let may_be_off = JITTER_MS + between_ms / 1000 * DRIFT_PER_SECOND_MS;
            between_ms <= GAP_MAX_MS && before.up_ms + between_ms <= up_ms.saturating_add(may_be_off)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_ran_continuously_if_its_uptime_covers_the_gap() {
        let mut running = RestartCheck::default();
        assert!(!running.observe(7, 5_000, 1_000), "nobody knows what was before");
        assert!(running.observe(7, 5_500, 1_500));
        assert!(running.observe(7, 65_400, 61_500), "a minute later, by a clock that is not quite as fast");
        assert!(!running.observe(7, 30_000, 62_000), "the machine was rolled back");
        assert!(!running.observe(8, 4_000_000, 62_500), "another node");
        assert!(running.observe(7, 31_000, 63_000), "who was heard before that one was");
        assert!(!running.observe(7, 7_231_000, 7_263_000), "nobody knows what was in two hours");
        assert!(
            !running.observe(0, 0, 7_263_000) && !running.observe(0, 0, 7_263_500),
            "one of the release before"
        );
    }
}

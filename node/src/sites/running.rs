//! Detects whether a peer ran continuously while it was unreachable. If it did not, it may have been restored
//! from a backup.
//!
//! Invariants:
//! - A site's nodes are stopped before its mail is restored. A node whose uptime covers the whole gap between
//!   two heartbeats therefore still has its mail.
//! - A virtual machine that was restored with its running processes reports less uptime than that.

use std::collections::HashMap;

/// Allowance for the difference in latency between two heartbeats. `OFF_PER_SECOND_MS` adds an allowance for
/// clock drift.
const OFF_MS: u64 = 200;
const OFF_PER_SECOND_MS: u64 = 1;

/// Longer gaps are never trusted, because the drift allowance could hide a restore to a recent snapshot.
const CUT_MAX_MS: u64 = 60_000;

/// Maximum number of tracked processes. A site has fewer nodes, but each restart adds an entry.
const KNOWN_MAX: usize = 64;

/// A node's last heartbeat.
#[derive(Clone, Copy, Debug)]
struct Heard {
    up_ms: u64,
    at_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Running(HashMap<u64, Heard>);

impl Running {
    /// Records a heartbeat from the process with ID `run`. Returns whether it has run continuously since an
    /// earlier heartbeat.
    pub(super) fn hear(&mut self, run: u64, up_ms: u64, at_ms: u64) -> bool {
        if run == 0 {
            return false;
        }
        if self.0.len() >= KNOWN_MAX && !self.0.contains_key(&run) {
            self.0.clear();
        }
        let before = self.0.insert(run, Heard { up_ms, at_ms });
        before.is_some_and(|before| {
            let between_ms = at_ms.saturating_sub(before.at_ms);
            let may_be_off = OFF_MS + between_ms / 1000 * OFF_PER_SECOND_MS;
            between_ms <= CUT_MAX_MS && before.up_ms + between_ms <= up_ms.saturating_add(may_be_off)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_site_has_gone_on_if_the_same_node_has_run_all_the_time() {
        let mut running = Running::default();
        assert!(!running.hear(7, 5_000, 1_000), "nobody knows what was before");
        assert!(running.hear(7, 5_500, 1_500));
        assert!(running.hear(7, 65_400, 61_500), "a minute later, by a clock that is not quite as fast");
        assert!(!running.hear(7, 30_000, 62_000), "the machine was put back");
        assert!(!running.hear(8, 4_000_000, 62_500), "another node");
        assert!(running.hear(7, 31_000, 63_000), "who was heard before that one was");
        assert!(!running.hear(7, 7_231_000, 7_263_000), "nobody knows what was in two hours");
        assert!(
            !running.hear(0, 0, 7_263_000) && !running.hear(0, 0, 7_263_500),
            "one of the release before"
        );
    }
}

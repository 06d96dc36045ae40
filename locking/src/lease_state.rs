//! Decides what a node may serve after its lease expires: nothing, unless the whole site has lost its
//! majority.
//!
//! A node cannot distinguish a site without a majority from its own isolation. So these frozen reads are
//! flagged as possibly stale, and are served only to existing client sessions.
//!
//! This module does no I/O. `now` comes from the same clock as in [`lease`](crate::lease), and probe results
//! are arguments.
//!
//! Invariants:
//! - Frozen reads require a probe round of all peers that started after the lease expired and found no
//!   leader. A round is valid only for [`ROUND_VALID_FOR`], so a paused node must probe again.
//! - Frozen reads end when any node reports a leader or the time limit passes, and do not resume until there
//!   has been another lease. Once a leader is known, sessions wait briefly for that lease and are served
//!   nothing.

use std::collections::BTreeMap;
use std::time::Duration;

/// Timeout for one probe round.
pub const ROUND_MAX: Duration = Duration::from_millis(750);
/// Pause between probe rounds.
pub const ROUND_EVERY: Duration = Duration::from_millis(250);
/// How long a round is valid, from its start. A majority that returns in this time does not reassign our
/// buckets yet, because a new leader first waits for our session to expire.
pub const ROUND_VALID_FOR: Duration = Duration::from_millis(2500);
/// How long client sessions wait for a new lease once a leader is known. One attempt to get it takes at most
/// 2 s.
pub const RETURN_MAX: Duration = Duration::from_secs(3);
const _: () = assert!(2 * ROUND_MAX.as_millis() + ROUND_EVERY.as_millis() < ROUND_VALID_FOR.as_millis());

/// The state of a node's lease, which determines what the node may serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseState {
    /// The lease is valid, and the node serves the buckets that it holds.
    Held,
    /// The lease has expired, and the node is probing for a leader. It serves nothing.
    Probing,
    /// No reachable node knows a leader. Existing sessions may read the last committed state, flagged as
    /// possibly stale. No changes are made.
    Frozen,
    /// A leader is known, so a new lease may come soon. The node serves nothing.
    Returning,
    /// The site continues without this node, or the time limit has passed. The node serves nothing until it
    /// has a new lease.
    Over,
}

impl LeaseState {
    /// Whether the lease has expired but existing client sessions stay connected.
    pub fn keeps_sessions(self) -> bool {
        match self {
            Self::Probing | Self::Frozen | Self::Returning => true,
            Self::Held | Self::Over => false,
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum State {
    Held,
    Probing,
    /// `asked` is the start time of the last probe round.
    Frozen {
        asked: Duration,
    },
    /// `since` is the time when a leader was reported.
    Returning {
        since: Duration,
    },
    Over,
}

/// State machine that derives the `LeaseState` from the clock and the probe results.
#[derive(Clone, Copy, Debug)]
pub struct LeaseTracker {
    longest: Duration,
    /// When the last lease ended.
    since: Duration,
    state: State,
}

impl LeaseTracker {
    /// `longest` limits frozen reads after a lease expires. Zero disables them.
    pub fn new(longest: Duration) -> Self {
        Self { longest, since: Duration::ZERO, state: State::Held }
    }

    /// Advances to `now` and returns the state. `valid_until` is the end of the current lease.
    pub fn poll(&mut self, now: Duration, valid_until: Duration) -> LeaseState {
        if now < valid_until {
            self.state = State::Held;
        } else if matches!(self.state, State::Held) {
            self.state = State::Probing;
            self.since = valid_until;
        }
        match self.state {
            State::Probing | State::Frozen { .. } if now >= self.since + self.longest => {
                self.state = State::Over;
            }
            State::Frozen { asked } if now >= asked + ROUND_VALID_FOR => self.state = State::Probing,
            State::Returning { since } if now >= since + RETURN_MAX => self.state = State::Over,
            State::Held | State::Probing | State::Frozen { .. } | State::Returning { .. } | State::Over => {}
        }
        match self.state {
            State::Held => LeaseState::Held,
            State::Probing => LeaseState::Probing,
            State::Frozen { .. } => LeaseState::Frozen,
            State::Returning { .. } => LeaseState::Returning,
            State::Over => LeaseState::Over,
        }
    }

    /// Records a probe round that ran from `began` to `now`. `leader` is true if any node knew a leader.
    pub fn record_probe(&mut self, began: Duration, now: Duration, leader: bool) {
        match self.state {
            State::Probing | State::Frozen { .. } if leader => self.state = State::Returning { since: now },
            State::Probing if began >= self.since => self.state = State::Frozen { asked: began },
            State::Frozen { asked } => self.state = State::Frozen { asked: asked.max(began) },
            State::Held | State::Probing | State::Returning { .. } | State::Over => {}
        }
    }
}

/// Whether the replies show a leader. Each node reports the leader that it follows, or itself if it leads a
/// quorum. A reported leader is disregarded if it says itself that there is no leader.
pub fn leader_is_known(answers: &BTreeMap<u8, Option<u8>>) -> bool {
    answers.values().flatten().any(|leader| answers.get(leader) != Some(&None))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONGEST: Duration = Duration::from_secs(60);
    /// The end of the lease in all these tests.
    const END: Duration = Duration::from_secs(100);

    fn at(ms: u64) -> Duration {
        END + Duration::from_millis(ms)
    }

    fn ended() -> LeaseTracker {
        let mut watch = LeaseTracker::new(LONGEST);
        assert_eq!(watch.poll(END - Duration::from_millis(1), END), LeaseState::Held);
        assert_eq!(watch.poll(at(0), END), LeaseState::Probing);
        watch
    }

    #[test]
    fn frozen_reads_start_only_after_a_probe_round() {
        let mut watch = ended();
        assert_eq!(watch.poll(at(30_000), END), LeaseState::Probing, "however long that takes");
        watch.record_probe(at(29_900), at(29_900), false);
        assert_eq!(watch.poll(at(30_000), END), LeaseState::Frozen);
    }

    #[test]
    fn a_round_that_started_before_the_lease_expired_is_ignored() {
        let mut watch = ended();
        watch.record_probe(END - Duration::from_millis(1), END - Duration::from_millis(1), false);
        assert_eq!(watch.poll(at(1), END), LeaseState::Probing);
    }

    #[test]
    fn frozen_reads_end_when_a_leader_is_reported_and_do_not_resume() {
        let mut watch = ended();
        watch.record_probe(at(1), at(1), false);
        watch.record_probe(at(500), at(700), true);
        assert_eq!(watch.poll(at(701), END), LeaseState::Returning);
        watch.record_probe(at(1000), at(1000), false);
        assert_eq!(watch.poll(at(3699), END), LeaseState::Returning);
        assert_eq!(watch.poll(at(3700), END), LeaseState::Over, "another lease does not come");
        watch.record_probe(at(3800), at(3800), false);
        assert_eq!(watch.poll(at(3801), END), LeaseState::Over);
        let mut watch = ended();
        watch.record_probe(at(1), at(1), true);
        assert_eq!(watch.poll(at(2), END), LeaseState::Returning, "nor does it begin then");
    }

    #[test]
    fn the_frozen_read_limit_runs_from_the_end_of_the_lease() {
        let mut watch = ended();
        for ms in (0..59_000).step_by(1000) {
            watch.record_probe(at(ms), at(ms), false);
            assert_eq!(watch.poll(at(ms + 500), END), LeaseState::Frozen, "{ms}");
        }
        watch.record_probe(at(59_900), at(59_900), false);
        assert_eq!(watch.poll(at(59_999), END), LeaseState::Frozen);
        assert_eq!(watch.poll(at(60_000), END), LeaseState::Over);
        let mut none = LeaseTracker::new(Duration::ZERO);
        assert_eq!(none.poll(at(0), END), LeaseState::Over);
    }

    #[test]
    fn a_paused_node_probes_again_before_serving_reads() {
        // The node pauses twice: across the end of its lease, and again while it is frozen.
        let mut watch = LeaseTracker::new(LONGEST);
        watch.poll(END - Duration::from_secs(3), END);
        assert_eq!(watch.poll(at(20_000), END), LeaseState::Probing);
        watch.record_probe(at(20_100), at(20_100), false);
        assert_eq!(watch.poll(at(20_200), END), LeaseState::Frozen);
        assert_eq!(watch.poll(at(32_000), END), LeaseState::Probing);
        // A round that was in progress during the pause is also stale.
        watch.record_probe(at(20_900), at(20_900), false);
        assert_eq!(watch.poll(at(32_001), END), LeaseState::Probing);
        watch.record_probe(at(32_100), at(32_100), false);
        assert_eq!(watch.poll(at(32_200), END), LeaseState::Frozen);
        assert_eq!(watch.poll(at(90_000), END), LeaseState::Over, "longer than it may");
    }

    #[test]
    fn a_new_lease_resets_the_state() {
        let mut watch = ended();
        watch.record_probe(at(1), at(1), false);
        assert_eq!(watch.poll(at(10_000), at(14_000)), LeaseState::Held);
        assert_eq!(watch.poll(at(14_000), at(14_000)), LeaseState::Probing);
        watch.record_probe(at(10), at(10), false);
        assert_eq!(watch.poll(at(14_001), at(14_000)), LeaseState::Probing, "an answer of the last time");
        let mut returning = ended();
        returning.record_probe(at(1), at(1), true);
        assert_eq!(returning.poll(at(3000), at(9000)), LeaseState::Held);
        let mut over = ended();
        over.record_probe(at(1), at(1), true);
        assert_eq!(over.poll(at(3001), END), LeaseState::Over);
        assert_eq!(over.poll(at(4000), at(9000)), LeaseState::Held);
    }

    #[test]
    fn a_reported_leader_is_believed_unless_it_denies_leading() {
        let known = |answers: &[(u8, Option<u8>)]| leader_is_known(&answers.iter().copied().collect());
        assert!(!known(&[]) && !known(&[(1, None), (2, None)]));
        assert!(known(&[(1, None), (2, Some(2))]), "it leads");
        assert!(known(&[(1, None), (2, Some(3))]), "it follows one that we do not reach");
        assert!(!known(&[(1, None), (2, Some(3)), (3, None)]), "it follows one that leads nobody");
        assert!(!known(&[(1, None), (2, Some(1))]), "it follows us, and we lead no quorum");
    }
}

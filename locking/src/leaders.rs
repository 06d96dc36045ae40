//! Decides which node should lead each Raft group in a multi-group site. Does no I/O.
//!
//! All groups have the same voters but elect independently, so one node can end up leading them all. Each
//! node decides only about the groups that it leads, using information that all nodes have.
//!
//! Invariants:
//! - Leadership moves only to an eligible node that leads at least two fewer groups. Each move improves the
//!   balance, so the process terminates. An ineligible node gives up all its bucket groups.
//! - Only one overloaded node transfers at a time, and nodes with the same view pick the same one.
//! - A cooldown starts for a group when its leader changes, and for a node when it becomes eligible or
//!   refuses a transfer. Repeated changes double the cooldown, so a group that keeps moving back is left
//!   alone.
//! - Group 0 is never moved, because its leader tracks the leases of all nodes. It still adds to that node's
//!   load.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Default length of the initial cooldown.
pub const COOLDOWN: Duration = Duration::from_secs(5);
/// Longest cooldown, as a multiple of the initial one.
const COOLDOWN_FACTOR_MAX: u32 = 120;
/// The cooldown resets after this many initial cooldowns without a change.
const COOLDOWN_RESET_AFTER: u32 = 2 * COOLDOWN_FACTOR_MAX;

/// The time of the last change, and how long to wait after it before acting.
#[derive(Clone, Copy, Debug)]
struct LeaderCooldown {
    since: Duration,
    rest: Duration,
}

impl LeaderCooldown {
    fn new(now: Duration, first: Duration) -> Self {
        Self { since: now, rest: first }
    }

    fn restart(&mut self, now: Duration, first: Duration) {
        let was_long = now.saturating_sub(self.since) >= first * COOLDOWN_RESET_AFTER;
        self.rest = if was_long { first } else { (self.rest * 2).min(first * COOLDOWN_FACTOR_MAX) };
        self.since = now;
    }

    fn is_over(&self, now: Duration) -> bool {
        now.saturating_sub(self.since) >= self.rest
    }
}

/// One node's history of group leaders and eligible nodes, from which it decides on transfers.
#[derive(Debug)]
pub struct LeaderBalancer {
    me: u8,
    /// Length of the initial cooldown.
    first: Duration,
    groups: Vec<(u8, LeaderCooldown)>,
    /// For each node, whether it is eligible to lead, and its cooldown.
    nodes: BTreeMap<u8, (bool, LeaderCooldown)>,
}

impl LeaderBalancer {
    pub fn new(me: u8, first: Duration) -> Self {
        Self { me, first, groups: Vec::new(), nodes: BTreeMap::new() }
    }

    /// Takes the current leader of each group, starting with group 0, and the eligible nodes. Returns the
    /// group that this node should transfer now, if any, and the target node.
    pub fn next_transfer(
        &mut self,
        now: Duration,
        leaders: &[Option<u8>],
        may_lead: &BTreeSet<u8>,
    ) -> Option<(usize, u8)> {
        self.observe(now, leaders, may_lead);
        // The load of each node is unknown while any group has no leader.
        let leaders: Vec<u8> = leaders.iter().copied().collect::<Option<_>>()?;

        let leads = |node: u8| leaders.iter().filter(|leader| **leader == node).count();
        let gives = |node: &u8| leaders.iter().skip(1).any(|leader| leader == node);
        let most = |node: &u8| (!may_lead.contains(node), leads(*node), Reverse(*node));
        let giver = leaders.iter().copied().filter(gives).max_by_key(most)?;

        let calm = |node: &u8| self.nodes.get(node).is_some_and(|(_, calm)| calm.is_over(now));
        let takers = may_lead.iter().copied().filter(|node| *node != self.me && calm(node));
        let taker = takers.min_by_key(|node| (leads(*node), *node))?;
        if giver != self.me || (may_lead.contains(&giver) && leads(giver) < leads(taker) + 2) {
            return None;
        }

        let theirs = self.groups.iter().enumerate().skip(1).filter(|(_, (leader, _))| *leader == giver);
        let rested = theirs.filter(|(_, (_, calm))| calm.is_over(now));
        rested.min_by_key(|(_, (_, calm))| calm.since).map(|(group, _)| (group, taker))
    }

    /// Records that `group` was transferred to node `to`.
    pub fn record_transfer(&mut self, now: Duration, group: usize, to: u8) {
        if let Some((leader, calm)) = self.groups.get_mut(group) {
            *leader = to;
            calm.restart(now, self.first);
        }
    }

    /// Records that a transfer to `node` failed.
    pub fn record_refusal(&mut self, now: Duration, node: u8) {
        if let Some((_, calm)) = self.nodes.get_mut(&node) {
            calm.restart(now, self.first);
        }
    }

    fn observe(&mut self, now: Duration, leaders: &[Option<u8>], may_lead: &BTreeSet<u8>) {
        for (group, leader) in leaders.iter().enumerate() {
            // A leaderless group keeps its last known leader until a different one is elected.
            match (self.groups.get_mut(group), leader) {
                (Some((known, calm)), Some(leader)) if known != leader => {
                    *known = *leader;
                    calm.restart(now, self.first);
                }
                (Some(_), _) => {}
                (None, leader) => {
                    self.groups.push((leader.unwrap_or(0), LeaderCooldown::new(now, self.first)))
                }
            }
        }

        for (node, (may, calm)) in &mut self.nodes {
            let now_may = may_lead.contains(node);
            if now_may && !*may {
                calm.restart(now, self.first);
            }
            *may = now_may;
        }
        for node in may_lead {
            self.nodes.entry(*node).or_insert((true, LeaderCooldown::new(now, self.first)));
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    const TICK: Duration = Duration::from_secs(1);

    /// A simulated site in which every node runs the balancer and sees the others' moves one tick late.
    struct Site {
        now: Duration,
        nodes: BTreeMap<u8, LeaderBalancer>,
        up: BTreeSet<u8>,
        draining: BTreeSet<u8>,
        /// Nodes that refuse to lead.
        unwilling: BTreeSet<u8>,
        leaders: Vec<Option<u8>>,
        seen: Vec<Option<u8>>,
        moves: usize,
        asked: usize,
    }

    impl Site {
        fn new(nodes: u8, groups: usize) -> Self {
            let up: BTreeSet<u8> = (1..=nodes).collect();
            let leaders = vec![Some(1); groups + 1];
            Self {
                now: Duration::ZERO,
                nodes: up.iter().map(|node| (*node, LeaderBalancer::new(*node, COOLDOWN))).collect(),
                up,
                draining: BTreeSet::new(),
                unwilling: BTreeSet::new(),
                seen: leaders.clone(),
                leaders,
                moves: 0,
                asked: 0,
            }
        }

        fn may_lead(&self) -> BTreeSet<u8> {
            self.up.difference(&self.draining).copied().collect()
        }

        /// Runs each node's balancer once.
        fn tick(&mut self) {
            let may_lead = self.may_lead();
            let seen = std::mem::replace(&mut self.seen, self.leaders.clone());
            for node in &self.up {
                let is_own = |group: usize| [seen[group], self.leaders[group]].contains(&Some(*node));
                let view = |group| if is_own(group) { self.leaders[group] } else { seen[group] };
                let view: Vec<Option<u8>> = (0..seen.len()).map(view).collect();
                let rule = self.nodes.get_mut(node).unwrap();
                let Some((group, to)) = rule.next_transfer(self.now, &view, &may_lead) else { continue };
                assert!(may_lead.contains(&to) && group > 0, "group {group} goes to {to}");
                self.asked += 1;
                assert_eq!(self.leaders[group], Some(*node), "a node transfers only groups that it leads");
                if self.unwilling.contains(&to) {
                    rule.record_refusal(self.now, to);
                } else {
                    rule.record_transfer(self.now, group, to);
                    self.leaders[group] = Some(to);
                    self.moves += 1;
                }
            }
            self.now += TICK;
        }

        fn ticks(&mut self, count: u32) {
            (0..count).for_each(|_| self.tick());
        }

        /// Runs for longer than any cooldown, in large steps to save iterations.
        fn wait_long(&mut self) {
            for _ in 0..300 {
                self.tick();
                self.now += 9 * TICK;
            }
        }

        /// Kills a node and elects random new leaders for its groups.
        fn fail(&mut self, node: u8, random: &mut StdRng) {
            self.up.remove(&node);
            let left: Vec<u8> = self.up.iter().copied().collect();
            for leader in self.leaders.iter_mut().filter(|leader| **leader == Some(node)) {
                *leader = Some(left[random.random_range(0..left.len())]);
            }
        }

        fn come_back(&mut self, node: u8) {
            self.up.insert(node);
            self.nodes.insert(node, LeaderBalancer::new(node, COOLDOWN));
        }

        fn led(&self, node: u8) -> usize {
            self.leaders.iter().filter(|leader| **leader == Some(node)).count()
        }

        fn check_even(&self) {
            let led: Vec<usize> = self.may_lead().iter().map(|node| self.led(*node)).collect();
            let (least, limit) = (led.iter().min().unwrap(), led.iter().max().unwrap());
            assert!(limit - least <= 1, "{:?}", self.leaders);
        }
    }

    #[test]
    fn leaders_on_one_node_are_spread_with_the_fewest_moves() {
        for (nodes, groups) in [(3, 2), (3, 8), (5, 8), (7, 64), (9, 4)] {
            let mut site = Site::new(nodes, groups);
            site.ticks(5);
            assert_eq!(site.moves, 0, "first it waits whether that stays so");
            site.ticks(400);
            site.check_even();
            let stays = (groups + 1).div_ceil(usize::from(nodes));
            assert!(site.moves <= groups + 1 - stays, "{} moves for {groups} groups", site.moves);
            let moves = site.moves;
            site.wait_long();
            assert_eq!(site.moves, moves, "and that is all");
        }
    }

    #[test]
    fn leaders_are_rebalanced_when_a_node_fails_and_when_it_returns() {
        let mut random = StdRng::seed_from_u64(1);
        let mut site = Site::new(3, 8);
        site.ticks(400);
        for node in [2, 1, 3] {
            site.fail(node, &mut random);
            site.ticks(400);
            site.check_even();
            assert_eq!(site.led(node), 0);
            site.come_back(node);
            site.ticks(3);
            assert_eq!(site.led(node), 0, "not before it has stayed for a while");
            site.ticks(400);
            site.check_even();
        }
    }

    #[test]
    fn a_draining_node_leads_no_bucket_group() {
        let mut site = Site::new(3, 8);
        site.ticks(400);
        site.draining.insert(1);
        site.ticks(400);
        assert_eq!((site.led(1), site.leaders[0]), (1, Some(1)), "the first group stays");
        assert!(site.led(2).abs_diff(site.led(3)) <= 1);
        site.draining.extend([2, 3]);
        let moves = site.moves;
        site.ticks(400);
        assert_eq!(site.moves, moves, "no other node can lead them");
    }

    #[test]
    fn a_refusing_node_is_retried_with_backoff_and_does_not_block_other_transfers() {
        let mut site = Site::new(3, 8);
        site.unwilling.insert(2);
        site.ticks(3600);
        assert_eq!((site.led(2), site.led(1), site.led(3)), (0, 5, 4));
        assert!(site.asked - site.moves < 15, "asked {} times in vain in an hour", site.asked - site.moves);
    }

    #[test]
    fn a_group_that_keeps_moving_back_is_rarely_transferred() {
        // Node 2 is so busy that it loses every leadership it receives.
        let mut site = Site::new(2, 2);
        for _ in 0..3600 {
            site.tick();
            site.leaders.iter_mut().for_each(|leader| *leader = Some(1));
        }
        assert!(site.moves < 30, "{} moves in an hour", site.moves);
    }

    #[test]
    fn leaders_converge_to_a_balance_after_random_faults() {
        for seed in testkit::seeds(20) {
            let mut random = StdRng::seed_from_u64(seed);
            let nodes = random.random_range(2..=7);
            let mut site = Site::new(nodes, random.random_range(2..=16));
            for _ in 0..40 {
                let node = random.random_range(1..=nodes);
                match random.random_range(0..5) {
                    0 if site.up.len() > 1 && site.up.contains(&node) => site.fail(node, &mut random),
                    1 | 2 if !site.up.contains(&node) => site.come_back(node),
                    3 if !site.draining.remove(&node) => drop(site.draining.insert(node)),
                    _ => {}
                }
                site.ticks(random.random_range(1..60));
            }
            site.draining.clear();
            site.wait_long();
            site.check_even();
            let moves = site.moves;
            site.wait_long();
            assert_eq!(site.moves, moves, "seed {seed}");
        }
    }
}

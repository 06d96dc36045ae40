//! Tests the planner against a simulated site. Nodes crash, join and drain, and handovers are slow or hang.

use std::collections::BTreeMap;
use std::time::Duration;

use locking::{Bucket, BucketLoad, BucketPlacement, DEFAULT_WEIGHT, NodeId};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::plan::{
    ASSIGN_MAX, Balancer, BalancerAction, BalancerNode, EXCESS_MIN, PAIR_MAX, SITE_MAX, distribute,
    pick_successor,
};

const ROUND_INTERVAL: Duration = Duration::from_millis(100);
const BUCKETS: usize = 512;

/// How an owner responds to a handover request.
#[derive(Clone, Copy)]
enum HandoverBehaviour {
    /// Completes after this many rounds.
    HandsOver(u32),
    /// Makes no progress until the handover is cancelled.
    Hangs,
}

struct World {
    random: StdRng,
    now: Duration,
    map: Vec<BucketPlacement>,
    members: BTreeMap<NodeId, BalancerNode>,
    balancer: Balancer,
    /// Start time, source and target of recent handovers.
    started: Vec<(Duration, NodeId, NodeId)>,
    /// Source, start time and behaviour of each handover in progress.
    handing: BTreeMap<Bucket, (NodeId, Duration, HandoverBehaviour)>,
    /// One in this many handovers hangs. 0 means none.
    hangs_one_in: u32,
}

impl World {
    fn new(seed: u64, nodes: u8) -> Self {
        let member = |id| {
            (
                NodeId(id),
                BalancerNode { node: NodeId(id), live: true, draining: false, weight: DEFAULT_WEIGHT },
            )
        };
        Self {
            random: StdRng::seed_from_u64(seed),
            now: Duration::ZERO,
            map: vec![BucketPlacement::Free; BUCKETS],
            members: (1..=nodes).map(member).collect(),
            balancer: Balancer::new(BUCKETS),
            started: Vec::new(),
            handing: BTreeMap::new(),
            hangs_one_in: 0,
        }
    }

    fn may_own(&self, node: NodeId) -> bool {
        let eligible = |member: &BalancerNode| member.live && !member.draining;
        let any = self.members.values().any(eligible);
        self.members.get(&node).is_some_and(|member| if any { eligible(member) } else { member.live })
    }

    fn round(&mut self) -> usize {
        let members: Vec<BalancerNode> = self.members.values().copied().collect();
        let acts = self.balancer.plan(self.now, &self.map, &members);
        let count = acts.len();
        for act in acts {
            self.apply(act);
        }
        self.check_limits();
        self.now += ROUND_INTERVAL;
        self.advance_handovers();
        count
    }

    fn apply(&mut self, act: BalancerAction) {
        match act {
            BalancerAction::Assign { buckets, to } => {
                assert!(self.may_own(to), "{to} is given {} buckets", buckets.len());
                for bucket in buckets {
                    let placement = &mut self.map[usize::from(bucket)];
                    assert_eq!(*placement, BucketPlacement::Free, "only unowned buckets are assigned");
                    *placement = BucketPlacement::Owned(to);
                }
            }
            BalancerAction::Move { bucket, from, to } => {
                assert!(self.may_own(to) && from != to, "bucket {bucket} goes from {from} to {to}");
                assert_eq!(self.map[usize::from(bucket)], BucketPlacement::Owned(from));
                self.map[usize::from(bucket)] = BucketPlacement::Draining { from, to };
                self.started.push((self.now, from, to));
                let hangs = self.hangs_one_in > 0 && self.random.random_ratio(1, self.hangs_one_in);
                let manners = if hangs {
                    HandoverBehaviour::Hangs
                } else {
                    HandoverBehaviour::HandsOver(self.random.random_range(0..5))
                };
                self.handing.insert(bucket, (from, self.now, manners));
            }
            BalancerAction::Cancel { bucket } => {
                let BucketPlacement::Draining { from, .. } = self.map[usize::from(bucket)] else {
                    panic!("only moves in progress are cancelled")
                };
                self.map[usize::from(bucket)] = BucketPlacement::Owned(from);
                self.handing.remove(&bucket);
            }
        }
    }

    fn advance_handovers(&mut self) {
        let now = self.now;
        self.handing.retain(|bucket, (owner, since, manners)| {
            let placement = &mut self.map[usize::from(*bucket)];
            let BucketPlacement::Draining { from, to } = *placement else { return false };
            assert_eq!(from, *owner);
            match manners {
                HandoverBehaviour::HandsOver(turns)
                    if now.saturating_sub(*since) >= ROUND_INTERVAL * *turns =>
                {
                    let lives = self.members.get(&to).is_some_and(|member| member.live);
                    *placement = if lives { BucketPlacement::Owned(to) } else { BucketPlacement::Free };
                    false
                }
                HandoverBehaviour::HandsOver(_) | HandoverBehaviour::Hangs => true,
            }
        });
    }

    /// Checks the per-site and per-pair rate limits.
    fn check_limits(&mut self) {
        let now = self.now;
        self.started.retain(|(at, _, _)| now.saturating_sub(*at) < Duration::from_secs(1));
        assert!(self.started.len() <= SITE_MAX, "{} in a second", self.started.len());
        let mut pairs: BTreeMap<(NodeId, NodeId), usize> = BTreeMap::new();
        for (_, from, to) in &self.started {
            *pairs.entry((*from, *to)).or_default() += 1;
        }
        assert!(pairs.values().all(|count| *count <= PAIR_MAX), "{pairs:?}");
    }

    fn set_live(&mut self, node: NodeId, live: bool) {
        let new = BalancerNode { node, live, draining: false, weight: DEFAULT_WEIGHT };
        let member = self.members.entry(node).or_insert(new);
        member.live = live;
        if !live {
            for placement in &mut self.map {
                match *placement {
                    BucketPlacement::Owned(owner) | BucketPlacement::Draining { from: owner, .. }
                        if owner == node =>
                    {
                        *placement = BucketPlacement::Free
                    }
                    BucketPlacement::Owned(_) | BucketPlacement::Draining { .. } | BucketPlacement::Free => {}
                }
            }
        }
    }

    fn random_event(&mut self, nodes: u8) {
        let node = NodeId(self.random.random_range(1..=nodes));
        let weight = self.random.random_range(1..=1000);
        match self.random.random_range(0..7) {
            0 => self.set_live(node, false),
            1 | 2 => self.set_live(node, true),
            3 => drop(self.members.get_mut(&node).map(|member| member.draining = true)),
            4 => drop(self.members.get_mut(&node).map(|member| member.draining = false)),
            5 => drop(self.members.get_mut(&node).map(|member| member.weight = weight)),
            // A new leader starts without state.
            _ => self.balancer = Balancer::new(BUCKETS),
        }
    }

    fn owned(&self, node: NodeId) -> usize {
        self.map.iter().filter(|placed| **placed == BucketPlacement::Owned(node)).count()
    }

    /// Runs until the planner stays idle. Returns the number of rounds.
    fn settle(&mut self, within: u32) -> u32 {
        let mut quiet = 0;
        for turn in 0..within {
            let acts = self.round();
            quiet = if acts == 0 && self.handing.is_empty() { quiet + 1 } else { 0 };
            // Longer than any pause.
            if quiet > 700 {
                return turn;
            }
        }
        panic!("not settled after {within} turns");
    }

    fn check_settled(&self) {
        let eligible: Vec<&BalancerNode> =
            self.members.values().filter(|member| self.may_own(member.node)).collect();
        if eligible.is_empty() {
            return;
        }
        let total: usize = eligible.iter().map(|member| self.owned(member.node)).sum();
        assert_eq!(total, BUCKETS, "every bucket has an owner that may own");
        let weights: usize = eligible.iter().map(|member| usize::from(member.weight)).sum();
        for member in eligible {
            let share = (BUCKETS * usize::from(member.weight)).div_ceil(weights);
            let owned = self.owned(member.node);
            assert!(
                owned <= share + EXCESS_MIN.max(share / 20),
                "node {} owns {owned} of {share}",
                member.node
            );
        }
    }
}

#[test]
fn at_the_start_all_buckets_are_spread_in_a_few_entries() {
    for nodes in [2, 3, 5, 100, 255] {
        let mut world = World::new(1, nodes);
        let acts = world.round();
        assert!(acts <= usize::from(nodes), "{acts} entries for {nodes} nodes");
        world.check_settled();
        assert_eq!(world.round(), 0, "and that is all");
    }
}

#[test]
fn already_owned_buckets_keep_their_owner() {
    let mut world = World::new(2, 3);
    world.map[7] = BucketPlacement::Owned(NodeId(3));
    world.map[9] = BucketPlacement::Owned(NodeId(3));
    world.round();
    assert_eq!(
        (world.map[7], world.map[9]),
        (BucketPlacement::Owned(NodeId(3)), BucketPlacement::Owned(NodeId(3)))
    );
}

#[test]
fn a_leader_waits_for_nodes_that_are_still_starting_but_not_for_ever() {
    let mut world = World::new(3, 3);
    world.set_live(NodeId(3), false);
    assert_eq!(world.round(), 0, "nobody has owned anything, and one may come");
    world.set_live(NodeId(3), true);
    world.round();
    assert!(world.owned(NodeId(3)) > BUCKETS / 4);
    let mut world = World::new(3, 3);
    world.set_live(NodeId(3), false);
    world.settle(2000);
    world.check_settled();
}

#[test]
fn buckets_of_a_dead_node_are_reassigned_at_once_unless_it_has_restarted() {
    let mut world = World::new(4, 3);
    world.round();
    let before = world.map.clone();
    world.set_live(NodeId(2), false);
    world.set_live(NodeId(2), true);
    assert_eq!(world.round(), 1);
    assert_eq!(world.map, before, "a restart that nobody saw as an absence");
    world.set_live(NodeId(2), false);
    assert!(world.round() <= 2, "an entry for each other");
    world.check_settled();
}

#[test]
fn a_drained_node_ends_with_no_buckets() {
    let mut world = World::new(5, 3);
    world.round();
    world.members.get_mut(&NodeId(1)).unwrap().draining = true;
    world.settle(5000);
    assert_eq!(world.owned(NodeId(1)), 0);
}

#[test]
fn bulk_transfer_evens_out_the_receiving_nodes() {
    let load = |buckets| BucketLoad { buckets, weight: DEFAULT_WEIGHT };
    let loads = |of: [usize; 3]| (1..).map(NodeId).zip(of.map(load)).collect::<BTreeMap<_, _>>();
    for of in [[0, 0, 0], [100, 7, 100], [21_845, 21_846, 0], [5000, 0, 0]] {
        let buckets: Vec<Bucket> = (1000..6000).collect();
        let given = distribute(&buckets, &loads(of));
        let mut together: Vec<Bucket> = given.iter().flat_map(|(_, buckets)| buckets.clone()).collect();
        together.sort_unstable();
        assert_eq!(together, buckets, "each once");
        assert!(given.iter().all(|(_, buckets)| (1..=ASSIGN_MAX).contains(&buckets.len())));
        let limit = (of.iter().sum::<usize>() + buckets.len()).div_ceil(3);
        for (node, before) in loads(of) {
            let gets: usize = given.iter().filter(|(to, _)| *to == node).map(|(_, got)| got.len()).sum();
            let before = before.buckets;
            assert!(gets == 0 || before + gets <= limit, "{node} has {before} and gets {gets}");
        }
    }
    assert_eq!(distribute(&[1, 2], &BTreeMap::new()), [], "there is nobody");
}

#[test]
fn a_new_node_is_filled_without_moves_between_the_others() {
    let mut world = World::new(6, 3);
    world.round();
    let before = world.map.clone();
    world.set_live(NodeId(4), true);
    world.settle(10_000);
    world.check_settled();
    let moved: Vec<_> = before.iter().zip(&world.map).filter(|(before, after)| before != after).collect();
    assert!(
        moved.iter().all(|(_, after)| **after == BucketPlacement::Owned(NodeId(4))),
        "only the new one gets any"
    );
}

#[test]
fn handovers_from_a_hanging_owner_back_off() {
    let mut world = World::new(7, 2);
    world.round();
    world.hangs_one_in = 1;
    world.members.get_mut(&NodeId(1)).unwrap().draining = true;
    let mut begun = Vec::new();
    for _ in 0..10 {
        let before = world.now;
        let mut count = 0;
        while world.now < before + Duration::from_secs(30) {
            world.round();
            count += world.started.iter().filter(|(at, _, _)| *at + ROUND_INTERVAL == world.now).count();
        }
        begun.push(count);
    }
    assert!(begun[9] * 10 < begun[0], "{begun:?}");
    world.hangs_one_in = 0;
    world.settle(20_000);
    assert_eq!(world.owned(NodeId(1)), 0, "and it ends well when the owner does");
}

#[test]
fn random_faults_converge_within_the_rate_limits() {
    for seed in testkit::seeds(12) {
        let mut world = World::new(seed, 3);
        let nodes = world.random.random_range(2..=9);
        world.hangs_one_in = [0, 20, 3][seed as usize % 3];
        for _ in 0..400 {
            if world.random.random_ratio(1, 20) {
                world.random_event(nodes);
            }
            world.round();
        }
        world.hangs_one_in = 0;
        world.settle(40_000);
        world.check_settled();
    }
}

#[test]
fn the_rate_limit_holds_however_often_the_planner_runs() {
    let mut world = World::new(8, 2);
    world.round();
    world.members.get_mut(&NodeId(1)).unwrap().draining = true;
    let members: Vec<BalancerNode> = world.members.values().copied().collect();
    let mut begun = 0;
    for _ in 0..99 {
        world.now += Duration::from_millis(10);
        for act in world.balancer.plan(world.now, &world.map, &members) {
            let BalancerAction::Move { bucket, from, to } = act else { panic!("{act:?}") };
            world.map[usize::from(bucket)] = BucketPlacement::Draining { from, to };
            begun += 1;
        }
    }
    assert_eq!(begun, PAIR_MAX);
}

#[test]
fn a_node_of_twice_the_weight_owns_twice_as_many() {
    let mut world = World::new(9, 3);
    world.members.get_mut(&NodeId(2)).unwrap().weight = 200;
    world.round();
    assert_eq!([1, 2, 3].map(|node| world.owned(NodeId(node))), [128, 256, 128]);
    assert_eq!(world.round(), 0, "and that is all");

    // Node 2 is replaced by a smaller machine, and then node 1 is drained.
    world.members.get_mut(&NodeId(2)).unwrap().weight = 50;
    world.settle(10_000);
    world.check_settled();
    assert!(world.owned(NodeId(2)) < 128);
    world.members.get_mut(&NodeId(1)).unwrap().draining = true;
    world.settle(10_000);
    assert_eq!(world.owned(NodeId(1)), 0);
    world.check_settled();
}

#[test]
fn no_moves_are_planned_to_or_from_a_node_of_weight_zero() {
    let mut world = World::new(11, 3);
    world.round();
    let before = world.owned(NodeId(2));
    world.members.get_mut(&NodeId(2)).unwrap().weight = 0;
    assert_eq!(world.round(), 0, "it gives up by itself what it has");
    assert_eq!(world.owned(NodeId(2)), before);

    world
        .map
        .iter_mut()
        .filter(|placed| **placed == BucketPlacement::Owned(NodeId(2)))
        .for_each(|placed| *placed = BucketPlacement::Free);
    world.round();
    assert_eq!([1, 2, 3].map(|node| world.owned(NodeId(node))), [256, 0, 256]);

    // If the file server fails, every node has weight 0 and no bucket moves.
    world.members.values_mut().for_each(|member| member.weight = 0);
    assert_eq!(world.round(), 0);
}

#[test]
fn a_node_distributes_its_own_buckets_by_weight() {
    let load = |buckets, weight| BucketLoad { buckets, weight };
    let loads = BTreeMap::from([(NodeId(1), load(100, 100)), (NodeId(3), load(0, 300))]);
    let buckets: Vec<Bucket> = (0..700).collect();
    let got = |node| -> usize {
        let given = distribute(&buckets, &loads);
        given.iter().filter(|(to, _)| *to == NodeId(node)).map(|(_, buckets)| buckets.len()).sum()
    };
    assert_eq!((got(1), got(3)), (100, 600));

    let others = [(1, 100), (3, 300)];
    let heirs = |node| (0..4000).filter(|bucket| pick_successor(*bucket, &others) == Some(node)).count();
    assert_eq!((heirs(1), heirs(3)), (1000, 3000));
    assert_eq!(pick_successor(7, &[]), None);
}
